//! The random data of the rows, and the parts of their requests.

use bytes::Bytes;
use http::Method;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use testkit::random::Random;

use crate::grpc;

/// All keys begin with this.
pub(super) const PREFIX: &str = "/k/";
/// Operations in a transaction.
pub(super) const BATCH: usize = 100;

/// A gRPC call.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) path: &'static str,
    pub(super) framed: Bytes,
}

pub(super) fn call(path: &'static str, request: &impl Message) -> Call {
    Call { path, framed: grpc::frame(request) }
}

#[derive(Clone)]
pub(super) struct HttpCall {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) body: String,
}

pub(super) fn get(path: &str) -> HttpCall {
    HttpCall { method: Method::GET, path: path.to_owned(), body: String::new() }
}

pub(super) fn post(path: &str, body: &serde_json::Value) -> HttpCall {
    HttpCall { method: Method::POST, path: path.to_owned(), body: body.to_string() }
}

pub(super) struct Input {
    pub(super) size: usize,
    random: Random,
}

impl Input {
    pub(super) fn new(seed: u64, size: usize) -> Self {
        Self { size: size - size % BATCH, random: Random::new(seed) }
    }

    /// Returns the IDs of the leases.
    pub(super) fn ids(&self) -> impl Iterator<Item = i64> + use<> {
        (1..).take(self.size)
    }

    /// Returns the revision of a new member after [`Input::fill`].
    pub(super) const fn filled_revision(&self) -> usize {
        1 + self.size / BATCH
    }

    /// Returns up to 2 kB. Half of the values are binary, and the others text with some quotes and accents.
    pub(super) fn value(&mut self) -> Bytes {
        let length = self.random.index(2000);
        if self.random.one_in(2) {
            return (0..length).map(|_| self.random.number().to_le_bytes()[0]).collect();
        }
        let words = ["name", "\": \"", "é", " ", "replicas", "\n", "0123", "<a>"];
        (0..length / 4).map(|_| self.random.pick(&words)).collect::<String>().into()
    }

    /// Makes one request for each number below the size.
    pub(super) fn each<T>(&mut self, mut make: impl FnMut(&mut Self, usize) -> T) -> Vec<T> {
        (0..self.size).map(|number| make(self, number)).collect()
    }

    /// Makes one operation for each number below the size, in transactions.
    pub(super) fn in_batches(&mut self, make: impl FnMut(&mut Self, usize) -> Op) -> Vec<Call> {
        self.each(make)
            .chunks(BATCH)
            .map(|operations| txn(Vec::new(), operations.to_vec()))
            .collect()
    }

    pub(super) fn put(&mut self, number: usize) -> pb::PutRequest {
        pb::PutRequest { key: key(number), value: self.value(), ..Default::default() }
    }

    /// Puts all keys.
    pub(super) fn fill(&mut self) -> Vec<Call> {
        self.in_batches(|input, number| Op::RequestPut(input.put(number)))
    }
}

/// The keys are in ten folders, and their numbers are not in their order.
pub(super) fn key(number: usize) -> Bytes {
    format!("{PREFIX}{}/object-{number}", number % 10).into()
}

pub(super) fn one_key(number: usize) -> pb::RangeRequest {
    pb::RangeRequest { key: key(number), ..Default::default() }
}

pub(super) fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: PREFIX.into(), range_end: "/k0".into(), ..Default::default() }
}

/// Repeats a range, so that it takes long enough to be measured.
pub(super) fn ranges(request: &pb::RangeRequest) -> Vec<Call> {
    vec![call(grpc::RANGE, request); 16]
}

pub(super) fn txn(compare: Vec<pb::Compare>, operations: Vec<Op>) -> Call {
    let success = operations.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    call(grpc::TXN, &pb::TxnRequest { compare, success, failure: Vec::new() })
}
