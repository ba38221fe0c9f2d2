//! Sends the requests of `object_store` through `httpclient`.
//!
//! Each response is read completely, with a limit on its size and on the time of the whole exchange. The completion of a
//! multipart upload can take minutes, during which S3 sends white space, so there the timeout applies to silence.
//!
//! Error responses are reduced to their code, since servers echo the access key and the signed headers, including the session token.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use dial::Proxies;
use http::header::{CONTENT_LENGTH, HOST, RANGE, USER_AGENT};
use http::{HeaderValue, Method, Response, Uri};
use http_body_util::BodyExt as _;
use httpclient::{Address, Connection, Dialler, HeaderCase, Server};
use locks::Mutex;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use tokio::sync::Notify;

use super::{BoxFuture, range};
use crate::{Environment, Error, PIECE_BYTES, READ_AHEAD_MAX};

/// Time to resolve a host and connect to it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a connection is kept. Amazon closes idle connections after about 20 seconds.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// Longest time for the completion of a multipart upload.
const COMPLETION_TIME_MAX: Duration = Duration::from_secs(3600);

/// Largest body of a response.
const BODY_BYTES_MAX: usize = 2 * PIECE_BYTES;

/// Explanations of S3's error codes.
const HINTS: &[(&str, &str)] = &[
    ("AccessDenied", "check the permissions of the access key"),
    ("AuthorizationHeaderMalformed", "check the region"),
    ("ExpiredToken", "renew the credentials"),
    ("InvalidAccessKeyId", "check the access key and the endpoint"),
    ("InvalidObjectState", "restore the object from cold storage"),
    ("NoSuchBucket", "create the bucket"),
    ("PathStyleDomainForbidden", "set the S3 addressing style to virtual"),
    ("RequestTimeTooSkewed", "check this machine's clock"),
    ("SecondLevelDomainForbidden", "set the S3 addressing style to virtual"),
    ("SignatureDoesNotMatch", "check the secret key"),
];

#[derive(Clone)]
pub(super) struct Transport {
    /// The TLS connector, or the reason why the system's CAs are unavailable. That matters only for `https`.
    tls: Result<tls::Connector, String>,
    proxies: Proxies,
    timeout: Duration,
    /// The connections of the last requests.
    idle: Arc<Mutex<Vec<Idle>>>,
}

struct Idle {
    /// Scheme and authority.
    origin: String,
    since: Instant,
    connection: Connection<HttpRequestBody>,
}

impl Transport {
    pub(super) fn new(
        trusted_ca: Option<PathBuf>,
        timeout: Duration,
        env: Environment<'_>,
    ) -> Result<Self, Error> {
        let settings = tls::Settings { trusted_ca, ..tls::Settings::default() };
        let tls = tls::Connector::new(&settings, &[]).map_err(|error| error.to_string());
        if let (Some(_), Err(reason)) = (&settings.trusted_ca, &tls) {
            return Err(Error::Settings(format!("invalid CA file for S3: {reason}")));
        }
        Ok(Self { tls, proxies: Proxies::from_variables(env), timeout, idle: Arc::default() })
    }

    async fn exchange(
        &self,
        mut request: HttpRequest,
        received: &Notify,
    ) -> Result<Response<Bytes>, HttpError> {
        let uri = request.uri().clone();
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let origin = format!("{}://{authority}", uri.scheme_str().unwrap_or_default());
        let host =
            HeaderValue::from_str(authority).map_err(|e| failure(HttpErrorKind::Unknown, e))?;
        request.headers_mut().entry(HOST).or_insert(host);
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static("retcd"));
        if matches!(*request.method(), Method::PUT | Method::POST) {
            // Without a body, hyper would omit the length, which S3 requires.
            let len = request.body().content_length();
            request.headers_mut().entry(CONTENT_LENGTH).or_insert(len.into());
        }

        let idle = self.idle.lock().pop();
        let idle = idle.filter(|idle| {
            idle.origin == origin
                && idle.since.elapsed() < IDLE_MAX
                && idle.connection.is_reusable()
        });
        let mut connection = match idle {
            Some(idle) => idle.connection,
            None => self.dial(&uri).await?,
        };
        let has_range = request.headers().contains_key(RANGE);
        // All requests are safe to repeat, and `Request` makes `object_store` do so.
        let (head, body) = match connection.try_send(request).await {
            Ok(response) => response.into_parts(),
            Err(failed) => {
                return Err(failure(HttpErrorKind::Request, connection.cause(failed.error).await));
            }
        };
        let len = head
            .headers
            .get(CONTENT_LENGTH)
            .and_then(|len| len.to_str().ok()?.parse::<usize>().ok());
        if has_range && len > Some(BODY_BYTES_MAX) {
            let reason = "the server sends the whole object; it must support range requests";
            return Err(failure(HttpErrorKind::Decode, reason));
        }
        let body = body.map_frame(|frame| {
            received.notify_one();
            frame
        });
        let body = httpclient::read_body(body, BODY_BYTES_MAX).await;
        let body = body.map_err(|error| failure(HttpErrorKind::Interrupted, error))?;
        let mut idle = self.idle.lock();
        idle.retain(|idle| idle.since.elapsed() < IDLE_MAX);
        idle.truncate(READ_AHEAD_MAX - 1);
        idle.push(Idle { origin, since: Instant::now(), connection });
        Ok(Response::from_parts(head, body))
    }

    async fn dial(&self, uri: &Uri) -> Result<Connection<HttpRequestBody>, HttpError> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_secure = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        let mut dialler = Dialler::new(CONNECT_TIMEOUT, None);
        // Plain requests never use a proxy: it would see the credentials of metadata services.
        if is_secure {
            dialler.tls = Some(self.tls.clone().map_err(|e| failure(HttpErrorKind::Unknown, e))?);
            dialler.proxies = Some(self.proxies.clone());
        }
        let server =
            Server { address: Address::Tcp(host, port), tls_name: is_secure.then_some(host) };
        let dialled = dialler.dial(server).await;
        let dialled = dialled.map_err(|error| failure(HttpErrorKind::Connect, error))?;
        let started = Connection::start(dialled, HeaderCase::Lower).await;
        started.map_err(|error| failure(HttpErrorKind::Connect, error))
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_post = request.method() == Method::POST;
        let is_upload = is_post || request.method() == Method::PUT;
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type=2"));
        let path = request.uri().path();
        let is_word = path == "/latest/api/token" || path.ends_with("/iam/security-credentials/");
        let is_completion =
            is_post && request.uri().query().is_some_and(|query| query.contains("uploadId="));
        let range = range::requested(request.headers());
        let received = Notify::new();
        let silence = async {
            while tokio::time::timeout(self.timeout, received.notified()).await.is_ok() {}
        };
        let limit = if is_completion { COMPLETION_TIME_MAX } else { self.timeout };
        let timed_out =
            |after| Err(HttpError::new(HttpErrorKind::Timeout, crate::timed_out(after)));
        let (mut head, mut body) = tokio::select! {
            biased;
            response = self.exchange(request, &received) => response?.into_parts(),
            () = silence => return timed_out(self.timeout),
            () = tokio::time::sleep(limit) => return timed_out(limit),
        };
        // Completing a multipart upload can fail with status 200.
        if !head.status.is_success() || (is_post && element(&body, "Code").is_some()) {
            body = summary(&body, is_upload).into();
        } else if let Some(range) = range {
            range::make_partial(range, &mut head, &mut body);
        } else if is_listing {
            let page = super::listing::checked_page(&body);
            body = page.map_err(|reason| failure(HttpErrorKind::Decode, reason))?.into();
        } else if is_word && !is_metadata_word(&body) {
            return Err(failure(
                HttpErrorKind::Decode,
                "the response is not from a metadata service",
            ));
        }
        if let Some(region) = head.headers.get("x-amz-bucket-region")
            && head.status.is_redirection()
        {
            let reason = format!("the bucket is in the region {region:?}; set that region");
            return Err(failure(HttpErrorKind::Unknown, reason));
        }
        Ok(Response::from_parts(head, body.into()))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    fn call<'a, 'f>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'f, Result<HttpResponse, HttpError>>
    where
        'a: 'f,
        Self: 'f,
    {
        Box::pin(self.send(request))
    }
}

/// Omits the proxies, whose URLs may contain passwords.
impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

fn failure(kind: HttpErrorKind, reason: impl fmt::Display) -> HttpError {
    HttpError::new(kind, io::Error::other(reason.to_string()))
}

/// Returns true for a plausible session token or role name. `object_store` puts these into its next request, and panics if they
/// are not valid there.
fn is_metadata_word(body: &[u8]) -> bool {
    body.len() < 2048
        && body.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+=,.@_-/".contains(byte))
}

/// Returns the code of an error response, with a hint.
fn summary(body: &[u8], is_upload: bool) -> String {
    let Some(code) = element(body, "Code") else { return String::new() };
    match HINTS.iter().find(|(known, _)| *known == code) {
        Some((_, hint)) if is_upload && code == "AccessDenied" => {
            format!("{code} ({hint}, and whether the bucket demands AWS_SERVER_SIDE_ENCRYPTION)")
        }
        Some((_, hint)) => format!("{code} ({hint})"),
        None => code.to_owned(),
    }
}

/// Returns the text of an XML element, if it is one short word.
fn element<'a>(body: &'a [u8], name: &str) -> Option<&'a str> {
    let (_, rest) = str::from_utf8(body).ok()?.split_once(&format!("<{name}>"))?;
    let (word, _) = rest.split_once('<')?;
    (word.len() <= 64 && word.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(word)
}
