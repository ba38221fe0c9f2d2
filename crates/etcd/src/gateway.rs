//! `etcd gateway start`: flags, messages and exit codes of the TCP gateway.

use std::process::ExitCode;

use cmdline::{Flags, Kind, flag};
use proxy::gateway::{Gateway, Options, StartError, Target};
use server::systemd;

use crate::discovery::clients::{self, Endpoint, Search};
use crate::log::{self, print_stderr};
use crate::proxy_command::{Command, FAILED, print_stdout};

const COMMAND: Command = Command {
    name: "gateway",
    subject: "gateway",
    flags: &[
        flag("discovery-srv", Kind::Text, "", "domain to query for SRV records of the endpoints"),
        flag("discovery-srv-name", Kind::Text, "", "suffix of the SRV service name"),
        flag("endpoints", Kind::List, "127.0.0.1:2379", "comma-separated endpoints of the cluster"),
        flag(
            "insecure-discovery",
            Kind::Bool,
            "",
            "accept SRV endpoints that do not use TLS or do not respond",
        ),
        flag("listen-addr", Kind::Text, "127.0.0.1:23790", "listen address"),
        flag("retry-delay", Kind::Duration, "1m0s", "delay before a failed endpoint is retried"),
        flag("trusted-ca-file", Kind::Text, "", "no effect: the clients verify certificates"),
    ],
};

/// Runs the command; `args` are the whole command line.
pub fn run(args: &[String]) -> ExitCode {
    let values = match COMMAND.read(args.get(2..).unwrap_or_default()) {
        Ok(values) => values,
        Err(stop) => return stop.carry_out(),
    };
    log::install_default(log::Level::Info);
    log::build();
    tracing::info!(args = ?args, "Running: ");
    let runtime = match crate::runtime("proxy") {
        Ok(runtime) => runtime,
        Err(error) => {
            print_stderr(&format!("{error}\n"));
            return ExitCode::from(FAILED);
        }
    };
    runtime.block_on(serve(&values))
}

/// Finds endpoints by DNS if `--discovery-srv` is given, for this command and for `etcd grpc-proxy start`. If the result is
/// empty, the caller uses `--endpoints`.
///
/// # Errors
/// DNS does not answer; the text says why.
pub(crate) async fn discover(values: &Flags) -> Result<Vec<Endpoint>, String> {
    let search = Search {
        domain: values.text("discovery-srv"),
        service: values.text("discovery-srv-name"),
        takes_insecure: values.bool("insecure-discovery"),
    };
    if search.domain.is_empty() { Ok(Vec::new()) } else { clients::find(&search).await }
}

/// Runs the gateway. Returns only after an error.
async fn serve(values: &Flags) -> ExitCode {
    let found = match discover(values).await {
        Ok(found) => found,
        Err(error) => {
            print_stderr(&format!("{error}\n"));
            return ExitCode::from(FAILED);
        }
    };
    let started = async {
        let mut targets: Vec<Target> = found.into_iter().map(|endpoint| endpoint.target).collect();
        if targets.is_empty() {
            let endpoints = values.list("endpoints");
            targets = endpoints.iter().map(|text| Target::parse(text)).collect::<Result<_, _>>()?;
        }
        let options = Options {
            listen_address: values.text("listen-addr"),
            targets,
            retry_delay: values.duration("retry-delay"),
        };
        Gateway::bind(options).await
    };
    match started.await {
        Ok(gateway) => {
            systemd::ready();
            match gateway.run().await {}
        }
        // As in etcd: the error of the listener goes to stderr, all others to stdout.
        Err(error @ StartError::Listen { .. }) => print_stderr(&format!("{error}\n")),
        Err(error) => print_stdout(&format!("{error}\n")),
    }
    ExitCode::from(FAILED)
}
