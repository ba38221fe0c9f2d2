//! Global flags and their environment variables, and the client that they configure.
//!
//! The flag `--some-name` may also be given as `ETCDCTL_SOME_NAME`. The flag overrides its variable, an unknown `ETCDCTL_` variable
//! gets a warning, and a value that does not parse is an error. The `endpoint` commands also read `ETCDCTL_CLUSTER`.
//!
//! `--command-timeout` limits a command as a whole, however many calls it makes. `defrag` has that time for each member, and
//! `doctor`, `top`, `config`, `revert`, `member replace` and `member shrink` for each call.
//! Commands that wait or follow (`watch`, `lock`, `elect`, `lease keep-alive`) have no limit.
//!
//! With `--discovery-srv`, the endpoints are those of the domain's SRV records. An attacker who can forge DNS answers controls them,
//! so with `--insecure-discovery=false` only endpoints with TLS count, and their certificates must be for the domain.
//!
//! Upstream: pkg/flags/flag.go (3.5) and etcdctl/ctlv3/command/global.go (3.7).

mod destination;
mod printed;

use std::collections::BTreeSet;
use std::sync::{Arc, Once};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use client::{Client, DiscoveredEndpoint, Endpoint, FailedAttempt, Options, Scheme};
use cmdline::{Flag, Flags, Kind};
use gotext::strconv;
use tokio::time::Instant;

use crate::command_line::Invocation;
use crate::hint::Connections;
use crate::log::{self, Line};
use crate::output::{Format, Style};
use crate::password::Prompt;
use crate::spec::GLOBAL;
use crate::terminal;
use crate::{Exit, Failure};

const PREFIX: &str = "ETCDCTL_";

/// The variables for etcdctl that `etcdutl pki` and the playbook put on a member's machine.
const MEMBER_ENVIRONMENT: &str = "/etc/etcd/pki/etcdctl.env";

/// The `caller` in log lines about failed attempts of a call: the file that retries.
const RETRY_CALLER: &str = "client/retry.rs";

/// Time after `--dial-timeout` by which a failed attempt to connect has recorded its error.
const DIAL_MARGIN: Duration = Duration::from_secs(1);

/// The key that `watch` uses if there is none in its arguments.
pub(crate) const WATCH_KEY: &str = "ETCDCTL_WATCH_KEY";
/// The range end that goes with [`WATCH_KEY`].
pub(crate) const WATCH_RANGE_END: &str = "ETCDCTL_WATCH_RANGE_END";

/// The settings of all commands that talk to a server.
#[derive(Clone, Debug)]
pub struct Globals {
    /// How to print.
    pub style: Style,
    /// Where to connect.
    pub endpoints: Vec<String>,
    /// Whether the user has named none, and so means the member on this machine.
    pub(crate) has_default_endpoint: bool,
    /// Limit of a short command.
    pub command_timeout: Duration,
    /// Whether that limit was given, and is not the default.
    pub has_command_timeout: bool,
    /// When a short command ends.
    deadline: Instant,
    /// Limit for a connection to be established.
    pub(crate) dial_timeout: Duration,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
    tls: tls::Settings,
    /// Whether only `https` endpoints use TLS.
    tls_needs_scheme: bool,
    /// The name that certificates must have, if not that of the endpoint.
    server_name: Option<String>,
    user: Option<(String, String)>,
    /// Sent instead of authenticating.
    token: Option<String>,
    /// Maximum sizes of requests and responses; `None` for those of the client.
    request_bytes_max: Option<usize>,
    response_bytes_max: Option<usize>,
    /// These settings, for printed commands.
    pub(crate) connection: diagnosis::Connection,
    /// The states of the connections of all clients.
    pub(crate) connections: Arc<Connections>,
    /// Whether to show connections.
    debug: bool,
}

impl Globals {
    /// Gives the next step of a command the whole timeout.
    pub(crate) fn restart_deadline(&mut self) {
        self.deadline = Instant::now() + self.command_timeout;
    }

    /// Returns advice for a failed command, if it has no settings, and this machine's member has a file with them.
    pub(crate) fn environment_hint(&self) -> Option<String> {
        let has_settings =
            !self.has_default_endpoint || self.tls.has_pair() || self.tls.trusted_ca.is_some();
        (!has_settings && std::path::Path::new(MEMBER_ENVIRONMENT).exists()).then(|| {
            format!("this member needs certificates. As root, first run: . {MEMBER_ENVIRONMENT}")
        })
    }

    /// Returns the name of the user, from `--user` or from the certificate.
    pub(crate) fn user_name(&self) -> Option<String> {
        match &self.user {
            Some((name, _)) => Some(name.clone()),
            None if self.token.is_some() => None,
            None => tls::common_name(&self.tls.pair.as_ref()?.certificate).ok()?,
        }
    }

    /// Reads only the output format, for a command that does not connect, and so needs no certificate or password.
    pub(crate) fn read_format(invocation: &Invocation<'_>) -> Result<Format, Failure> {
        let environment = Environment::of_process();
        environment.verify(invocation)?;
        let values = Values { flags: &invocation.flags, environment: &environment };
        Format::parse(&values.text("write-out"))
    }

    /// Reads flags and environment. Problems with the latter are printed on standard error.
    pub(crate) fn read(invocation: &Invocation<'_>, prompt: Prompt) -> Result<Self, Failure> {
        let flags = &invocation.flags;
        let environment = Environment::of_process();
        environment.verify(invocation)?;
        let values = Values { flags, environment: &environment };
        let debug = values.bool("debug");
        if debug {
            values.dump();
        }
        // A flag overrides a variable, also one that names the cluster in another way.
        let is_overridden = flags.is_given("endpoints") && !flags.is_given("discovery-srv");
        let domain = if is_overridden { String::new() } else { values.text("discovery-srv") };
        let takes_insecure = values.bool("insecure-discovery");
        let mut endpoints = if domain.is_empty() {
            Vec::new()
        } else {
            let found = look_up(&domain, &values.text("discovery-srv-name"))?;
            usable(&found, takes_insecure)
        };
        if endpoints.is_empty() {
            endpoints = values.endpoints();
        }
        let (tls, tls_needs_scheme) = tls(&values, &endpoints)?;
        let token = Some(values.text("auth-jwt-token")).filter(|token| !token.is_empty());
        let user = if token.is_some() { None } else { user(&values, &endpoints, prompt)? };
        let (request_bytes_max, response_bytes_max) = size_limits(&values)?;
        let format = Format::parse(&values.text("write-out"))?;
        let command_timeout = values.duration("command-timeout");
        Ok(Self {
            style: Style { format, hex: values.bool("hex"), value_only: false },
            endpoints: endpoints.into_iter().map(|endpoint| endpoint.text).collect(),
            has_default_endpoint: values.has_default_endpoint(),
            tls,
            tls_needs_scheme,
            server_name: Some(domain).filter(|domain| !takes_insecure && !domain.is_empty()),
            command_timeout,
            has_command_timeout: values.is_given("command-timeout"),
            // After the user has typed a password.
            deadline: Instant::now() + command_timeout,
            dial_timeout: values.duration("dial-timeout"),
            keepalive_time: values.duration("keepalive-time"),
            keepalive_timeout: values.duration("keepalive-timeout"),
            connection: printed::connection(&values, user.as_ref().map(|(name, _)| name.as_str())),
            user,
            token,
            request_bytes_max,
            response_bytes_max,
            connections: Arc::default(),
            debug,
        })
    }

    pub(crate) const fn has_password(&self) -> bool {
        self.user.is_some()
    }

    /// A client whose calls have no time limit. They wait for a connection, so a warning says why there is none.
    pub(crate) async fn client_without_timeout(&self) -> Result<Client, Failure> {
        let client = self.client_of(&self.endpoints, None, "etcd-client").await?;
        let limit = self.dial_timeout.saturating_add(DIAL_MARGIN);
        tokio::spawn(warn_unless_connected(client.clone().with_timeout(Some(limit))));
        Ok(client)
    }

    /// A client for a command that finds the server's limits by trial: it does not log failed calls, and sends requests of any
    /// size unless `--max-request-bytes` is given. Each call has `--command-timeout`.
    pub(crate) async fn quiet_client(&self) -> Result<Client, Failure> {
        let client = self.quiet_client_at(&self.endpoints).await;
        client.map_err(|error| Failure::new(Exit::BadConnection, error))
    }

    /// Like [`Globals::quiet_client`], for other endpoints and for a caller that retries.
    pub(crate) async fn quiet_client_at(&self, endpoints: &[String]) -> client::Result<Client> {
        let request_bytes_max = self.request_bytes_max.unwrap_or(usize::MAX);
        let options = Options { observer: None, request_bytes_max, ..self.options(None, "") };
        Ok(Client::connect(endpoints, options).await?.with_timeout(Some(self.command_timeout)))
    }

    /// A client for the Operations service of one member. It sends the password with each call, because a login needs a quorum. Each call has
    /// `--command-timeout`.
    pub(crate) async fn operator_client_at(&self, endpoint: &str) -> client::Result<Client> {
        let options = Options { observer: None, user: None, ..self.options(None, "") };
        let client =
            Client::connect([endpoint], options).await?.with_timeout(Some(self.command_timeout));
        let Some((name, password)) = &self.user else { return Ok(client) };
        let encoded = BASE64_STANDARD.encode(format!("{name}:{password}"));
        client.with_authorization(&format!("Basic {encoded}"))
    }

    /// A client whose calls end with the command, see the module's documentation.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        self.client_of(&self.endpoints, Some(self.deadline), "etcd-client").await
    }

    /// Like [`Globals::client`], without a warning about an error that the command handles.
    pub(crate) async fn client_expecting(
        &self,
        handled: rpc::errors::Error,
    ) -> Result<Client, Failure> {
        let deadline = Some(self.deadline);
        let mut options = self.options(deadline, "etcd-client");
        options.observer = Some(Arc::new(move |attempt: &FailedAttempt<'_>| {
            if !attempt.error.ends_with(handled.message()) {
                log_attempt("etcd-client", attempt);
            }
        }));
        Ok(self.connect(&self.endpoints, options).await?.with_deadline(deadline))
    }

    /// Like [`Globals::client`], for one endpoint; `logger` names it in the log.
    pub(crate) async fn client_at(
        &self,
        endpoint: &str,
        logger: &'static str,
    ) -> Result<Client, Failure> {
        self.client_of(&[endpoint.to_owned()], Some(self.deadline), logger).await
    }

    async fn client_of(
        &self,
        endpoints: &[String],
        deadline: Option<Instant>,
        logger: &'static str,
    ) -> Result<Client, Failure> {
        Ok(self.connect(endpoints, self.options(deadline, logger)).await?.with_deadline(deadline))
    }

    fn options(&self, deadline: Option<Instant>, logger: &'static str) -> Options {
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let default = Options::default();
        let (debug, connections) = (self.debug, Arc::clone(&self.connections));
        Options {
            tls: Some(self.tls.clone()),
            tls_needs_scheme: self.tls_needs_scheme,
            server_name: self.server_name.clone(),
            user: self.user.clone(),
            token: self.token.clone(),
            request_bytes_max: self.request_bytes_max.unwrap_or(default.request_bytes_max),
            response_bytes_max: self.response_bytes_max.unwrap_or(default.response_bytes_max),
            dial_timeout: left.unwrap_or(self.dial_timeout).min(self.dial_timeout),
            keepalive_time: Some(self.keepalive_time),
            keepalive_timeout: self.keepalive_timeout,
            observer: Some(Arc::new(move |attempt: &FailedAttempt<'_>| {
                log_attempt(logger, attempt)
            })),
            connection_observer: Some(Arc::new(move |address, event| {
                if debug {
                    log::connection(address, event);
                }
                connections.record(address, event);
            })),
            ..default
        }
    }

    /// Connects a client that warns only about calls that fail in the end. With `--debug`, it logs each failed attempt.
    async fn connect(&self, endpoints: &[String], options: Options) -> Result<Client, Failure> {
        let client = if self.debug {
            Client::connect(endpoints, options).await
        } else {
            Client::connect_with_quiet_retries(endpoints, options).await
        };
        client.map_err(|error| Failure::new(Exit::BadConnection, error))
    }
}

/// Warns if the client has no connection within its timeout. A command with many clients warns once.
async fn warn_unless_connected(client: Client) {
    static WARNING: Once = Once::new();
    if let Err(error) = client.connected().await {
        let line = format!("Warning: still trying to connect: {}", error.message());
        WARNING.call_once(|| terminal::error_line(&line));
    }
}

/// Looks up the endpoints in a domain's SRV records.
fn look_up(domain: &str, suffix: &str) -> Result<Vec<DiscoveredEndpoint>, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::error(format!("start the runtime: {error}")))?;
    runtime.block_on(client::find_endpoints(domain, suffix)).map_err(Failure::error)
}

/// Returns the endpoints that may be used, and names the others on standard error.
fn usable(found: &[DiscoveredEndpoint], takes_insecure: bool) -> Vec<Endpoint> {
    let mut usable = Vec::new();
    for endpoint in found {
        let url = endpoint.url();
        if takes_insecure || endpoint.is_secure {
            usable.push(Endpoint::parse(&url));
        } else {
            terminal::error_line(&format!("ignoring discovered insecure endpoint {url:?}"));
        }
    }
    usable
}

/// The maximum sizes of requests and responses, if they are given. As in etcd, numbers that are not positive count as missing.
fn size_limits(values: &Values<'_>) -> Result<(Option<usize>, Option<usize>), Failure> {
    let limit = |name| usize::try_from(values.int(name)).ok().filter(|bytes| *bytes > 0);
    let (request, response) = (limit("max-request-bytes"), limit("max-recv-bytes"));
    if let (Some(request), Some(response)) = (request, response)
        && request > response
    {
        return Err(Failure::new(
            Exit::BadConnection,
            format!(
                "gRPC message recv limit ({response} bytes) must be greater than send limit ({request} bytes)"
            ),
        ));
    }
    Ok((request, response))
}

/// Whether the command is for all members of the cluster (`--cluster`).
pub(crate) fn is_for_cluster(invocation: &Invocation<'_>) -> bool {
    let flags = &invocation.flags;
    if !is_of(invocation, "endpoint") {
        return flags.bool("cluster");
    }
    Values { flags, environment: &Environment::of_process() }.bool("cluster")
}

/// Whether the command, or its group, has this name.
fn is_of(invocation: &Invocation<'_>, name: &str) -> bool {
    invocation.path.iter().any(|command| command.name == name)
}

fn log_attempt(logger: &str, attempt: &FailedAttempt<'_>) {
    // A person gets the error, and a hint.
    if terminal::errors_are_seen() {
        return;
    }
    // Go prints the client's memory address here. A fixed one is as useful.
    let target = format!("etcd-endpoints://0x0/{}", attempt.target);
    let peer = match &attempt.connection {
        Some((peer, local)) => {
            let security = if attempt.is_secure { "tls" } else { "insecure" };
            format!("Peer{{Addr: '{peer}', LocalAddr: '{local}', AuthInfo: '{security}'}}")
        }
        None => "Peer{Addr: <nil>, LocalAddr: <nil>, AuthInfo: <nil>}".to_owned(),
    };
    Line::new("warn", Some(logger), RETRY_CALLER, "retrying of unary invoker failed")
        .text("target", &target)
        .text("peer", &peer)
        .number("attempt", attempt.attempt)
        .text("error", &attempt.error)
        .print();
}

/// The `ETCDCTL_` variables of the process, in their original order.
struct Environment {
    variables: Vec<(String, String)>,
}

impl Environment {
    fn of_process() -> Self {
        let text = |os: std::ffi::OsString| os.to_string_lossy().into_owned();
        let variables = std::env::vars_os()
            .map(|(name, value)| (text(name), text(value)))
            // `ETCDCTL_API` was checked before.
            .filter(|(name, _)| name.starts_with(PREFIX) && name != "ETCDCTL_API")
            .collect();
        Self { variables }
    }

    /// The value of a flag's variable. An empty one counts as missing. Quotes around it are removed, since programs that read
    /// environment files may keep them. Only a password may have quotes of its own.
    fn get(&self, flag: &str) -> Option<&str> {
        let name = variable(flag);
        let (_, value) = self.variables.iter().find(|(variable, _)| *variable == name)?;
        let value = if flag == "password" { value } else { unquoted(value) };
        Some(value).filter(|value| !value.is_empty())
    }

    fn verify(&self, invocation: &Invocation<'_>) -> Result<(), Failure> {
        let flags = &invocation.flags;
        let mut known: BTreeSet<String> = GLOBAL.iter().map(|flag| variable(flag.name)).collect();
        if is_of(invocation, "endpoint") {
            known.insert(variable("cluster"));
        }
        if is_of(invocation, "watch") {
            known.extend([WATCH_KEY.to_owned(), WATCH_RANGE_END.to_owned()]);
        }
        for (name, value) in &self.variables {
            if !known.contains(name) || value.is_empty() {
                Line::new("warn", None, "etcdctl/globals.rs", "unrecognized environment variable")
                    .text("environment-variable", &format!("{name}={value}"))
                    .print();
            }
        }
        if is_of(invocation, "endpoint") && !flags.is_given("cluster") {
            self.check_value(&cmdline::flag("cluster", Kind::Bool, "false", ""))?;
        }
        let mut in_effect = GLOBAL.iter().filter(|flag| !flags.is_given(flag.name));
        in_effect.try_for_each(|flag| self.check_value(flag))
    }

    /// Refuses a variable that does not parse. etcd uses the default instead, so `ETCDCTL_INSECURE_TRANSPORT=no` connects without TLS.
    fn check_value(&self, flag: &Flag) -> Result<(), Failure> {
        let Some(text) = self.get(flag.name) else { return Ok(()) };
        let is_valid = match flag.kind {
            Kind::Bool => strconv::parse_bool(text).is_ok(),
            Kind::Int | Kind::Uint | Kind::Uint32 => strconv::parse_int(text, 0).is_ok(),
            Kind::Duration => strconv::parse_duration(text).is_ok(),
            Kind::Text | Kind::Choice(_) | Kind::List => true,
        };
        if is_valid {
            return Ok(());
        }
        let (name, suggestion) = (variable(flag.name), flag.suggestion(text));
        Err(Failure::arguments(format!("invalid value {text:?} in {name}{suggestion}")))
    }
}

fn unquoted(value: &str) -> &str {
    let inner = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

fn variable(flag: &str) -> String {
    cmdline::variable(PREFIX, flag)
}

/// A flag's value from the command line, else from the environment, else the default.
struct Values<'a> {
    flags: &'a Flags,
    environment: &'a Environment,
}

impl Values<'_> {
    fn bool(&self, name: &str) -> bool {
        self.environment_value(name, |text| strconv::parse_bool(text).ok())
            .unwrap_or_else(|| self.flags.bool(name))
    }

    fn int(&self, name: &str) -> i64 {
        self.environment_value(name, |text| strconv::parse_int(text, 0).ok())
            .unwrap_or_else(|| self.flags.int(name))
    }

    fn text(&self, name: &str) -> String {
        self.environment_value(name, |text| Some(text.to_owned()))
            .unwrap_or_else(|| self.flags.text(name))
    }

    fn duration(&self, name: &str) -> Duration {
        self.environment_value(name, |text| strconv::parse_duration(text).ok())
            .unwrap_or_else(|| self.flags.duration(name))
    }

    fn list(&self, name: &str) -> Vec<String> {
        self.environment_value(name, |text| Some(text.split(',').map(str::to_owned).collect()))
            .unwrap_or_else(|| self.flags.list(name))
    }

    /// The endpoints. A list in quotes counts as one value of the flag, so it is split here.
    fn endpoints(&self) -> Vec<Endpoint> {
        let given = self.list("endpoints");
        let endpoints = given.iter().flat_map(|text| text.split(',')).map(Endpoint::parse);
        endpoints.filter(|endpoint| !endpoint.text.is_empty()).collect()
    }

    fn has_default_endpoint(&self) -> bool {
        !self.is_given("endpoints") && !self.is_given("discovery-srv")
    }

    /// Whether the flag or its variable is given.
    fn is_given(&self, name: &str) -> bool {
        self.flags.is_given(name) || self.environment.get(name).is_some()
    }

    fn environment_value<T>(&self, name: &str, read: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        if self.flags.is_given(name) {
            return None;
        }
        read(self.environment.get(name)?)
    }

    /// Prints every global flag as the variable that would set it, for `--debug`. Unlike in etcd, passwords are hidden.
    fn dump(&self) {
        for flag in GLOBAL {
            terminal::error_line(&format!("{}={}", variable(flag.name), self.shown(flag)));
        }
    }

    fn shown(&self, flag: &Flag) -> String {
        match (flag.name, flag.kind) {
            ("password" | "auth-jwt-token", _) if !self.text(flag.name).is_empty() => {
                "***".to_owned()
            }
            ("user", _) => match self.text("user").split_once(':') {
                Some((name, _)) => format!("{name}:***"),
                None => self.text("user"),
            },
            (name, Kind::Bool) => self.bool(name).to_string(),
            (name, Kind::Int | Kind::Uint | Kind::Uint32) => self.int(name).to_string(),
            (name, Kind::Text | Kind::Choice(_)) => self.text(name),
            (name, Kind::Duration) => gotext::format_duration(self.duration(name)),
            ("endpoints", _) => {
                let shown: Vec<String> = self.endpoints().into_iter().map(|e| e.text).collect();
                format!("[{}]", shown.join(" "))
            }
            (name, Kind::List) => format!("[{}]", self.list(name).join(" ")),
        }
    }
}

/// TLS settings from the flags, and whether they are only for `https` endpoints because no flag asks for TLS.
fn tls(values: &Values<'_>, endpoints: &[Endpoint]) -> Result<(tls::Settings, bool), Failure> {
    let path = |name: &str| -> Result<String, Failure> {
        let path = values.text(name);
        if path.is_empty() && values.flags.is_given(name) {
            return Err(Failure::arguments(format!("empty string is passed to --{name} option")));
        }
        check_readable(&path)?;
        Ok(path)
    };
    let (certificate, key, authority) = (path("cert")?, path("key")?, path("cacert")?);
    let is_silent = certificate.is_empty() && key.is_empty() && authority.is_empty();
    let skip_server_check = values.bool("insecure-skip-tls-verify");
    // Commands that ask every endpoint make a client for each, so the first endpoint's scheme must not get lost.
    let first = endpoints.first().map(|endpoint| endpoint.scheme);
    let needs_scheme = is_silent && values.bool("insecure-transport") && first != Some(Scheme::Tls);
    let pair =
        tls::Pair::of(&certificate, &key).map_err(|error| Failure::arguments(error.to_string()))?;
    let trusted_ca = Some(authority).filter(|path| !path.is_empty()).map(Into::into);
    let settings =
        tls::Settings { pair, trusted_ca, skip_server_check, ..tls::Settings::default() };
    Ok((settings, needs_scheme))
}

/// Refuses a file that cannot be read. An empty path stands for no file.
fn check_readable(path: &str) -> Result<(), Failure> {
    // Closing a named pipe would end its writer.
    if std::fs::metadata(path)
        .is_ok_and(|file| std::os::unix::fs::FileTypeExt::is_fifo(&file.file_type()))
    {
        return Ok(());
    }
    match std::fs::File::open(path) {
        Err(error) if !path.is_empty() => {
            let reason = gotext::system_error(&error);
            Err(Failure::arguments(format!("open {path}: {reason}")))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Name and password: from the flags, else from an endpoint. Asks for the password if the flags have only the name.
fn user(
    values: &Values<'_>,
    endpoints: &[Endpoint],
    prompt: Prompt,
) -> Result<Option<(String, String)>, Failure> {
    let (user, password) = (values.text("user"), values.text("password"));
    if user.is_empty() {
        return Ok(endpoints.iter().find_map(|endpoint| endpoint.user.clone()));
    }
    crate::password::login(user, password, "Password: ", prompt).map_err(Failure::error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{command_line, spec};

    /// Returns the endpoints as they are shown, and the user.
    fn read(
        flag: Option<&str>,
        variables: &[(&str, &str)],
    ) -> (Vec<String>, Option<(String, String)>) {
        let root = spec::root();
        let mut arguments = vec!["get".into(), "k".into()];
        arguments.extend(flag.map(|value| format!("--endpoints={value}").into()));
        let invocation = command_line::parse(&root, &arguments).unwrap();
        let variables =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let environment = Environment { variables: variables.collect() };
        let values = Values { flags: &invocation.flags, environment: &environment };
        let endpoints = values.endpoints();
        assert!(
            !values
                .shown(GLOBAL.iter().find(|flag| flag.name == "endpoints").unwrap())
                .contains("secret")
        );
        let user = user(&values, &endpoints, Prompt::Never).unwrap();
        (endpoints.into_iter().map(|endpoint| endpoint.text).collect(), user)
    }

    #[test]
    fn endpoints_are_read_as_people_write_them() {
        let root = Some(("root".to_owned(), "secret".to_owned()));
        for (text, expected, user) in [
            ("a:1, b:2", &["a:1", "b:2"][..], None),
            (" a:1 ,b:2, ", &["a:1", "b:2"], None),
            ("\"http://a:1,http://b:2\"", &["http://a:1", "http://b:2"], None),
            ("'a:1', 'b:2'", &["a:1", "b:2"], None),
            ("http://a:1,http://root:secret@b:2", &["http://a:1", "http://b:2"], root.clone()),
        ] {
            let expected: Vec<String> = expected.iter().map(|text| (*text).to_owned()).collect();
            assert_eq!(read(Some(text), &[]), (expected.clone(), user.clone()), "{text}");
            assert_eq!(read(None, &[("ETCDCTL_ENDPOINTS", text)]), (expected, user), "{text}");
        }
        // The flag decides, and its variable may have the quotes of an environment file.
        let (endpoint, user) = ("http://root:secret@a:1", ("ETCDCTL_USER", "\"u:\"p\"\""));
        assert_eq!(read(Some(endpoint), &[user]).1, Some(("u".to_owned(), "\"p\"".to_owned())));
        let password = ("ETCDCTL_PASSWORD", "'p'");
        let found = read(None, &[("ETCDCTL_USER", "'u'"), password]).1;
        assert_eq!(found, Some(("u".to_owned(), "'p'".to_owned())));
    }

    #[test]
    fn discovery_srv_finds_only_endpoints_with_tls_without_insecure_discovery() {
        let found = [(true, "a"), (false, "b")].map(|(is_secure, host)| DiscoveredEndpoint {
            is_secure,
            host: host.to_owned(),
            port: 1,
            priority: 0,
            weight: 0,
        });
        let urls = |takes_insecure| -> Vec<String> {
            usable(&found, takes_insecure).into_iter().map(|endpoint| endpoint.text).collect()
        };
        assert_eq!(urls(true), ["https://a:1", "http://b:1"]);
        assert_eq!(urls(false), ["https://a:1"]);
    }

    #[test]
    fn size_limits_are_read_from_flags_and_variables() {
        let root = spec::root();
        let read = |request: &str, response: &str| {
            let arguments = ["get", "k", "--max-request-bytes", request].map(Into::into);
            let invocation = command_line::parse(&root, &arguments).unwrap();
            let variable = ("ETCDCTL_MAX_RECV_BYTES".to_owned(), response.to_owned());
            let environment = Environment { variables: vec![variable] };
            size_limits(&Values { flags: &invocation.flags, environment: &environment })
        };
        assert_eq!(read("10", "20"), Ok((Some(10), Some(20))));
        assert_eq!(read("-1", "0"), Ok((None, None)));
        let text = "gRPC message recv limit (9 bytes) must be greater than send limit (10 bytes)";
        assert_eq!(read("10", "9"), Err(Failure::new(Exit::BadConnection, text)));
    }
}
