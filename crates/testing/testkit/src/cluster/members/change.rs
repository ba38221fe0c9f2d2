//! Changes of the membership: adding, promoting and removing members, and restoring a cluster from a backup.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::{Cluster, HEALTHY_TIMEOUT, POLL, QUESTION_TIMEOUT};
use crate::api::{Api, Refusal};
use crate::cluster::kind::Kind;
use crate::process;

impl Cluster {
    /// Adds a member and starts it, without waiting for it; returns its index.
    pub async fn add_member(&mut self, kind: &Kind, is_learner: bool) -> Result<usize> {
        let mut node = self.new_node(kind.clone()).await?;
        let peer_url = node.peer_url.clone();
        // After a change the leader refuses the next one ("unhealthy cluster") until the new peer has been connected
        // for five seconds.
        node.id = self
            .ask_until("add a member", |api| {
                let peer_url = peer_url.clone();
                async move { api.member_add(&peer_url, is_learner).await }
            })
            .await?;
        self.wait_listed(node.id).await?;
        node.is_learner = is_learner;
        let members = self.members();
        let mut initial: Vec<String> = members
            .iter()
            .map(|index| format!("{}={}", self.nodes[*index].name, self.nodes[*index].peer_url))
            .collect();
        initial.push(format!("{}={}", node.name, node.peer_url));
        node.initial_cluster = initial.join(",");
        let index = self.nodes.len();
        self.nodes.push(node);
        self.start_node(index)?;
        Ok(index)
    }

    /// Waits until the voters have applied the addition of `id`: a new member exits if the first peer that it asks does not list it.
    /// Leaves out paused and isolated members, and learners, which do not serve the member list in etcd.
    async fn wait_listed(&self, id: u64) -> Result<()> {
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        for index in self.serving().into_iter().filter(|index| !self.is_isolated(*index)) {
            let node = &self.nodes[index];
            loop {
                let list =
                    tokio::time::timeout(QUESTION_TIMEOUT, node.api.member_list(false)).await;
                if matches!(&list, Ok(Ok(members)) if members.iter().any(|member| member.id == id))
                {
                    break;
                }
                node.check_running()?;
                ensure!(Instant::now() < deadline, "{} does not list {id:x}: {list:?}", node.name);
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// Returns true if the proxy separates a node from all other running members.
    fn is_isolated(&self, index: usize) -> bool {
        let Some(proxy) = &self.proxy else { return false };
        let mut others = self.running();
        others.retain(|other| *other != index);
        !others.is_empty() && others.iter().all(|other| proxy.separates(index, *other))
    }

    /// Promotes a learner to a voter, as soon as the leader considers it ready.
    pub async fn promote(&mut self, index: usize) -> Result<()> {
        let id = self.nodes[index].id;
        self.ask_until("promote a learner", |api| async move { api.member_promote(id).await })
            .await?;
        self.nodes[index].is_learner = false;
        Ok(())
    }

    /// Removes a member. If its process runs, it should exit by itself ([`Cluster::wait_gone`]).
    pub async fn remove_member(&mut self, index: usize) -> Result<()> {
        let id = self.nodes[index].id;
        self.nodes[index].is_removed = true;
        let removed =
            self.ask_until("remove a member", |api| async move { api.member_remove(id).await });
        match removed.await {
            // An earlier attempt has removed the member, but its response was lost.
            Err(error) if format!("{error:#}").contains("member not found") => Ok(()),
            other => other,
        }
    }

    /// Waits until the process of a removed member has exited by itself.
    pub async fn wait_gone(&mut self, index: usize, timeout: Duration) -> Result<()> {
        if self.nodes[index].process.is_none() {
            return Ok(());
        }
        let ended = self.wait_ended(index, timeout).await?;
        let node = &self.nodes[index];
        ensure!(
            ended.is_some(),
            "{} was removed and still runs after {timeout:?}:\n{}",
            node.name,
            node.log_tail()
        );
        Ok(())
    }

    /// Kills the process of a removed member, if it still runs, and deletes its directory.
    pub fn discard(&mut self, index: usize) -> Result<()> {
        if self.nodes[index].process.is_some() {
            self.kill_node(index)?;
        }
        let data_dir = &self.nodes[index].data_dir;
        if data_dir.exists() {
            std::fs::remove_dir_all(data_dir).context("delete a member's directory")?;
        }
        Ok(())
    }

    /// Kills all members, deletes their data, and makes a new cluster of the nodes `restored` from a backup, as an operator does
    /// after a disaster. Names and URLs stay the same.
    pub async fn restore(
        &mut self,
        kind: &Kind,
        etcdutl: &Path,
        backup: &Path,
        restored: &[usize],
    ) -> Result<()> {
        for index in self.members() {
            self.discard(index)?;
        }
        let initial: Vec<String> = restored
            .iter()
            .map(|index| format!("{}={}", self.nodes[*index].name, self.nodes[*index].peer_url))
            .collect();
        for (index, node) in self.nodes.iter_mut().enumerate() {
            node.is_removed = !restored.contains(&index);
            if node.is_removed {
                continue;
            }
            node.kind = kind.clone();
            node.initial_cluster = initial.join(",");
            let mut restore = Command::new(etcdutl);
            restore
                .args(["snapshot", "restore"])
                .arg(backup)
                .arg(format!("--name={}", node.name))
                .arg(format!("--data-dir={}", node.data_dir.display()))
                .arg(format!("--initial-advertise-peer-urls={}", node.peer_url))
                .arg(format!("--initial-cluster={}", node.initial_cluster));
            process::output(&mut restore).await?;
        }
        for &index in restored {
            self.start_node(index)?;
        }
        self.wait_healthy(HEALTHY_TIMEOUT).await?;
        Ok(())
    }

    /// Sends a request to one running voter after the other until one accepts it. The error "member not found" is final.
    pub(super) async fn ask_until<T, F>(&self, what: &str, ask: impl Fn(Api) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        let mut last = String::new();
        while Instant::now() < deadline {
            for index in self.running() {
                let node = &self.nodes[index];
                if node.is_learner {
                    continue;
                }
                match tokio::time::timeout(QUESTION_TIMEOUT * 4, ask(node.api.clone())).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(refusal)) if refusal.message.contains("member not found") => {
                        bail!("{what}: {refusal:?}")
                    }
                    Ok(Err(refusal)) => last = format!("{}: {refusal:?}", node.name),
                    Err(_) => last = format!("{}: no answer", node.name),
                }
            }
            tokio::time::sleep(POLL * 4).await;
        }
        bail!("{what}: not done in {HEALTHY_TIMEOUT:?}, last: {last}")
    }
}
