//! Restarts the members one after the other, under load.

use std::time::Instant;

use anyhow::{Context, Result};
use tokio::time::{sleep, timeout};

use super::super::{POLL_INTERVAL, STEP_TIMEOUT, revision};
use super::{Run, connect};
use crate::degraded::catch_up::TRANSFER_MESSAGE;
use crate::grpc;
use crate::process::PeakMemory;
use crate::report::duration;
use crate::steady_puts::{longest_pause, p99};

/// A member stays down for this many times `--seconds`: by default for a minute, as for a reboot.
const DOWNTIME_FACTOR: u32 = 6;

impl Run<'_> {
    pub(super) async fn rolling_restart(&mut self) -> Result<()> {
        let count = self.founders().len();
        if count < 3 {
            return Ok(());
        }
        let transfers = self.transfers()?;
        for turn in 1..=count {
            let index = (self.leader + turn) % count;
            self.beside_compactions(async |run| run.restart_under_load(index, turn).await).await?;
        }
        self.figures.add("rolling restart: transfers", (self.transfers()? - transfers).to_string());
        self.cluster.move_leader(self.leader).await?;
        self.connection = connect(self.node()).await?;
        self.open_watches().await
    }

    /// Restarts a member, while the next one gets the puts.
    async fn restart_under_load(&mut self, index: usize, turn: usize) -> Result<()> {
        let other = (index + 1) % self.founders().len();
        let connection = connect(&self.cluster.nodes()[other]).await?;
        let calls = self.start_calls_at(other, grpc::PUT, self.arguments.rate).await;
        let stopped = Instant::now();
        self.cluster.stop_node(index).await?;
        let leader = self.cluster.wait_healthy(STEP_TIMEOUT).await?.leader;
        let pid = self.cluster.nodes()[leader].pid().context("the leader has exited")?;
        let memory = PeakMemory::start(vec![pid]);
        let before_mib = memory.peak_mib();
        sleep(self.arguments.seconds * DOWNTIME_FACTOR).await;
        let begun = self.start_again(index, &[], false).await?;
        self.follow_memory();
        loop {
            let target = revision(&connection).await?;
            self.check_alive(index, POLL_INTERVAL).await?;
            let own = async { revision(&connect(&self.cluster.nodes()[index]).await?).await };
            if matches!(timeout(POLL_INTERVAL, own).await, Ok(Ok(own)) if own >= target) {
                break;
            }
        }
        let window = stopped..Instant::now();
        let puts = self.finish_calls(calls).await?;
        let times = [window.end - begun, p99(&puts, &window), longest_pause(&puts, &window)];
        self.figures.add(
            &format!(
                "rolling restart {turn}: from the start until caught up / put p99 / longest pause"
            ),
            times.map(duration).join(" / "),
        );
        self.figures.add(
            &format!("rolling restart {turn}: the leader's memory before / at its peak"),
            format!("{before_mib:.0} / {:.0} MiB", memory.peak_mib()),
        );
        Ok(())
    }

    fn transfers(&self) -> Result<usize> {
        let members = 0..self.founders().len();
        members.map(|index| self.cluster.logged(index, TRANSFER_MESSAGE)).sum()
    }
}
