//! `/v2/keys`: reads, writes and watches of keys.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::Response;
use v2store::{Action, DEPTH_MAX, Event, KEYS};

use super::auth::{Requester, Watcher, catch_up_for_key, has_key_access};
use super::form::{Form, has_utf8_path};
use super::{
    Api, Code, Error, Failure, V2Request, json_line, now, refuse_method, store_error, watch,
};
use crate::observe::traffic::Client;
use crate::state::v2::run_long;

/// A request with valid parameters.
#[derive(Debug)]
struct KeyRequest {
    request: V2Request,
    /// Whether the response to a write leaves out the nodes.
    is_terse: bool,
}

/// Answers a request for this key.
pub(super) async fn answer(api: Api<'_>, key: &str, request: Request) -> Response {
    if let Some(refused) = refuse_method(request.method(), "HEAD,GET,PUT,POST,DELETE") {
        return refused;
    }
    let response = match execute(api, key, request).await {
        Ok(response) => response,
        Err(Failure::Store(error)) => store_error(&error.below(KEYS)),
        Err(Failure::Raft(why) | Failure::Message(_, why)) => {
            tracing::warn!(internal_server_error = why, "v2 response error");
            store_error(&Error::new(Code::RaftInternal, why, 0))
        }
    };
    api.with_cluster_id(response)
}

async fn execute(api: Api<'_>, key: &str, request: Request) -> Result<Response, Failure> {
    // etcd accepts such a key, but its raft snapshots have U+FFFD in place of those bytes. A Go member that loads a snapshot would
    // merge keys that the other members keep apart, so the key must not get into the log.
    if !has_utf8_path(&request) {
        return Err(Error::new(Code::InvalidField, "the key is not valid UTF-8", 0).into());
    }
    let requester = Requester::of(&request);
    let method = request.method().clone();
    let invalid = |why| Error::new(Code::InvalidForm, why, 0).into();
    let mut form = Form::read(api, request).await.map_err(|error| error.into_failure(invalid))?;
    let KeyRequest { request, is_terse } = parse(&method, key, &mut form)?;
    if request.recursive {
        api.audited.details().plain("recursive", true);
    }
    if !is_read(&method) || request.quorum {
        catch_up_for_key(api).await?;
    }
    let is_allowed = has_key_access(api, &requester, key, request.recursive).await?;
    let limits = &api.server.rate_limits;
    let has_prefix = |prefix: &[u8]| {
        // Any key may be a directory: a GET lists it, and a POST creates a key in it.
        let directory = format!("{}/", key.trim_end_matches('/'));
        let is_inside = request.recursive || matches!(method, Method::GET | Method::POST);
        key.as_bytes().starts_with(prefix)
            || (is_inside && directory.as_bytes().starts_with(prefix))
            || (request.recursive && prefix.starts_with(directory.as_bytes()))
    };
    // A request that is denied counts only for its address.
    let has_prefix = |prefix: &[u8]| is_allowed && has_prefix(prefix);
    let client =
        Client { user: requester.name(api).filter(|_| is_allowed), address: api.audited.address() };
    if limits.is_on()
        && let Err(exceeded) = limits.take(client, &has_prefix, std::time::Instant::now())
    {
        return Ok(
            Failure::Message(StatusCode::TOO_MANY_REQUESTS, exceeded.to_string()).into_response()
        );
    }
    if !is_allowed {
        return Err(Error::new(Code::Unauthorized, "Insufficient credentials", 0).into());
    }
    if request.wait && !request.quorum {
        let server = Arc::clone(api.server);
        let watcher =
            Watcher { server, requester, key: key.to_owned(), is_recursive: request.recursive };
        return match api.over_v3 {
            Some(over_v3) => over_v3.watch(api, &request, watcher).await,
            None => watch::begin(api, &request, watcher),
        };
    }
    let is_recursive = request.recursive;
    let event = match api.over_v3 {
        Some(over_v3) if is_read(&method) => return over_v3.get(api, &request).await,
        Some(over_v3) => over_v3.execute(&request).await?,
        None => api.execute(request).await?,
    };
    let answer = move || respond(api, Arc::unwrap_or_clone(event), &method, is_terse);
    Ok(if is_recursive { run_long(answer) } else { answer() })
}

/// Returns the response with an event. `is_terse`: the client wants no values after a write.
fn respond(api: Api<'_>, event: Event, method: &Method, is_terse: bool) -> Response {
    let status = if event.is_created() { StatusCode::CREATED } else { StatusCode::OK };
    let mut shown = event.below(KEYS);
    if let Some(node) = shown.node.as_ref().filter(|_| method == Method::POST) {
        api.audited.details().text("created_key", &node.key);
    }
    let is_put = matches!(
        shown.action,
        Action::Set | Action::CompareAndSwap | Action::Create | Action::Update
    );
    if is_terse && is_put {
        shown = Event { node: None, prev_node: None, ..shown };
    }
    api.with_indexes(json_line(status, &shown), shown.store_index)
}

/// Checks the parameters in etcd's order, which decides about the error if several are wrong.
fn parse(method: &Method, key: &str, form: &mut Form) -> Result<KeyRequest, Error> {
    let wrong = |code, cause: String| Error::new(code, cause, 0);
    let index = |name: &str| {
        let invalid = || wrong(Code::IndexNotANumber, format!("invalid value for {name:?}"));
        form.number(name).ok_or_else(invalid)
    };
    let boolean = |name: &str| {
        let invalid = || wrong(Code::InvalidField, format!("invalid value for {name:?}"));
        form.boolean(name).ok_or_else(invalid)
    };
    let (prev_index, since) = (index("prevIndex")?, index("waitIndex")?);
    let (recursive, sorted) = (boolean("recursive")?, boolean("sorted")?);
    let (wait, dir) = (boolean("wait")?, boolean("dir")?);
    let (quorum, stream) = (boolean("quorum")?, boolean("stream")?);
    if wait && method != Method::GET {
        let cause = "\"wait\" can only be used with GET requests";
        return Err(wrong(Code::InvalidField, cause.to_owned()));
    }
    if form.get("prevValue") == Some("") {
        let cause = "\"prevValue\" cannot be empty";
        return Err(wrong(Code::PreviousValueRequired, cause.to_owned()));
    }
    let is_terse = boolean("noValueOnSuccess")?;
    let ttl = match form.get("ttl").filter(|text| !text.is_empty()) {
        None => None,
        Some(_) => {
            let invalid = || wrong(Code::TtlNotANumber, "invalid value for \"ttl\"".to_owned());
            Some(form.number("ttl").ok_or_else(invalid)?)
        }
    };
    let optional = |name: &str| match form.get(name) {
        None => Ok(None),
        Some(_) => {
            let invalid = || wrong(Code::InvalidField, format!("invalid value for {name}"));
            form.boolean(name).map(Some).ok_or_else(invalid)
        }
    };
    let (prev_exist, refresh) = (optional("prevExist")?, optional("refresh")?);
    let value = form.get("value").unwrap_or_default();
    if refresh == Some(true) && !value.is_empty() {
        let cause = "A value was provided on a refresh";
        return Err(wrong(Code::ValueOnRefresh, cause.to_owned()));
    }
    if refresh == Some(true) && ttl.is_none() {
        return Err(wrong(Code::RefreshWithoutTtl, "No TTL value set".to_owned()));
    }
    // The store refuses such a path too. But Go members accept it, so it must not get into the log.
    if key.split('/').count() > DEPTH_MAX {
        let cause = format!("the path has more than {DEPTH_MAX} parts");
        return Err(wrong(Code::InvalidField, cause));
    }
    let method = if method == Method::GET && quorum { "QGET" } else { method.as_str() };
    let request = V2Request {
        method: method.to_owned(),
        path: format!("{KEYS}{}", key.trim_end_matches('/')),
        val: form.take("value"),
        dir,
        prev_value: form.take("prevValue"),
        prev_index,
        prev_exist,
        expiration: ttl.map_or(0, expiration),
        wait,
        since,
        recursive,
        sorted,
        quorum,
        stream,
        refresh,
        ..V2Request::default()
    };
    Ok(KeyRequest { request, is_terse })
}

/// Returns the time in nanoseconds at which a TTL ends. It overflows as in Go.
fn expiration(ttl: u64) -> i64 {
    let now = i64::try_from(now().as_nanos()).unwrap_or(i64::MAX);
    now.wrapping_add(ttl.cast_signed().wrapping_mul(1_000_000_000))
}

/// Whether a request only reads.
pub(super) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Returns the value of a header as text.
pub(super) fn header_text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
