//! `/version`, on the client port and the peer port.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};

use crate::state::Server;
use crate::state::storage_version::storage_version;

/// Returns the versions of this member, of the cluster, and since 3.6 of the storage.
pub(super) fn response(server: &Server) -> Response {
    let cluster = server
        .cluster
        .get()
        .membership
        .version()
        .map_or_else(|| "not_decided".to_owned(), |v| v.to_string());
    // Formatted by hand to keep etcd's order of fields.
    let mut body =
        format!(r#"{{"etcdserver":"{}","etcdcluster":"{cluster}""#, server.local.version);
    if server.local.version.has_storage_version() {
        let storage =
            storage_version(&server.storage.backend).unwrap_or_else(|| "unknown".to_owned());
        body.push_str(&format!(r#","storage":"{storage}""#));
    }
    body.push('}');
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}
