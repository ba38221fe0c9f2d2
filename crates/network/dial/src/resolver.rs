//! Lookups of names, on a thread of their own.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use locks::{Mutex, MutexGuard};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::dns::{self, Records};
use crate::hosts;
use crate::lookup::{Addresses, LookupError, Reason, Service, resolve};

/// Like [`resolve`], for threads that may block.
///
/// # Errors
/// The name has no address, or no name server answers.
pub fn resolve_blocking(host: &str, port: u16) -> Result<Vec<SocketAddr>, LookupError> {
    let fail = |error: String| LookupError::new(host, Reason::Other(error));
    let (sender, answer) = mpsc::channel();
    let name = host.to_owned();
    let executor = executor().map_err(|error| fail(error.to_string()))?;
    executor.spawn(async move {
        // The receiver waits.
        let _ = sender.send(resolve(&name, port).await);
    });
    answer.recv().map_err(|error| fail(error.to_string()))?
}

pub(crate) static SYSTEM: LazyLock<Resolver> = LazyLock::new(|| {
    Resolver::new(PathBuf::from("/etc/hosts"), PathBuf::from("/etc/resolv.conf"), DNS_PORT)
});

const DNS_PORT: u16 = 53;

/// How long DNS may take for a name below `localhost` before the name counts as loopback. Half of the usual dial timeout.
const BELOW_LOCALHOST_LIMIT: Duration = Duration::from_secs(1);

/// Starts the thread of all lookups, if it does not run yet. It is never stopped, so that a lookup can outlast the runtime that asked.
fn executor() -> io::Result<Handle> {
    static EXECUTOR: Mutex<Option<Runtime>> = Mutex::new(None);
    let mut executor = EXECUTOR.lock();
    if let Some(running) = executor.as_ref() {
        return Ok(running.handle().clone());
    }
    let started =
        Builder::new_multi_thread().worker_threads(1).thread_name("dns").enable_all().build()?;
    let handle = started.handle().clone();
    *executor = Some(started);
    Ok(handle)
}

/// The files and name servers that lookups use. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Resolver {
    sources: Arc<Sources>,
}

#[derive(Debug)]
struct Sources {
    hosts: PathBuf,
    resolv_conf: PathBuf,
    /// Port of the name servers; tests have their own.
    dns_port: u16,
    /// Questions that name servers have not answered yet. A question goes on when nobody waits for it, since the next attempt to
    /// connect asks it again; it ends at the latest when all servers have been silent.
    running: Mutex<HashMap<Question, Running>>,
}

/// A question, with the text of `/etc/resolv.conf`: after a change it is another question.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Question {
    name: String,
    types: &'static [RecordType],
    resolv_conf: Vec<u8>,
}

type Running = Shared<BoxFuture<'static, Result<Records, Reason>>>;

impl Addresses {
    fn from_records(Records { early, late }: Records) -> Self {
        fn addresses(records: &[RData]) -> Vec<SocketAddr> {
            records.iter().filter_map(RData::ip_addr).map(|ip| SocketAddr::new(ip, 0)).collect()
        }
        Self { early: addresses(&early), late: late.map(|late| addresses(&late)).boxed() }
    }
}

impl Resolver {
    pub(crate) fn new(hosts: PathBuf, resolv_conf: PathBuf, dns_port: u16) -> Self {
        let running = Mutex::default();
        Self { sources: Arc::new(Sources { hosts, resolv_conf, dns_port, running }) }
    }

    pub(crate) async fn look_up(&self, host: &str) -> Result<Addresses, LookupError> {
        match hosts::literal(host) {
            Some(address) => Ok(Addresses::complete(vec![address])),
            None => self.run(host, |resolver, name| resolver.addresses(name)).await,
        }
    }

    pub(crate) async fn services(&self, name: &str) -> Result<Vec<Service>, LookupError> {
        let records =
            self.run(name, |resolver, name| resolver.ask(name, &[RecordType::SRV])).await?;
        let mut services: Vec<Service> = records
            .early
            .iter()
            .filter_map(|record| {
                let RData::SRV(srv) = record else { return None };
                let (priority, weight) = (srv.priority, srv.weight);
                Some(Service { target: srv.target.to_utf8(), port: srv.port, priority, weight })
            })
            .collect();
        services.sort_by_key(|service| service.priority);
        Ok(services)
    }

    pub(crate) async fn names(&self, address: IpAddr) -> Result<Vec<String>, LookupError> {
        self.run(&address.to_string(), move |resolver, _| resolver.names_of(address)).await
    }

    /// Runs a lookup on the thread of lookups. It is aborted if the caller gives up; questions to name servers go on.
    async fn run<T, F>(
        &self,
        name: &str,
        lookup: impl FnOnce(Self, String) -> F,
    ) -> Result<T, LookupError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Reason>> + Send + 'static,
    {
        let other = |error: String| LookupError::new(name, Reason::Other(error));
        let executor = executor().map_err(|error| other(error.to_string()))?;
        // Dropping the set aborts the task.
        let mut tasks = JoinSet::new();
        tasks.spawn_on(lookup(self.clone(), name.to_owned()), &executor);
        match tasks.join_next().await {
            Some(Ok(found)) => found.map_err(|reason| LookupError::new(name, reason)),
            Some(Err(error)) => Err(other(error.to_string())),
            None => Err(other("there was no lookup".to_owned())),
        }
    }

    async fn addresses(self, name: String) -> Result<Addresses, Reason> {
        let known = hosts::addresses(&self.hosts_file(), &name);
        if !known.is_empty() {
            return Ok(Addresses::complete(known));
        }
        if hosts::is_localhost(&name) {
            return Ok(Addresses::complete(hosts::loopback()));
        }
        let is_below_localhost = hosts::is_below_localhost(&name);
        let asked = self.ask(name, &[RecordType::A, RecordType::AAAA]);
        if !is_below_localhost {
            return asked.await.map(Addresses::from_records);
        }
        // Container networks give such names other addresses, so DNS goes first, as in Go.
        Ok(match timeout(BELOW_LOCALHOST_LIMIT, asked).await {
            Ok(Ok(records)) => Addresses::from_records(records),
            Ok(Err(_)) | Err(_) => Addresses::complete(hosts::loopback()),
        })
    }

    async fn names_of(self, address: IpAddr) -> Result<Vec<String>, Reason> {
        let known = hosts::names(&self.hosts_file(), address);
        if !known.is_empty() {
            return Ok(known);
        }
        let records = self.ask(Name::from(address).to_ascii(), &[RecordType::PTR]).await?;
        let names = records.early.iter().filter_map(|record| {
            let RData::PTR(name) = record else { return None };
            Some(name.to_utf8())
        });
        Ok(names.collect())
    }

    /// Returns the text of `/etc/hosts`. A missing file is an empty one.
    fn hosts_file(&self) -> String {
        let bytes = std::fs::read(&self.sources.hosts).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Asks the name servers, or waits for the answer if the same question is already under way.
    async fn ask(self, name: String, types: &'static [RecordType]) -> Result<Records, Reason> {
        if name.is_empty() {
            return Err(Reason::NoSuchHost);
        }
        // Without the file, the name server is on this machine.
        let resolv_conf = std::fs::read(&self.sources.resolv_conf).unwrap_or_default();
        let question = Question { name, types, resolv_conf };
        let running = {
            let mut running = self.sources.running();
            let known = running.get(&question).cloned();
            known.unwrap_or_else(|| {
                let begun = self.begin(question.clone());
                running.insert(question, begun.clone());
                begun
            })
        };
        running.await
    }

    /// Returns how many lookups wait for the answer to a question about this name.
    #[cfg(test)]
    pub(crate) fn waiting(&self, name: &str) -> usize {
        let running = self.sources.running();
        let asked = running.iter().filter(|(question, _)| question.name == name);
        // The table has a handle too.
        asked.map(|(_, running)| running.strong_count().unwrap_or(1) - 1).sum()
    }

    /// Begins a question in a task of its own, which removes it from the table at the end.
    fn begin(&self, question: Question) -> Running {
        let sources = Arc::clone(&self.sources);
        let asked = tokio::spawn(async move {
            let Question { name, types, resolv_conf } = &question;
            let answer = dns::look_up(resolv_conf, sources.dns_port, name, types).await;
            sources.running().remove(&question);
            answer
        });
        let answer = async { asked.await.unwrap_or_else(|e| Err(Reason::Other(e.to_string()))) };
        answer.boxed().shared()
    }
}

impl Sources {
    fn running(&self) -> MutexGuard<'_, HashMap<Question, Running>> {
        self.running.lock()
    }
}
