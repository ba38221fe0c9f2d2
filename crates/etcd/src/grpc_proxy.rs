//! `etcd grpc-proxy start`: flags, messages and exit codes of the gRPC proxy.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use cmdline::Flags;
use config_reader::proxy::{FLAGS, listen_tls, upstream_tls};
use proxy::grpc::{GrpcProxy, Options, Registration};
use server::systemd;

use crate::discovery::clients::Endpoint;
use crate::gateway;
use crate::log::{self, print_stderr};
use crate::proxy_command::{Command, FAILED};

const COMMAND: Command = Command { name: "grpc-proxy", subject: "grpc proxy", flags: FLAGS };

/// Runs the command; `args` are the whole command line.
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
fn serve(values: &Flags, mut options: Options) -> anyhow::Result<!> {
    let runtime = crate::runtime("proxy")?;
    runtime.block_on(async {
        let found = gateway::discover(values).await.map_err(anyhow::Error::msg)?;
        if !found.is_empty() {
            options.endpoints = found.iter().map(Endpoint::url).collect();
        }
        let proxy = GrpcProxy::bind(options).await?;
        // The socket is bound: new connections wait in its queue.
        systemd::ready();
        proxy.run().await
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
