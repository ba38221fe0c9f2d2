//! `etcd grpc-proxy start`: flags, messages and exit codes of the gRPC proxy.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use pflag::{Flags, Kind, flag};
use proxy::grpc::{GrpcProxy, Options, Registration};
use server::systemd;
use tls::{Ciphers, Pair, Settings, Versions};

use crate::discovery::clients::Endpoint;
use crate::gateway;
use crate::log::{self, print_stderr};
use crate::proxy_command::{Command, FAILED};

macro_rules! flags {
    ($($name:literal $kind:ident $default:literal $help:literal;)+) => {
        &[$(flag($name, Kind::$kind, $default, $help)),+]
    };
}

const COMMAND: Command = Command {
    name: "grpc-proxy",
    subject: "grpc proxy",
    flags: flags! {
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
    },
};

/// Runs the command; `args` are the whole command line.
#[must_use]
pub fn run(args: &[String]) -> ExitCode {
    let values = match COMMAND.read(args.get(2..).unwrap_or_default()) {
        Ok(values) => values,
        Err(stop) => return stop.carry_out(),
    };
    let options = match options(&values, args) {
        Ok(options) => options,
        Err(why) => {
            print_stderr(&format!("{why}\n"));
            return ExitCode::from(FAILED);
        }
    };
    log::install_default(if values.bool("debug") { log::Level::Debug } else { log::Level::Info });
    log::build();
    let Err(error) = serve(&values, options);
    print_stderr(&format!("{error}\n"));
    ExitCode::from(FAILED)
}

/// Runs the proxy. Returns only if it cannot start.
fn serve(values: &Flags, mut options: Options) -> anyhow::Result<std::convert::Infallible> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().thread_name("proxy").build()?;
    runtime.block_on(async {
        let found = gateway::discover(values).await.map_err(anyhow::Error::msg)?;
        if !found.is_empty() {
            options.endpoints = found.iter().map(Endpoint::url).collect();
        }
        let proxy = GrpcProxy::bind(options).await?;
        // The socket is bound: new connections wait in its queue.
        systemd::ready();
        Ok(proxy.run().await)
    })
}

/// Turns the flags into options, or returns what is wrong with them.
fn options(values: &Flags, args: &[String]) -> Result<Options, String> {
    let given = |name: &str| Some(values.text(name)).filter(|text| !text.is_empty());
    let duration = |name: &str| Some(values.duration(name)).filter(|time| !time.is_zero());
    let bytes = |name: &str, default: usize| match usize::try_from(values.int(name)) {
        Ok(bytes) if bytes > 0 => bytes,
        Ok(_) | Err(_) => default,
    };
    let endpoints: Vec<String> = values.list("endpoints");
    if endpoints.is_empty() {
        return Err("etcdclient: no available endpoints".to_owned());
    }
    Ok(Options {
        listen_address: values.text("listen-addr"),
        metrics_address: given("metrics-addr"),
        advertised: values.text("advertise-client-url"),
        endpoints,
        sync_interval: duration("endpoints-auto-sync-interval"),
        registration: registration(values)?,
        namespace: values.text("namespace"),
        leasing_prefix: values.text("experimental-leasing-prefix"),
        is_ordered: values.bool("experimental-serializable-ordering"),
        send_bytes_max: bytes("max-send-bytes", 2 << 20),
        recv_bytes_max: bytes("max-recv-bytes", usize::MAX),
        dial_keepalive_time: duration("dial-keepalive-time"),
        dial_keepalive_timeout: duration("dial-keepalive-timeout")
            .unwrap_or(Duration::from_secs(20)),
        dial_keepalive_while_idle: values.bool("permit-without-stream"),
        keepalive_min_time: values.duration("grpc-keepalive-min-time"),
        keepalive_interval: duration("grpc-keepalive-interval"),
        keepalive_timeout: duration("grpc-keepalive-timeout").unwrap_or(Duration::from_secs(20)),
        max_concurrent_streams: u32::try_from(values.int("max-concurrent-streams"))
            .unwrap_or(u32::MAX),
        upstream_tls: upstream_tls(values)?,
        listen_tls: listen_tls(values)?,
        // The profiles show the command line, which holds no secrets.
        profiled: values.bool("enable-pprof").then(|| args.to_vec()),
        logs_calls: values.bool("experimental-enable-grpc-logging"),
        auto_tls: auto_tls(values)?,
    })
}

fn registration(values: &Flags) -> Result<Option<Registration>, String> {
    let (prefix, ttl) = (values.text("resolver-prefix"), values.int("resolver-ttl"));
    let advertised = values.text("advertise-client-url");
    match (prefix.is_empty(), ttl) {
        (false, ttl) if ttl < 1 => Err(format!("invalid resolver-ttl {ttl}")),
        (true, ttl) if ttl > 0 => Err(format!("invalid resolver-prefix {prefix:?}")),
        (false, _) if advertised.is_empty() => {
            Err(format!("invalid advertise-client-url {advertised:?}"))
        }
        (false, ttl) => Ok(Some(Registration { prefix, ttl })),
        (true, _) => Ok(None),
    }
}

fn auto_tls(values: &Flags) -> Result<Option<(PathBuf, u32)>, String> {
    if !values.bool("auto-tls") {
        return Ok(None);
    }
    match u32::try_from(values.int("self-signed-cert-validity")) {
        Ok(years) if years > 0 => {
            Ok(Some((Path::new(&values.text("data-dir")).join("fixtures/proxy"), years)))
        }
        Ok(_) | Err(_) => {
            Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned())
        }
    }
}

fn path(values: &Flags, name: &str) -> Option<PathBuf> {
    Some(values.text(name)).filter(|path| !path.is_empty()).map(Into::into)
}

/// TLS settings for connections to members; `None` if no flag asks for TLS.
fn upstream_tls(values: &Flags) -> Result<Option<Settings>, String> {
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
fn listen_tls(values: &Flags) -> Result<Settings, String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn options_of(flags: &[&str]) -> Result<Options, String> {
        let args: Vec<String> =
            ["start"].iter().chain(flags).map(|text| (*text).to_owned()).collect();
        options(&COMMAND.read(&args).unwrap(), &args)
    }

    #[test]
    fn grpc_proxy_defaults_are_those_of_etcd() {
        let options = options_of(&[]).unwrap();
        assert_eq!(options.listen_address, "127.0.0.1:23790");
        assert_eq!(options.advertised, "127.0.0.1:23790");
        assert_eq!(options.endpoints, ["127.0.0.1:2379"]);
        assert_eq!(options.send_bytes_max, 1_572_864);
        assert_eq!(options.recv_bytes_max, 2_147_483_647);
        assert_eq!(options.keepalive_interval, Some(Duration::from_secs(7200)));
        assert_eq!(options.dial_keepalive_time, None);
        assert_eq!(options.max_concurrent_streams, u32::MAX);
        assert!(options.registration.is_none() && !options.listen_tls.has_pair());
        assert!(options.upstream_tls.is_none() && options.sync_interval.is_none());
    }

    #[test]
    fn grpc_proxy_keepalive_timeouts_of_zero_are_the_default() {
        let options =
            options_of(&["--grpc-keepalive-timeout=0", "--dial-keepalive-timeout=0"]).unwrap();
        let default = Duration::from_secs(20);
        assert_eq!((options.keepalive_timeout, options.dial_keepalive_timeout), (default, default));
    }

    #[test]
    fn grpc_proxy_refuses_invalid_flags_with_the_errors_of_etcd() {
        for (flags, text) in [
            (&["--resolver-prefix=p"][..], "invalid resolver-ttl 0"),
            (&["--resolver-ttl=5"], "invalid resolver-prefix \"\""),
            (
                &["--resolver-prefix=p", "--resolver-ttl=5", "--advertise-client-url="],
                "invalid advertise-client-url \"\"",
            ),
            (
                &["--auto-tls", "--self-signed-cert-validity=0"],
                "selfSignedCertValidity is invalid,it should be greater than 0",
            ),
            (
                &["--tls-min-version=TLS1.1"],
                "tls-min-version is invalid: unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
            ),
            (
                &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
                "min version (TLS1.3) is greater than max version (TLS1.2)",
            ),
            (
                &[
                    "--tls-min-version=TLS1.3",
                    "--listen-cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA",
                ],
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
        ] {
            assert_eq!(options_of(flags).unwrap_err(), text, "{flags:?}");
        }
    }
}
