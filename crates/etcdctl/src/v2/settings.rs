//! The global flags of the v2 mode, and the environment variables that replace some of them.

use std::env;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use client::find_endpoints;
use gotext::strconv;
use tls::Connector;

use super::Failure;
use super::syntax::Values;
use crate::password::Prompt;
use crate::terminal;

/// Longest time for a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

/// How to reach a cluster.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) debug: bool,
    /// Limit for the head of each response; zero for none.
    pub(super) timeout: Duration,
    /// Limit of a command.
    pub(super) total_timeout: Duration,
    /// Name and password.
    pub(super) user: Option<(String, String)>,
    /// The name that certificates must have, if not that of the endpoint.
    pub(super) server_name: Option<String>,
    tls: tls::Settings,
    /// Made at the first use, since it reads files.
    connector: Arc<OnceLock<Connector>>,
}

impl Settings {
    /// Reads flags and variables. Returns the endpoints too. May ask for a password.
    pub(super) async fn read(globals: &Values) -> Result<(Self, Vec<String>), Failure> {
        let domain = text(globals, &["discovery-srv"]);
        let takes_insecure =
            globals.bool("insecure-discovery") || !variable("insecure-discovery").is_empty();
        let mut endpoints = Vec::new();
        if !domain.is_empty() {
            let found = find_endpoints(&domain, &variable("discovery-srv-name")).await;
            for endpoint in found.map_err(Failure::plain)? {
                let url = endpoint.url();
                if takes_insecure || endpoint.is_secure {
                    endpoints.push(url);
                } else {
                    let url = strconv::quote(url.as_bytes());
                    terminal::error_line(&format!("ignoring discovered insecure endpoint {url}"));
                }
            }
        }
        if endpoints.is_empty() {
            let given = text(globals, &["endpoints", "endpoint", "peers"]);
            let given = if given.is_empty() { DEFAULT_ENDPOINTS } else { &given };
            endpoints = given.split(',').map(str::to_owned).collect();
        }
        let settings = Self {
            debug: globals.bool("debug"),
            timeout: duration(globals, "timeout", 2),
            total_timeout: duration(globals, "total-timeout", 5),
            user: None,
            server_name: Some(domain).filter(|domain| !takes_insecure && !domain.is_empty()),
            tls: tls(globals)?,
            connector: Arc::default(),
        };
        if settings.tls.pair.is_some() || settings.tls.trusted_ca.is_some() {
            settings.connector().map_err(Failure::plain)?;
        }
        let user = text(globals, &["username"]);
        let user = crate::password::login(user, String::new(), "Password: ", Prompt::Output)
            .map_err(Failure::plain)?;
        Ok((Self { user, ..settings }, endpoints))
    }

    /// The settings for `/health`, which needs no user: only the limit of the whole command counts, and nothing is traced.
    pub(super) fn for_health(&self) -> Self {
        Self { debug: false, user: None, timeout: Duration::ZERO, ..self.clone() }
    }

    /// Makes TLS connections.
    pub(super) fn connector(&self) -> Result<&Connector, String> {
        if let Some(connector) = self.connector.get() {
            return Ok(connector);
        }
        let connector = Connector::new(&self.tls, &[]).map_err(|error| error.to_string())?;
        Ok(self.connector.get_or_init(|| connector))
    }

    pub(super) fn dial_timeout(&self) -> Duration {
        match self.total_timeout.is_zero() {
            true => DIAL_TIMEOUT,
            false => DIAL_TIMEOUT.min(self.total_timeout),
        }
    }
}

fn tls(globals: &Values) -> Result<tls::Settings, Failure> {
    let (certificate, key) = (text(globals, &["cert-file"]), text(globals, &["key-file"]));
    let pair = tls::Pair::of(&certificate, &key).map_err(Failure::plain)?;
    let authority = text(globals, &["ca-file"]);
    let trusted_ca = Some(authority).filter(|path| !path.is_empty()).map(Into::into);
    Ok(tls::Settings { pair, trusted_ca, ..tls::Settings::default() })
}

/// The first value that is not empty: that of a flag, or of its variable.
fn text(globals: &Values, flags: &[&str]) -> String {
    let values = flags.iter().flat_map(|flag| [globals.text(flag), variable(flag)]);
    values.into_iter().find(|value| !value.is_empty()).unwrap_or_default()
}

fn variable(flag: &str) -> String {
    let value = env::var_os(cmdline::variable("ETCDCTL_", flag)).unwrap_or_default();
    value.to_string_lossy().into_owned()
}

fn duration(globals: &Values, flag: &str, default_seconds: u64) -> Duration {
    match globals.get(flag) {
        Some(_) => strconv::parse_duration(&globals.text(flag)).unwrap_or_default(),
        None => Duration::from_secs(default_seconds),
    }
}
