//! Starts a member with settings that are given in a chosen way, and sends requests to it.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use testenv::{Process, TIMEOUT};
use tls::{Connector, Settings, Stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The loopback address of the members. Outgoing connections and other tests do not take ports from it.
pub(crate) const HOST: &str = "127.0.24.1";
const ETCD: &str = env!("CARGO_BIN_EXE_etcd");

/// How a member gets its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    Flags,
    Variables,
    File,
    /// A file with the names of the fields of etcd's Go structs.
    GoFields,
    /// `ETCD_CFG_` variables for the entrypoint of the container image.
    Entrypoint,
}

/// A value, with its flag and its key in the configuration file.
pub(crate) struct Setting {
    pub(crate) flag: String,
    pub(crate) key: String,
    pub(crate) value: Value,
}

impl Setting {
    /// Creates a setting whose key is the name of its flag.
    pub(crate) fn new(flag: &str, value: impl Into<Value>) -> Self {
        Self { flag: flag.to_owned(), key: flag.to_owned(), value: value.into() }
    }

    /// Returns the value as on the command line. Lists have a single item here.
    fn text(&self) -> String {
        let value = self.value.get(0).unwrap_or(&self.value);
        value.as_str().map_or_else(|| value.to_string(), str::to_owned)
    }
}

/// The listeners of a member. All but `plain` use TLS.
pub(crate) struct Ports {
    pub(crate) grpc: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) plain: SocketAddr,
    pub(crate) metrics: SocketAddr,
    pub(crate) peer: SocketAddr,
}

impl Ports {
    pub(crate) fn new() -> Self {
        let free = || testenv::reserve_address_on(HOST.parse().unwrap()).unwrap();
        Self { grpc: free(), http: free(), plain: free(), metrics: free(), peer: free() }
    }

    /// Returns the settings of a member with these listeners.
    pub(crate) fn settings(&self, name: &str, cluster: &str) -> Vec<Setting> {
        let Self { grpc, http, plain, metrics, peer } = self;
        vec![
            Setting::new("name", name),
            Setting::new("initial-cluster", cluster),
            Setting::new("listen-client-urls", format!("https://{grpc}")),
            Setting::new("advertise-client-urls", format!("https://{grpc}")),
            Setting::new("listen-client-http-urls", format!("https://{http},http://{plain}")),
            Setting::new("listen-metrics-urls", format!("https://{metrics}")),
            Setting::new("listen-peer-urls", format!("https://{peer}")),
            Setting::new("initial-advertise-peer-urls", format!("https://{peer}")),
            Setting::new("strict-reconfig-check", false),
            Setting::new("unsafe-no-fsync", true),
        ]
    }
}

/// A running member; dropping it kills it.
pub(crate) struct Member {
    pub(crate) process: Process,
    dir: TempDir,
}

impl Member {
    /// `system_cas` take the place of the system's trust store.
    pub(crate) fn start(
        root: &Path,
        way: Way,
        settings: &[Setting],
        system_cas: [&PathBuf; 2],
    ) -> Self {
        let dir = tempfile::tempdir_in(root).unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("cas"), system_cas.map(|ca| fs::read(ca).unwrap()).concat()).unwrap();
        let mut command =
            Command::new(if way == Way::Entrypoint { entrypoint() } else { PathBuf::from(ETCD) });
        command.env_clear().env("SSL_CERT_FILE", path("cas"));
        if way == Way::Entrypoint {
            command.arg(ETCD);
        }
        let mut file = json!({});
        let data_dir = Setting::new("data-dir", json!(path("data")));
        for setting in settings.iter().chain([&data_dir]) {
            let variable = setting.flag.to_uppercase().replace('-', "_");
            match way {
                Way::Flags => {
                    command.arg(format!("--{}={}", setting.flag, setting.text()));
                }
                Way::Variables => {
                    command.env(format!("ETCD_{variable}"), setting.text());
                }
                Way::Entrypoint => {
                    command.env(format!("ETCD_CFG_{variable}"), setting.text());
                }
                Way::File | Way::GoFields => {
                    let place = setting.key.split('.').fold(&mut file, |node, key| &mut node[key]);
                    *place = setting.value.clone();
                }
            }
        }
        if matches!(way, Way::File | Way::GoFields) {
            fs::write(path("config"), file.to_string()).unwrap();
            command.arg("--config-file").arg(path("config"));
        }
        let name = format!("the member with settings by {way:?}");
        Self { process: Process::spawn(command, name, &path("log")).unwrap(), dir }
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("log")).unwrap()).into_owned()
    }

    pub(crate) async fn wait_until_healthy(&self, ports: &Ports) {
        let request = get("/health");
        let is_healthy = async || {
            self.process.check_running().unwrap();
            let response = exchange(ports.plain, None, &request).await;
            response.is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
        };
        eventually("the member is healthy", is_healthy).await;
    }
}

/// Returns the entrypoint's binary, which belongs to another package.
fn entrypoint() -> PathBuf {
    testkit::programs::ours().unwrap().etcd.with_file_name("entrypoint")
}

/// Waits for a condition.
pub(crate) async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("not in time: {what}"));
}

pub(crate) fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")
}

/// Each line of `headers` ends in CR LF.
pub(crate) fn post(path: &str, headers: &str, body: &Value) -> String {
    let body = body.to_string();
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    )
}

/// Sends a request, and returns the head of an HTTP/1.1 response or the first byte of an HTTP/2 response.
pub(crate) async fn exchange(
    address: SocketAddr,
    tls: Option<&Settings>,
    request: &str,
) -> io::Result<String> {
    let response = async {
        let is_http2 = request.starts_with("PRI");
        let socket = TcpStream::connect(address).await?;
        let mut stream = match tls {
            Some(settings) => {
                let protocol = if is_http2 { "h2" } else { "http/1.1" };
                Connector::new(settings, &[protocol]).unwrap().connect(socket, HOST).await?
            }
            None => Stream::Plain(socket.into()),
        };
        stream.write_all(request.as_bytes()).await?;
        let mut head = String::from(char::from(stream.read_u8().await?));
        while !is_http2 && !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await?.into());
        }
        Ok(head)
    };
    tokio::time::timeout(TIMEOUT, response).await.expect("the member responds or disconnects")
}
