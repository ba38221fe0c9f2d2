//! The flags of `etcd grpc-proxy start` and its TLS settings, for the proxy itself and for `etcdutl pki check`.

use std::path::PathBuf;

use cmdline::{Flag, Flags, Kind, flag};
use tls::{Ciphers, Pair, Settings, Versions};

macro_rules! flags {
    ($($name:literal $kind:ident $default:literal $help:literal;)+) => {
        &[$(flag($name, Kind::$kind, $default, $help)),+]
    };
}

/// The flags, in alphabetical order.
pub const FLAGS: &[Flag] = flags! {
    "advertise-client-url" Text "127.0.0.1:23790" "address to advertise to clients";
    "auto-tls" Bool "" "serve TLS with a self-signed certificate";
    "cacert" Text "" "CA that verifies the members' certificates";
    "cert" Text "" "certificate presented to members; must have no common name";
    "cert-file" Text "" "certificate presented to clients";
    "client-crl-file" Text "" "certificate revocation list (CRL) for clients";
    "data-dir" Text "default.proxy" "directory for self-signed certificates";
    "debug" Bool "" "log at debug level";
    "dial-keepalive-time" Duration "0s" "idle time before a keepalive ping to a member (0 for never)";
    "dial-keepalive-timeout" Duration "20s" "timeout of keepalive pings to members";
    "discovery-srv" Text "" "domain to query for SRV records of the endpoints";
    "discovery-srv-name" Text "" "suffix of the SRV service name";
    "enable-pprof" Bool "" "serve pprof profiles at /debug/pprof/";
    "endpoints" List "127.0.0.1:2379" "comma-separated endpoints of the cluster";
    "endpoints-auto-sync-interval" Duration "0s" "interval at which the endpoints are synced with the member list (0 for never)";
    "experimental-enable-grpc-logging" Bool "" "log every request and response";
    "experimental-leasing-prefix" Text "" "prefix of the leasing keys, which record the proxy that may serve a key from its cache";
    "experimental-serializable-ordering" Bool "" "never serve a serializable read at an older revision than a previous read";
    "grpc-keepalive-interval" Duration "2h0m0s" "idle time before a keepalive ping to a client (0 for never)";
    "grpc-keepalive-min-time" Duration "5s" "minimum interval between a client's keepalive pings";
    "grpc-keepalive-timeout" Duration "20s" "timeout of keepalive pings to clients";
    "insecure-discovery" Bool "" "accept SRV endpoints that do not use TLS or do not respond";
    "insecure-skip-tls-verify" Bool "" "skip verification of members' certificates (for tests only)";
    "key" Text "" "key of the certificate presented to members";
    "key-file" Text "" "key of the certificate presented to clients";
    "listen-addr" Text "127.0.0.1:23790" "listen address for clients";
    "listen-cipher-suites" List "" "comma-separated TLS 1.2 cipher suites for clients";
    "max-concurrent-streams" Uint32 "4294967295" "maximum number of concurrent streams on one client connection";
    "max-recv-bytes" Int "2147483647" "maximum size of a message from the cluster";
    "max-send-bytes" Int "1572864" "maximum size of a message to the cluster";
    "metrics-addr" Text "" "URL of an additional listener for metrics and health checks";
    "namespace" Text "" "prefix for all keys";
    "permit-without-stream" Bool "" "send keepalive pings to members even without active streams";
    "resolver-prefix" Text "" "key prefix under which the proxies of one group register";
    "resolver-ttl" Int "0" "TTL of the registration, in seconds";
    "self-signed-cert-validity" Uint "1" "validity of self-signed certificates, in years";
    "tls-max-version" Text "" "maximum TLS version for clients: TLS1.2 or TLS1.3";
    "tls-min-version" Text "TLS1.2" "minimum TLS version for clients: TLS1.2 or TLS1.3";
    "trusted-ca-file" Text "" "CA that verifies client certificates";
};

fn path(values: &Flags, name: &str) -> Option<PathBuf> {
    Some(values.text(name)).filter(|path| !path.is_empty()).map(Into::into)
}

/// TLS settings for connections to members; `None` if no flag asks for TLS.
///
/// # Errors
/// The text says which flag is wrong.
pub fn upstream_tls(values: &Flags) -> Result<Option<Settings>, String> {
    let settings = Settings {
        pair: Pair::of(&values.text("cert"), &values.text("key")).map_err(|e| e.to_string())?,
        trusted_ca: path(values, "cacert"),
        skip_server_check: values.bool("insecure-skip-tls-verify"),
        ..Settings::default()
    };
    let is_asked_for =
        settings.has_pair() || settings.trusted_ca.is_some() || settings.skip_server_check;
    Ok(is_asked_for.then_some(settings))
}

/// TLS settings for connections from clients.
///
/// # Errors
/// The text says which flag is wrong.
pub fn listen_tls(values: &Flags) -> Result<Settings, String> {
    let (min, max) = (values.text("tls-min-version"), values.text("tls-max-version"));
    Versions::parse(&min, "").map_err(|error| format!("tls-min-version is invalid: {error}"))?;
    Versions::parse("", &max).map_err(|error| format!("tls-max-version is invalid: {error}"))?;
    let versions = Versions::parse(&min, &max).map_err(|error| error.to_string())?;
    let suites = values.list("listen-cipher-suites").join(",");
    let ciphers = match suites.is_empty() {
        true => Ciphers::default(),
        false => Ciphers::parse(&suites, versions).map_err(|error| error.to_string())?,
    };
    let pair = Pair::of(&values.text("cert-file"), &values.text("key-file"));
    Ok(Settings {
        pair: pair.map_err(|error| error.to_string())?,
        trusted_ca: path(values, "trusted-ca-file"),
        revoked: path(values, "client-crl-file"),
        versions,
        ciphers,
        ..Settings::default()
    })
}
