//! Audit records of the requests that are no gRPC calls: the v2 API, the status page, and promotions on the peer port.

use std::sync::OnceLock;
use std::time::Instant;

use axum::http::{Extensions, StatusCode};
use axum::response::Response;
use locks::{Mutex, MutexGuard};

use crate::access::ConnectionInfo;
use crate::observe::audit::{Audit, Class, Fields, Record, Verdict};

/// A request in progress. Dropping it writes its record, so a cancelled write has one too.
#[derive(Debug)]
pub(super) struct Audited<'a> {
    audit: &'a Audit,
    class: Class,
    method: String,
    connection: ConnectionInfo,
    begun: Instant,
    status: Option<StatusCode>,
    details: Mutex<Fields>,
    /// Set once its credentials are verified.
    pub(super) user: OnceLock<String>,
}

impl<'a> Audited<'a> {
    pub(super) fn begin(
        audit: &'a Audit,
        class: Class,
        method: String,
        extensions: &Extensions,
    ) -> Self {
        let connection = extensions.get::<ConnectionInfo>().cloned().unwrap_or_default();
        let (details, user) = (Mutex::default(), OnceLock::new());
        Self {
            audit,
            class,
            method,
            connection,
            begun: Instant::now(),
            status: None,
            details,
            user,
        }
    }

    /// Returns the client's address; `None` for a Unix socket.
    pub(super) fn address(&self) -> Option<std::net::IpAddr> {
        self.connection.remote.map(|remote| remote.ip())
    }

    /// Returns the further fields of the record.
    pub(super) fn details(&self) -> MutexGuard<'_, Fields> {
        self.details.lock()
    }

    /// Records the response, and returns it.
    pub(super) fn end(mut self, response: Response) -> Response {
        self.status = Some(response.status());
        self.details().plain("status", response.status().as_u16());
        response
    }
}

impl Drop for Audited<'_> {
    fn drop(&mut self) {
        let verdict = match self.status.map(|status| status.as_u16()) {
            Some(..=399) => Verdict::Ok,
            Some(401) => Verdict::Denied,
            Some(500..) | None if self.class == Class::Write => Verdict::Unknown,
            Some(_) | None => Verdict::Failed,
        };
        if self.audit.wants(self.class, verdict) {
            self.audit.write(&Record {
                user: self.user.get().map(String::as_str),
                common_name: self.connection.common_name.as_deref(),
                remote: self.connection.remote,
                details: Some(&self.details()),
                took: Some(self.begun.elapsed()),
                ..Record::new(&self.method, verdict)
            });
        }
    }
}
