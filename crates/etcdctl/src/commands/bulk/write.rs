//! Sends the transactions of a [`Batch`], one at a time.

use std::collections::BTreeMap;

use super::batch::{Batch, Next};
use super::cluster::{Cluster, Outage, explain};
use super::spool::Steps;
use super::step::{Step, Verdict};

/// Number of leases whose state is remembered. Every key may have a lease of its own.
const LEASES_MAX: usize = 10_000;

/// Receives the result of each step.
pub(crate) trait Report {
    fn record(&mut self, verdict: Verdict, key: &[u8]);

    /// Receives the newest revision that the command has written.
    fn wrote_at(&mut self, _revision: Option<i64>) {}
}

struct Writer<'a> {
    cluster: &'a Cluster,
    steps: Steps,
    batch: Batch,
    /// Whether each lease existed when it was looked up.
    leases: BTreeMap<i64, bool>,
    report: &'a mut dyn Report,
}

/// Carries out the steps, and reports a result for each. Returns the reason if it stops early.
pub(crate) async fn write(
    cluster: &Cluster,
    steps: Steps,
    is_dry_run: bool,
    report: &mut dyn Report,
) -> Result<(), String> {
    let mut writer =
        Writer { cluster, steps, batch: Batch::new(), leases: BTreeMap::new(), report };
    let outcome = writer.run(is_dry_run).await;
    match outcome {
        Ok(()) => Ok(()),
        Err(reason) => match writer.stop().await {
            Ok(()) => Err(reason),
            Err(second) => Err(format!("{reason}; {second}")),
        },
    }
}

impl Writer<'_> {
    async fn run(&mut self, is_dry_run: bool) -> Result<(), String> {
        while let Some(step) = self.steps.next_step()? {
            let is_alive = self.has_lease(&step).await;
            match is_alive {
                Ok(false) => self.report.record(Verdict::LeaseGone, &step.key),
                Ok(true) if step.verdict.is_write() && !is_dry_run => self.batch.push(step),
                Ok(true) => self.report.record(step.verdict, &step.key),
                Err(reason) => {
                    self.batch.push(step);
                    return Err(reason);
                }
            }
            self.check_signal()?;
            while self.batch.is_full() {
                self.send().await?;
            }
        }
        while !self.batch.is_empty() {
            self.send().await?;
        }
        Ok(())
    }

    fn check_signal(&self) -> Result<(), String> {
        if self.cluster.is_interrupted() { Err("interrupted".to_owned()) } else { Ok(()) }
    }

    /// Returns true if the step needs no lease, or its lease exists.
    async fn has_lease(&mut self, step: &Step) -> Result<bool, String> {
        match self.leases.get(&step.lease) {
            Some(exists) => Ok(*exists),
            None if step.lease == 0 => Ok(true),
            None => self.look_up(step.lease).await,
        }
    }

    async fn look_up(&mut self, lease: i64) -> Result<bool, String> {
        let exists = self.cluster.has_lease(lease).await.map_err(|error| explain(&error))?;
        if self.leases.len() >= LEASES_MAX {
            self.leases.clear();
        }
        self.leases.insert(lease, exists);
        Ok(exists)
    }

    /// Sends a transaction until it has a result, or the batch has changed.
    async fn send(&mut self) -> Result<(), String> {
        let mut outage = Outage::default();
        loop {
            self.check_signal()?;
            let error = match self.cluster.client.txn(self.batch.request()).await {
                Ok(response) => {
                    if response.succeeded
                        && let Some((first, last)) = self.batch.unguarded()
                    {
                        let (first, last) = (first.escape_ascii(), last.escape_ascii());
                        crate::terminal::error_line(&format!(
                            "Warning: a request had to be repeated. If the keys from {first} to {last} are all deleted again soon, its original may still write them."
                        ));
                    }
                    self.batch.on_response(&response).map_err(|error| error.to_string())?;
                    self.cluster.check(response.header.as_ref())?;
                    break;
                }
                Err(error) => error,
            };
            match self.batch.on_error(&error) {
                Next::Send => break,
                Next::SendAfterPause => {}
                Next::CheckLeases => {
                    if self.drop_ended_leases().await? {
                        break;
                    }
                }
                Next::Stop => return Err(explain(&error)),
            }
            self.cluster.pause(&mut outage, error).await.map_err(|error| explain(&error))?;
        }
        self.report_results();
        Ok(())
    }

    /// Returns true if a lease of the batch has ended since it was looked up.
    async fn drop_ended_leases(&mut self) -> Result<bool, String> {
        let mut has_ended = false;
        for lease in self.batch.leases() {
            if !self.look_up(lease).await? {
                self.batch.on_lease_gone(lease);
                has_ended = true;
            }
        }
        Ok(has_ended)
    }

    /// Reports the remaining steps.
    async fn stop(&mut self) -> Result<(), String> {
        let inspected = match self.batch.inspection() {
            // If this read fails too, the keys are reported as unknown.
            Some(read) => self.cluster.client.txn(read).await.ok(),
            None => None,
        };
        self.batch.stop(inspected.as_ref());
        self.report_results();
        while let Some(Step { verdict, key, .. }) = self.steps.next_step()? {
            self.report.record(if verdict.is_write() { Verdict::Left } else { verdict }, &key);
        }
        Ok(())
    }

    fn report_results(&mut self) {
        self.report.wrote_at(self.batch.last_revision);
        for (verdict, key) in self.batch.take_results() {
            self.report.record(verdict, &key);
        }
    }
}
