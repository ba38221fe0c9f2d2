//! The objects of one resource, and the requests for them.
//!
//! A request takes its object out of the queue until it has the response. So concurrent requests never conflict by accident, and any
//! unexpected result is an error.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use testkit::random::{Random, fresh_seed};

use super::client::{Client, Watcher};
use super::mix::{EVENTS, Operation, Profile, Stored};
use crate::grpc;

const NAMESPACES: usize = 10;
/// This many successive objects are in one namespace, like the pods of a Deployment.
const OBJECTS_PER_APPLICATION: usize = 20;
const PAGE_KEYS: i64 = 500;
/// The limits of a transaction of the setup.
const BATCH_OBJECTS: usize = 100;
const BATCH_BYTES: usize = 1 << 20;
/// Longest wait for the last watch events.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

struct Object {
    key: Bytes,
    /// The revision of its last write, or 0 before the first.
    revision: i64,
}

pub(super) struct Resource {
    profile: &'static Profile,
    /// Without the final slash.
    prefix: String,
    /// Keeps the keys apart from those of earlier runs on the same server.
    run_id: u64,
    client: Client,
    watcher: Option<Watcher>,
    /// The lease for writes, or 0.
    lease: Cell<i64>,
    /// The most recently used object is last.
    objects: RefCell<VecDeque<Object>>,
    /// Each value is a prefix of this.
    random: Bytes,
    next_key: Cell<usize>,
    next_value: Cell<usize>,
    /// Successful writes since the watcher has started.
    writes: Cell<usize>,
}

impl Resource {
    /// Stores the initial objects, and starts the watcher.
    pub(super) async fn start(
        profile: &'static Profile,
        number: usize,
        client: Client,
        nodes: usize,
    ) -> Result<Self> {
        let largest = profile.value_bytes.iter().copied().max().unwrap_or(1);
        let mut random = Random::new(1);
        let mut resource = Self {
            profile,
            prefix: format!("/registry/{}-{number}", profile.name),
            run_id: fresh_seed(),
            client,
            watcher: None,
            lease: Cell::new(0),
            objects: RefCell::default(),
            random: (0..largest).map(|_| random.number().to_le_bytes()[0]).collect(),
            next_key: Cell::new(0),
            next_value: Cell::new(0),
            writes: Cell::new(0),
        };
        let count = match profile.stored {
            Stored::PerNode(count) => count * nodes,
            Stored::Total(count) => count,
        };
        let keys: Vec<Bytes> = (0..count).map(|_| resource.new_key()).collect();
        for batch in keys.chunks(BATCH_OBJECTS.min(BATCH_BYTES / largest)) {
            resource.store(batch).await?;
        }
        if profile.name == EVENTS {
            resource.send(Operation::GrantLease).await?;
        } else {
            resource.watcher =
                Some(resource.client.list_and_watch(keys_below(&resource.prefix)).await?);
        }
        Ok(resource)
    }

    async fn store(&self, keys: &[Bytes]) -> Result<()> {
        let puts = keys.iter().map(|key| pb::RequestOp { request: Some(self.put(key)) });
        let request = pb::TxnRequest { success: puts.collect(), ..Default::default() };
        let response: pb::TxnResponse = self.client.call(grpc::TXN, &request).await?;
        let revision = response.header.context("no header")?.revision;
        self.objects
            .borrow_mut()
            .extend(keys.iter().map(|key| Object { key: key.clone(), revision }));
        Ok(())
    }

    /// Sends one request, and checks the response.
    pub(super) async fn send(&self, operation: Operation) -> Result<()> {
        match operation {
            Operation::Create => self.save(Object { key: self.new_key(), revision: 0 }).await?,
            Operation::Update => self.save(self.take_object()).await?,
            Operation::Delete => {
                let object = self.take_object();
                if object.revision == 0 {
                    return self.save(object).await;
                }
                self.write(&object, delete(&object.key)).await?;
            }
            Operation::Conflict => {
                let object = self.take_object();
                let written = self
                    .client
                    .write_if(&object.key, object.revision + 1, delete(&object.key))
                    .await?;
                ensure!(written.is_none(), "a write with a wrong revision has succeeded");
                self.objects.borrow_mut().push_back(object);
            }
            Operation::Get => {
                let object = self.take_object();
                let found = self.client.get(object.key.clone()).await?;
                let revision = found.kvs.first().map_or(0, |kv| kv.mod_revision);
                ensure!(revision == object.revision, "a get has missed the last write");
                self.objects.borrow_mut().push_back(object);
            }
            Operation::List => {
                let range = keys_below(&self.namespace_prefix(self.next_key.get()));
                let page =
                    self.client.range(&pb::RangeRequest { limit: PAGE_KEYS, ..range }).await?;
                ensure!(!page.kvs.is_empty(), "a list has no keys");
            }
            Operation::ListKeys => {
                let request = pb::RangeRequest { keys_only: true, ..keys_below(&self.prefix) };
                self.client.range(&request).await?;
            }
            Operation::ConsistentRead => {
                self.client.get(self.prefix.clone().into()).await?;
                self.watcher.as_ref().context("no watcher")?.request_progress()?;
            }
            Operation::GrantLease => self.lease.set(self.client.grant_lease().await?),
        }
        Ok(())
    }

    /// Fails unless the watcher receives exactly one event for each write.
    pub(super) async fn check_events(&self) -> Result<()> {
        let Some(watcher) = &self.watcher else { return Ok(()) };
        let writes = self.writes.get();
        let deadline = Instant::now() + EVENT_TIMEOUT;
        while watcher.events() < writes && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let events = watcher.events();
        ensure!(events == writes, "{events} events for {writes} writes of {}", self.profile.name);
        Ok(())
    }

    /// Takes the least recently used of the active objects. If other requests hold all objects, it returns one that is not stored yet.
    fn take_object(&self) -> Object {
        let mut objects = self.objects.borrow_mut();
        let first_active = objects.len().saturating_sub(self.profile.active);
        objects.remove(first_active).unwrap_or_else(|| Object { key: self.new_key(), revision: 0 })
    }

    async fn save(&self, mut object: Object) -> Result<()> {
        object.revision = self.write(&object, self.put(&object.key)).await?;
        self.objects.borrow_mut().push_back(object);
        Ok(())
    }

    async fn write(&self, object: &Object, write: Op) -> Result<i64> {
        let written = self.client.write_if(&object.key, object.revision, write).await?;
        let revision = written.context("a write with the right revision has failed")?;
        self.writes.set(self.writes.get() + 1);
        Ok(revision)
    }

    fn namespace_prefix(&self, object: usize) -> String {
        format!("{}/team-{}", self.prefix, object / OBJECTS_PER_APPLICATION % NAMESPACES)
    }

    fn new_key(&self) -> Bytes {
        let number = self.next_key.replace(self.next_key.get() + 1);
        format!("{}/{:016x}-{number}", self.namespace_prefix(number), self.run_id).into()
    }

    fn put(&self, key: &Bytes) -> Op {
        let sizes = self.profile.value_bytes;
        let size = sizes[self.next_value.replace(self.next_value.get() + 1) % sizes.len()];
        Op::RequestPut(pb::PutRequest {
            key: key.clone(),
            value: self.random.slice(..size),
            lease: self.lease.get(),
            ..Default::default()
        })
    }
}

fn delete(key: &Bytes) -> Op {
    Op::RequestDeleteRange(pb::DeleteRangeRequest { key: key.clone(), ..Default::default() })
}

fn keys_below(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: format!("{prefix}/").into(),
        range_end: format!("{prefix}0").into(),
        ..Default::default()
    }
}
