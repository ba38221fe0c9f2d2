//! Passes a call to the audit log and the traffic counts.

use std::collections::HashSet;

use prost::Message as _;
use proto::etcdserverpb::{TxnRequest, TxnResponse};

use super::Call;
use crate::access::basic_login;
use crate::grpc::audit;
use crate::grpc::keys::{self, KeyUse};
use crate::grpc::messages::{Request as _, Response};
use crate::observe::audit::{Class, Record, Verdict};
use crate::observe::slow::Outcome;
use crate::observe::traffic::{Client, Request, TxnKey};

impl Call {
    /// Counts the call for `etcdctl top`.
    pub(super) fn count_traffic(&self, outcome: Outcome<'_>) {
        if self.class == Class::Routine || self.services.is_internal() {
            return;
        }
        // Locks and elections wait on purpose.
        let took = self.took.filter(|_| !self.method.path.starts_with("/v3"));
        self.server().traffic.record(took, || {
            let (is_error, response_bytes) = match outcome {
                Outcome::Range(stats) => (false, stats.bytes),
                Outcome::Txn(response) => (false, response.encoded_len()),
                Outcome::Put(_) | Outcome::DeleteRange(_) | Outcome::Other => (false, 0),
                Outcome::Failed(_) | Outcome::Abandoned(_) => (true, 0),
            };
            let user = self.credentials.user().or_else(|| self.common_name());
            Request {
                method: self.method.name(),
                client: Client { user, address: self.remote().map(|remote| remote.ip()) },
                key: self.key_range.as_ref().map(|(key, _)| &key[..]),
                is_write: self.class == Class::Write,
                is_error,
                bytes: self.request_bytes + response_bytes,
                txn_keys: self.txn_keys(outcome),
            }
        });
    }

    /// Returns the keys of a transaction. A comparison counts as a read only if no operation has its key.
    fn txn_keys(&self, outcome: Outcome<'_>) -> Vec<TxnKey> {
        let Some(Ok(request)) = self.txn.clone().map(TxnRequest::decode_request) else {
            return Vec::new();
        };
        let response = if let Outcome::Txn(response) = outcome { Some(response) } else { None };
        let (mut compares, mut operations) = (Vec::new(), Vec::new());
        keys::visit_txn(&request, response, &mut |used| {
            if used.is_compare() { compares.push(used) } else { operations.push(used) }
        });
        let mut seen: HashSet<&[u8]> = operations.iter().map(|used| used.key).collect();
        compares.retain(|used| seen.insert(used.key));
        let describe = |used: KeyUse<'_>| TxnKey {
            key: used.key.to_vec(),
            is_write: used.is_write(),
            bytes: used.bytes(),
        };
        operations.into_iter().chain(compares).map(describe).collect()
    }

    /// Keeps what the audit record needs of a response.
    pub(super) fn describe_response(&mut self, response: &impl Response) {
        if !self.is_audited(Verdict::Ok) {
            return;
        }
        response.describe(&mut self.details);
        if let Outcome::Txn(txn) = response.outcome() {
            self.describe_txn(Some(txn), Verdict::Ok);
        }
    }

    /// Decodes a transaction again, because its handler has taken it.
    fn describe_txn(&mut self, response: Option<&TxnResponse>, verdict: Verdict) {
        if let Some(Ok(request)) = self.txn.take().map(TxnRequest::decode_request) {
            audit::describe_txn(
                &request,
                response,
                self.class == Class::Read || self.server().audit.includes_reads(),
                verdict,
                &mut self.details,
            );
            self.key_range = None;
        }
    }

    fn is_audited(&self, verdict: Verdict) -> bool {
        let is_own_write = self.services.is_internal() && self.class == Class::Write;
        self.server().audit.wants(self.class, verdict) && (self.is_external() || is_own_write)
    }

    /// Counts and audits a stream as a success now, instead of at its end.
    pub(super) fn record_open_stream(&mut self) {
        self.count_traffic(Outcome::Other);
        self.result = Some(Ok(()));
        self.audit();
        (self.result, self.class) = (None, Class::Routine);
    }

    /// Writes the audit record of a call that has ended.
    pub(super) fn audit(&mut self) {
        if !self.server().audit.is_on() {
            return;
        }
        let error = self.result.as_ref().and_then(|result| result.as_ref().err());
        let verdict = match &self.result {
            Some(Ok(())) => Verdict::Ok,
            Some(Err(_)) | None => audit::verdict(
                error.map(|status| &**status),
                self.is_admitted && self.class == Class::Write,
            ),
        };
        if !self.is_audited(verdict) {
            return;
        }
        self.describe_txn(None, verdict);
        if verdict == Verdict::Unknown && !self.lease_keys.is_empty() {
            self.details.lease_keys(&self.lease_keys, verdict);
        }
        if verdict == Verdict::Denied
            && let Some((user, _)) = basic_login(self.metadata().as_ref())
        {
            self.details.text("target_user", user);
        }
        let error = self.result.as_ref().map_or(Some("context canceled"), |result| {
            result.as_ref().err().map(|status| status.message())
        });
        let connection = self.connection();
        self.server().audit.write(&Record {
            user: self.credentials.user(),
            common_name: connection.and_then(|info| Some(&**info.client_name()?)),
            remote: connection.and_then(|info| info.remote),
            key_range: self.key_range.as_ref().map(|(key, end)| (&key[..], &end[..])),
            details: Some(&self.details),
            error,
            revision: self.revision,
            took: self.took,
            ..Record::new(self.method.path.trim_start_matches('/'), verdict)
        });
    }
}
