//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use gotext::strconv;

use super::{Outcome, run, show, text};
use crate::command_line::Invocation;
use crate::output::{Answer, Format};
use crate::terminal;
use crate::{Exit, Failure};

pub(crate) fn grant(invocation: &Invocation<'_>) -> Outcome {
    let argument = invocation.only_argument("lease grant command needs TTL argument")?;
    let ttl = strconv::parse_int(&text(argument), 10).map_err(|error| {
        let meant = cmdline::flag("ttl", cmdline::Kind::Int, "", "").suggestion(&text(argument));
        Failure::arguments(format!("bad TTL ({error}){meant}"))
    })?;
    run(invocation, async |globals| {
        let response = globals.client().await?.lease_grant(ttl, 0).await;
        let response =
            response.map_err(|error| Failure::error(format!("failed to grant lease ({error})")))?;
        show(Answer::LeaseGrant(&response), globals.style)
    })
}

pub(crate) fn revoke(invocation: &Invocation<'_>) -> Outcome {
    let id = lease_id(invocation.only_argument("lease revoke command needs 1 argument")?)?;
    run(invocation, async |globals| {
        let response = globals.client().await?.lease_revoke(id).await;
        let response = response
            .map_err(|error| Failure::error(format!("failed to revoke lease ({error})")))?;
        show(Answer::LeaseRevoke { id, response: &response }, globals.style)
    })
}

pub(crate) fn time_to_live(invocation: &Invocation<'_>) -> Outcome {
    let argument =
        invocation.only_argument("lease timetolive command needs lease ID as argument")?;
    let keys = invocation.flags.bool("keys");
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let response =
            client.lease_time_to_live(lease_id(argument)?, keys).await.map_err(bad_connection)?;
        show(Answer::LeaseTimeToLive { response: &response, keys }, globals.style)
    })
}

pub(crate) fn list(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    run(invocation, async |globals| {
        let response = globals.client().await?.lease_leases().await.map_err(bad_connection)?;
        show(Answer::LeaseList(&response), globals.style)
    })
}

pub(crate) fn keep_alive(invocation: &Invocation<'_>) -> Outcome {
    let id =
        lease_id(invocation.only_argument("lease keep-alive command needs lease ID as argument")?)?;
    let once = invocation.flags.bool("once");
    run(invocation, async |globals| {
        if once {
            let client = globals.client().await?;
            let response = client.lease_keep_alive_once(id).await.map_err(bad_connection)?;
            return show(Answer::LeaseKeepAlive(&response), globals.style);
        }
        let mut renewals = globals.client_without_timeout().await?.lease_keep_alive(id);
        while let Some(renewal) = renewals.next().await {
            // After an error the lease may still exist, so it must not be reported as expired.
            let response = renewal.map_err(bad_connection)?;
            show(Answer::LeaseKeepAlive(&response), globals.style)?;
        }
        if globals.style.format == Format::Simple {
            terminal::out_line(&format!("lease {id:016x} expired or revoked."));
        }
        Ok(())
    })
}

fn lease_id(argument: &[u8]) -> Result<i64, Failure> {
    strconv::parse_int(&text(argument), 16).map_err(|error| {
        Failure::arguments(format!("bad lease ID arg ({error}), expecting ID in Hex"))
    })
}

fn bad_connection(error: client::Error) -> Failure {
    Failure::new(Exit::BadConnection, error)
}
