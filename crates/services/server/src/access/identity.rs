//! The credentials of a call, and the identity of its user.

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use locks::Mutex;
use tonic::Extensions;
use tonic::metadata::MetadataMap;

/// Metadata keys that may hold a token. The first one present counts.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];

/// Metadata key of calls from the JSON gateway. Their connection is not the client's own, and neither is its certificate.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// Information about a connection, known when it is accepted. Each of its requests carries it as an extension.
#[derive(Debug, Clone, Default)]
pub(crate) struct ConnectionInfo {
    /// Address of the client; `None` for a Unix socket.
    pub(crate) remote: Option<std::net::SocketAddr>,
    /// Local address; `None` for a Unix socket.
    pub(crate) local: Option<std::net::SocketAddr>,
    /// Whether the connection uses TLS.
    pub(crate) is_secure: bool,
    /// Common name in the client's verified certificate, empty if that has none; `None` without a certificate.
    pub(crate) common_name: Option<Arc<str>>,
    /// The same for a call that the JSON gateway makes. It is no credential.
    pub(crate) gateway_common_name: Option<Arc<str>>,
}

impl ConnectionInfo {
    /// Returns the name in the client's certificate, for logs and rate limits.
    pub(crate) fn client_name(&self) -> Option<&Arc<str>> {
        self.common_name
            .as_ref()
            .or(self.gateway_common_name.as_ref())
            .filter(|name| !name.is_empty())
    }
}

/// The credentials of a call, and what its proposals need besides. A call that arrived while authentication was off has no credentials.
#[derive(Debug, Clone, Default)]
pub(crate) struct Credentials {
    given: Option<Arc<Given>>,
    /// Span of the call, if it is traced.
    pub(crate) span: Option<otlp::Parent>,
    /// Whether the client may have left unnoticed, which is so for an HTTP request without a deadline. Its writes are never repeated.
    pub(crate) may_be_abandoned: bool,
}

pub(super) struct Given {
    pub(super) token: Option<String>,
    pub(super) common_name: Option<Arc<str>>,
    pub(super) authenticated: Option<Authenticated>,
    /// The user, once a check has identified it.
    pub(super) user: OnceLock<Arc<str>>,
    /// The result of `Access::identify_ahead`, with the auth revision before it. The next check takes it.
    pub(super) verified: Mutex<Option<(Identity, u64)>>,
}

/// A user whose token was valid when its call arrived. It replaces the token ([`Credentials::replace_token`]), so a stream, or a
/// call that waits, does not fail when the token expires meanwhile.
pub(crate) struct Authenticated {
    pub(super) user: Arc<str>,
    /// Hash of the user's password at that time; `None` if the user did not exist. A change ends the authentication, as it
    /// ends the user's tokens.
    pub(super) password_hash: Option<Bytes>,
    /// See [`Credentials::keep_after_password_change`].
    pub(super) outlives_password: bool,
}

/// The client of an open stream, after a change of users or roles.
#[derive(Debug, Clone)]
pub(crate) enum StreamUser {
    /// Its login or its certificate still stands for this user.
    Valid(Arc<str>),
    /// It has logged in as this user, who has since been deleted or got a new password.
    LoggedOut(Arc<str>),
    /// It has proved no user, for example because the stream began while authentication was off.
    Unknown,
}

impl fmt::Debug for Given {
    /// Leaves the token out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Given").field("common_name", &self.common_name).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Takes the credentials from the metadata and the connection of a call.
    pub(crate) fn of(metadata: &MetadataMap, extensions: &Extensions) -> Self {
        let token = TOKEN_KEYS
            .iter()
            .find_map(|key| metadata.get(*key))
            // A value that is not UTF-8 is refused as a token; it is not skipped in favour of the next key.
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let common_name = match metadata.get(GATEWAY_KEY) {
            Some(_) => None,
            None => extensions.get::<ConnectionInfo>().and_then(|info| info.common_name.clone()),
        };
        let given = Given {
            token,
            common_name,
            authenticated: None,
            user: OnceLock::new(),
            verified: Mutex::default(),
        };
        Self { given: Some(Arc::new(given)), ..Self::default() }
    }

    /// Returns these credentials. If they have no more than a span, the rest is taken from the metadata and the connection.
    pub(crate) fn or_read(&self, metadata: &MetadataMap, extensions: &Extensions) -> Self {
        let given = self.given.clone().or_else(|| Self::of(metadata, extensions).given);
        Self { given, span: self.span.clone(), may_be_abandoned: self.may_be_abandoned }
    }

    /// Replaces the token with the user for whom it was verified.
    pub(crate) fn replace_token(&mut self, user: Authenticated) {
        let token = self.token().map(str::to_owned);
        let given = Given {
            token,
            common_name: None,
            user: OnceLock::from(Arc::clone(&user.user)),
            authenticated: Some(user),
            verified: Mutex::default(),
        };
        self.given = Some(Arc::new(given));
    }

    /// Lets the user of a waiting call outlast a new password, for deleting what that call has created. Its permissions still count.
    pub(crate) fn keep_after_password_change(&mut self) {
        let Some(known) = self.given().and_then(|given| given.authenticated.as_ref()) else {
            return;
        };
        let user = Arc::clone(&known.user);
        self.replace_token(Authenticated { user, password_hash: None, outlives_password: true });
    }

    /// Returns the user, if a check has identified it by these credentials or by a clone of them.
    pub(crate) fn user(&self) -> Option<&str> {
        self.given()?.user.get().map(Arc::as_ref)
    }

    /// Returns the call's token, for forwarding the call to the leader.
    pub(crate) fn token(&self) -> Option<&str> {
        self.given()?.token.as_deref()
    }

    pub(super) fn given(&self) -> Option<&Given> {
        self.given.as_deref()
    }
}

/// The user who makes a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Name of the user. Only the permission check finds out whether the user exists. The name is empty for a certificate
    /// without a common name: as in etcd, that is enough for calls that require no more than an identity.
    pub(crate) user: Arc<str>,
    /// Auth revision at which the identity was established.
    pub(crate) revision: u64,
}

impl Identity {
    /// Converts the identity for permission checks; without one, the caller is `NOBODY`.
    pub(crate) fn caller(identity: Option<&Self>) -> auth::Caller<'_> {
        identity.map_or(auth::Caller::NOBODY, |Self { user, revision }| auth::Caller {
            user,
            revision: *revision,
        })
    }
}
