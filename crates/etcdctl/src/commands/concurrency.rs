//! `lock` and `elect`. The lock or the leadership is held until the program is interrupted or it is lost; with a command,
//! until that has ended. A signal to this program alone does not end the command, so the lock stays and is renewed. A lost lock does
//! end the command ([`stop`]).
//!
//! A lease stands behind both. To release them, or to give up waiting, revokes it.
//!
//! Upstream: etcdctl/ctlv3/command/lock_command.go, elect_command.go, and the client's package `concurrency` (3.5).

mod stop;

use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Held};
use tokio::signal::unix::{SignalKind, signal};

use super::{Outcome, run, show, text};
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::output::Answer;
use crate::terminal;
use crate::{Exit, Failure};

/// Time to live of a session in seconds, for an election and for a lock whose `--ttl` is not positive.
const SESSION_TTL: i64 = 60;

pub(crate) fn lock(invocation: &Invocation<'_>) -> Outcome {
    let [name, command @ ..] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments(
            "lock takes a lock name argument and an optional command to execute",
        ));
    };
    let ttl = Some(invocation.flags.int("ttl")).filter(|ttl| *ttl > 0).unwrap_or(SESSION_TTL);
    run(invocation, async |globals| {
        let session = Session::open(&globals, ttl).await?;
        let held = async {
            let held = session.acquire(name, Bytes::new(), "mutex: session is expired").await?;
            if !command.is_empty() {
                return run_command(command, &held, session.lease.lost(&held)).await;
            }
            let found = session.client.get(held.key.clone()).await.map_err(Failure::error)?;
            if found.kvs.is_empty() {
                return Err(Failure::error("lock lost on init"));
            }
            show(Answer::Get(&found), globals.style)?;
            session.hold_until_interrupted(&held, "session expired").await
        };
        let ended = held.await;
        session.close(ended).await
    })
}

pub(crate) fn elect(invocation: &Invocation<'_>) -> Outcome {
    let listens = invocation.flags.bool("listen");
    let (name, proposal) = match (invocation.arguments.as_slice(), listens) {
        ([name], true) => (name, None),
        ([name, proposal], false) => (name, Some(Bytes::copy_from_slice(proposal))),
        ([_], false) => return Err(Failure::arguments("no proposal argument but -l not set")),
        ([_, _], true) => return Err(Failure::arguments("proposal given but -l is set")),
        _ => {
            return Err(Failure::arguments(
                "elect takes one election name argument and an optional proposal argument",
            ));
        }
    };
    run(invocation, async |globals| {
        let Some(proposal) = proposal else {
            let client = globals.client_without_timeout().await?;
            let mut leaders = client.leaders(name);
            let following = async {
                loop {
                    let found = leaders.next().await;
                    let found = found.map_err(|error| {
                        Failure::error(format!("elect: observer lost ({error})"))
                    })?;
                    show(Answer::Get(&found), globals.style)?;
                }
            };
            return until_interrupted(interruptions()?, following).await;
        };
        let session = Session::open(&globals, SESSION_TTL).await?;
        let leading = async {
            let held = session.acquire(name, proposal, "elect: session expired").await?;
            let found = session.client.get(held.key.clone()).await.map_err(Failure::error)?;
            show(Answer::Get(&found), globals.style)?;
            session.hold_until_interrupted(&held, "elect: session expired").await
        };
        let ended = leading.await;
        session.close(ended).await
    })
}

/// Becomes true when the user interrupts the program.
pub(crate) type Interrupted = tokio::sync::watch::Receiver<bool>;

/// Listens to the signals by which a user ends the command.
pub(super) fn interruptions() -> Result<Interrupted, Failure> {
    let (mut interrupts, mut terminations) =
        (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let (interrupt, interrupted) = tokio::sync::watch::channel(false);
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupts.recv() => {}
            _ = terminations.recv() => {}
        }
        interrupt.send_replace(true);
        // Keep `interrupt` alive: without a sender, the receivers would stop waiting.
        std::future::pending::<()>().await;
    });
    Ok(interrupted)
}

fn listen(kind: SignalKind) -> Result<tokio::signal::unix::Signal, Failure> {
    signal(kind).map_err(|error| Failure::error(format!("listen to signals: {error}")))
}

/// Runs `work` until it ends or the user interrupts it, which is no error.
async fn until_interrupted(
    mut interrupted: Interrupted,
    work: impl Future<Output = Outcome>,
) -> Outcome {
    tokio::select! {
        end = work => end,
        _ = interrupted.wait_for(|interrupted| *interrupted) => Ok(()),
    }
}

/// A session, and the signals by which the user ends the command.
struct Session {
    client: Client,
    lease: client::Session,
    /// Time limit of the call that ends the session.
    close_timeout: Duration,
    interrupted: Interrupted,
}

impl Session {
    async fn open(globals: &Globals, ttl: i64) -> Result<Self, Failure> {
        let client = globals.client_without_timeout().await?;
        let interrupted = interruptions()?;
        let opening = client::Session::open(&client, Duration::from_secs(ttl.unsigned_abs()));
        let lease = unless_interrupted(&interrupted, opening).await?.map_err(Failure::error)?;
        Ok(Self { client, lease, close_timeout: globals.command_timeout, interrupted })
    }

    /// Waits for the lock or the leadership. Fails if the user interrupts the wait, or with `expired` if the lease ends.
    async fn acquire(&self, name: &[u8], value: Bytes, expired: &str) -> Result<Held, Failure> {
        let held = unless_interrupted(&self.interrupted, self.lease.acquire(name, value)).await?;
        held.map_err(Failure::error)?.ok_or_else(|| Failure::error(expired))
    }

    /// Waits until the user interrupts the command. Fails if the lock or the leadership is lost first.
    async fn hold_until_interrupted(&self, held: &Held, complaint: &str) -> Outcome {
        let losing = async {
            self.lease.lost(held).await;
            Err(Failure::error(complaint))
        };
        until_interrupted(self.interrupted.clone(), losing).await
    }

    /// Revokes the lease, and with it the lock, the leadership, or the place in the queue. Returns `ended`, or why that
    /// failed.
    async fn close(self, ended: Outcome) -> Outcome {
        // The next holder may already work, and the exit is the only sign of that. So it must not wait for an unreachable cluster.
        if ended.is_err()
            && tokio::time::timeout(Duration::ZERO, self.lease.expired()).await.is_ok()
        {
            return ended;
        }
        let has_expired = self.lease.has_ended();
        match self.lease.close_within(self.close_timeout).await {
            Ok(was_alive) => {
                // Without a failed renewal, a missing lease may be the repetition of a call that succeeded.
                if ended.is_ok() && !was_alive && has_expired {
                    terminal::error_line("the lease expired before the end");
                }
                ended
            }
            Err(error) => ended.and(Err(Failure::error(error))),
        }
    }
}

/// Waits for `work`. Fails if the user interrupts it.
async fn unless_interrupted<T>(
    interrupted: &Interrupted,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    let mut interrupted = interrupted.clone();
    tokio::select! {
        // A signal that arrived first counts, so that no command is started after it.
        biased;
        _ = interrupted.wait_for(|interrupted| *interrupted) => Err(Failure::error("context canceled")),
        done = work => Ok(done),
    }
}

/// Runs a command while the lock is held, and waits for its end whatever signals arrive. Its exit code becomes this program's.
/// Stops it and fails when `lost` returns.
async fn run_command(
    command: &[Vec<u8>],
    held: &Held,
    lost: impl Future<Output = client::Loss>,
) -> Outcome {
    let words: Vec<std::ffi::OsString> =
        command.iter().cloned().map(OsStringExt::from_vec).collect();
    let [program, arguments @ ..] = words.as_slice() else { return Ok(()) };
    let started = tokio::process::Command::new(program)
        .args(arguments)
        .stdin(std::process::Stdio::null())
        .env("ETCD_LOCK_KEY", std::ffi::OsString::from_vec(held.key.to_vec()))
        .env("ETCD_LOCK_REV", held.revision.to_string())
        .spawn();
    let ended = match started {
        Ok(mut running) => {
            // The command may survive its terminal. Listening starts only now, so that the command inherits what `nohup` has set.
            let _hangups = listen(SignalKind::hangup())?;
            tokio::select! {
                biased;
                ended = running.wait() => ended,
                reason = lost => {
                    let outcome = match stop::stop(&mut running).await {
                        Ok(()) => "the command was stopped".to_owned(),
                        Err(error) => format!("the command could not be stopped: {error}"),
                    };
                    return Err(Failure::error(format!("lock lost: {reason}; {outcome}")));
                }
            }
        }
        Err(error) => Err(error),
    };
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => {
            let text = super::watch::status_text(status);
            Err(Failure::new(status.code().map_or(Exit::Error, Exit::OfCommand), text))
        }
        Err(error) => {
            let program = text(command.first().map(Vec::as_slice).unwrap_or_default());
            Err(Failure::error(super::watch::spawn_error(&program, &error)))
        }
    }
}
