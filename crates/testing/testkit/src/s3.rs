//! A real S3 server for tests: SeaweedFS on loopback, with static credentials and one bucket.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result};
use serde_json::json;
use tempfile::TempDir;
use testenv::Process;

/// The bucket that the server has.
pub const BUCKET: &str = "backups";
/// Access key of the user with all permissions.
pub const ACCESS_KEY: &str = "TESTWRITERKEY";
/// Secret key of that user.
pub const SECRET_KEY: &str = "test-writer-secret";

const READER: (&str, &str) = ("TESTREADERKEY", "test-reader-secret");

/// SeaweedFS is not under test, so a failed start is repeated.
const ATTEMPTS_MAX: usize = 3;

/// A starting server accepts connections on which it never responds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Each service has a port for HTTP and one for gRPC.
const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];

/// A running server. Dropping it kills the process and deletes the data.
#[derive(Debug)]
pub struct S3Server {
    process: Process,
    port: u16,
    _dir: TempDir,
}

impl S3Server {
    /// Starts a server, which takes several seconds. Skips the test and returns `None` unless `weed` is in `RETCD_WEED` or `PATH`.
    ///
    /// # Panics
    /// The server does not start.
    #[must_use]
    pub fn start() -> Option<Self> {
        let Some(binary) = find_binary() else {
            testenv::skip("weed", "SeaweedFS is missing: put `weed` into PATH or RETCD_WEED");
            return None;
        };
        let mut started = Self::start_once(&binary);
        for _ in 1..ATTEMPTS_MAX {
            started = started.or_else(|_| Self::start_once(&binary));
        }
        Some(started.unwrap_or_else(|error| panic!("start SeaweedFS: {error:#}")))
    }

    /// Returns the server's URL.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Returns the URL of an archive in the bucket.
    #[must_use]
    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// Returns the variables for the user with all permissions, including the endpoint.
    #[must_use]
    pub fn env(&self) -> Vec<(&'static str, String)> {
        self.variables((ACCESS_KEY, SECRET_KEY))
    }

    /// Returns the variables for a user who can only list and read.
    #[must_use]
    pub fn read_only_env(&self) -> Vec<(&'static str, String)> {
        self.variables(READER)
    }

    fn variables(&self, (key, secret): (&str, &str)) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ACCESS_KEY_ID", key.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", secret.to_owned()),
            // Empty values hide those of the developer's shell.
            ("AWS_SESSION_TOKEN", String::new()),
            ("AWS_ENDPOINT_URL_S3", self.endpoint()),
            ("AWS_ENDPOINT_URL", self.endpoint()),
            ("AWS_REGION", "us-east-1".to_owned()),
        ]
    }

    fn start_once(binary: &Path) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let user = |name, (key, secret): (&str, &str), actions: &[&str]| {
            let credentials = json!([{"accessKey": key, "secretKey": secret}]);
            json!({"name": name, "credentials": credentials, "actions": actions})
        };
        let writer = user("writer", (ACCESS_KEY, SECRET_KEY), &["Admin", "Read", "List", "Write"]);
        let users = json!({"identities": [writer, user("reader", READER, &["Read", "List"])]});
        fs::write(dir.path().join("users.json"), users.to_string())?;

        let mut command = Command::new(binary);
        command.current_dir(dir.path()).env_clear().env("HOME", dir.path());
        command.args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-master.telemetry=false", "-master.peers=none"]);
        command.args(["-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0"]);
        command.args(["-s3", "-s3.config=users.json", "-s3.port.iceberg=0"]);
        command.args(["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
        let mut ports = [0; SERVICES.len()];
        for (service, http_port) in SERVICES.iter().zip(&mut ports) {
            for flag in ["port.grpc", "port"] {
                *http_port = testenv::reserve_address()?.port();
                command.arg(format!("-{service}.{flag}={http_port}"));
            }
        }
        let process = Process::spawn(command, "weed".to_owned(), &dir.path().join("log"))?;
        let [_, _, filer_port, port] = ports;
        let server = Self { process, port, _dir: dir };
        // The filer needs no signature. The first file creates the bucket, and proves that a volume is writable.
        let first = format!("/buckets/{BUCKET}/first/file");
        server.wait_for(filer_port, "PUT", &first, &"x".repeat(4096))?;
        server.wait_for(port, "GET", "/status", "")?;
        Ok(server)
    }

    /// Repeats a request until it succeeds.
    fn wait_for(&self, port: u16, method: &str, path: &str, body: &str) -> Result<()> {
        let len = body.len();
        let head = format!("{method} {path} HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Length: {len}");
        let mut response = Ok(String::new());
        let waited = self.process.wait_until(&format!("{method} {path} succeeds"), || {
            response = exchange(port, &format!("{head}\r\n\r\n{body}"));
            response.as_ref().is_ok_and(|response| response.starts_with("HTTP/1.0 2"))
        });
        waited.with_context(|| format!("the last response is {response:?}"))
    }
}

/// Returns the status line of the response.
fn exchange(port: u16, request: &str) -> Result<String> {
    let mut stream = testenv::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    BufReader::new(stream).read_line(&mut response).context("read the response")?;
    Ok(response)
}

fn find_binary() -> Option<PathBuf> {
    let in_path = || {
        let path = env::var_os("PATH")?;
        env::split_paths(&path).map(|dir| dir.join("weed")).find(|binary| binary.is_file())
    };
    std::path::absolute(env::var_os("RETCD_WEED").map(PathBuf::from).or_else(in_path)?).ok()
}
