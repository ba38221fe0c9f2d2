//! Machines with fixed addresses, on which members are started, killed and started again.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use testenv::CommandExt as _;
use testkit::member::{Member, Options};
use testkit::programs::{self, Programs};

/// The loopback address of the members. Outgoing connections and other tests do not take ports from it.
const HOST: &str = "127.0.27.1";

/// The machines of one cluster. Their members are named `m0` and so on.
pub(super) struct Site {
    machines: Vec<Machine>,
    /// The first machines are in `--initial-cluster`.
    listed: usize,
    scheme: &'static str,
    /// Flags of all members.
    flags: Vec<String>,
    /// Flags of all `etcdctl` commands.
    pub(super) ctl_flags: Vec<String>,
    ours: Programs,
    dir: TempDir,
}

struct Machine {
    client: SocketAddr,
    peer: SocketAddr,
    metrics: SocketAddr,
    member: Option<Member>,
}

impl Site {
    pub(super) fn new(listed: usize, flags: &[&str]) -> Self {
        let mut site = Self {
            machines: Vec::new(),
            listed,
            scheme: "http",
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            ctl_flags: Vec::new(),
            ours: programs::ours().unwrap(),
            dir: tempfile::tempdir().unwrap(),
        };
        for _ in 0..listed {
            site.add_machine();
        }
        site
    }

    /// Starts all members, and waits until they are voters.
    pub(super) fn running(listed: usize, flags: &[&str]) -> Self {
        let mut site = Self::new(listed, flags);
        (0..listed).for_each(|member| site.start(member, &[]));
        site.wait_for_voters(0, listed);
        site
    }

    /// Adds a machine, and returns its number.
    pub(super) fn add_machine(&mut self) -> usize {
        let free = || testenv::reserve_address_on(HOST.parse().unwrap()).unwrap();
        self.machines.push(Machine { client: free(), peer: free(), metrics: free(), member: None });
        self.machines.len() - 1
    }

    /// Makes clients and peers use TLS, with a certificate that both sides require.
    pub(super) fn use_tls(&mut self) {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        let leaf = format!(
            "-subj /CN=member -keyout key -out cert -CA ca -CAkey ca-key -addext basicConstraints=CA:FALSE \
             -addext subjectAltName=IP:{HOST},IP:127.0.0.1"
        );
        for arguments in ["-subj /CN=ca -keyout ca-key -out ca", &leaf] {
            let mut openssl = Command::new("openssl");
            run(openssl.current_dir(self.dir.path()), &format!("{request} {arguments}")).unwrap();
        }
        self.scheme = "https";
        for (flag, ctl_flag, file) in [
            ("cert-file", "cert", "cert"),
            ("key-file", "key", "key"),
            ("trusted-ca-file", "cacert", "ca"),
        ] {
            let path = self.path(file).display().to_string();
            self.flags.extend([format!("--{flag}={path}"), format!("--peer-{flag}={path}")]);
            self.ctl_flags.push(format!("--{ctl_flag}={path}"));
        }
        self.flags.push("--client-cert-auth".to_owned());
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn data(&self, member: usize) -> PathBuf {
        self.path(&format!("m{member}"))
    }

    pub(super) fn peer_url(&self, member: usize) -> String {
        format!("{}://{}", self.scheme, self.machines[member].peer)
    }

    fn client_url(&self, member: usize) -> String {
        format!("{}://{}", self.scheme, self.machines[member].client)
    }

    pub(super) fn start(&mut self, member: usize, flags: &[&str]) {
        self.start_program(member, &self.ours.etcd.clone(), flags, &[]);
    }

    /// Starts a process with a new log, and does not wait for it. Later flags replace earlier ones.
    pub(super) fn start_program(
        &mut self,
        member: usize,
        program: &Path,
        flags: &[&str],
        variables: &[(&str, &str)],
    ) {
        let (client, peer) = (self.client_url(member), self.peer_url(member));
        let listed = (0..self.listed).map(|member| format!("m{member}={}", self.peer_url(member)));
        let mut options = Options::new(program, &self.data(member));
        options.name = format!("m{member}");
        options.flags = vec![
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--listen-metrics-urls=http://{}", self.machines[member].metrics),
            format!("--initial-cluster={}", listed.collect::<Vec<_>>().join(",")),
            "--heartbeat-interval=50".to_owned(),
            "--election-timeout=500".to_owned(),
        ];
        options.flags.extend(self.flags.clone());
        let path = [("PATH", self.ours.etcd.parent().unwrap().to_str().unwrap())];
        let variables = path.iter().chain(variables);
        options.environment = variables.map(|&(name, value)| (name.into(), value.into())).collect();
        // The reader of the previous process keeps the old file.
        let _ = fs::remove_file(options.log_path());
        self.machines[member].member = Some(Member::spawn(&options.with(flags)).unwrap());
    }

    pub(super) fn stop(&mut self, member: usize) {
        self.machines[member].member.take().unwrap().stop().unwrap();
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.machines[member].member = None;
    }

    pub(super) fn lose_data(&mut self, member: usize) {
        self.kill(member);
        fs::remove_dir_all(self.data(member)).unwrap();
    }

    /// Returns the log of the machine's latest process.
    pub(super) fn log(&self, member: usize) -> String {
        fs::read_to_string(self.data(member).with_extension("log")).unwrap_or_default()
    }

    pub(super) fn wait_for_log(&self, member: usize, text: &str) {
        eventually(&format!("m{member} logs {text:?}"), || self.log(member).contains(text));
    }

    /// Returns the response of the metrics listener.
    pub(super) fn probe(&self, member: usize, path: &str) -> String {
        let mut socket = testenv::connect(self.machines[member].metrics).unwrap();
        write!(socket, "GET {path} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        response
    }

    /// Runs `etcdctl` against a member. Returns its output, or its error.
    pub(super) fn ctl(&self, member: usize, arguments: &str) -> Result<String, String> {
        let mut etcdctl = Command::new(&self.ours.etcdctl);
        etcdctl.args(&self.ctl_flags).args(["--endpoints", &self.client_url(member)]);
        run(&mut etcdctl, arguments)
    }

    pub(super) fn utl(&self, arguments: &str) {
        run(&mut Command::new(self.ours.etcdutl.as_ref().unwrap()), arguments).unwrap();
    }

    /// Waits until this member lists `count` members, all started voters. Returns their ids, in the order of their names.
    pub(super) fn wait_for_voters(&self, member: usize, count: usize) -> Vec<String> {
        let mut ids = Vec::new();
        eventually(&format!("m{member} lists {count} voters"), || {
            std::thread::sleep(Duration::from_millis(100));
            let list = self.ctl(member, "member list").unwrap_or_default();
            let mut rows: Vec<Vec<&str>> =
                list.lines().map(|row| row.split(", ").collect()).collect();
            rows.sort_by_key(|row| row[2]);
            ids = rows.iter().map(|row| row[0].to_owned()).collect();
            rows.len() == count && rows.iter().all(|row| row[1] == "started" && row[5] == "false")
        });
        ids
    }

    /// Waits until this member serves a linearizable read of the key `k`, and checks the value.
    pub(super) fn wait_for_value(&self, member: usize, value: &str) {
        eventually(&format!("m{member} serves reads"), || {
            let found = self.ctl(member, "get k --print-value-only");
            found.inspect(|found| assert_eq!(found.trim(), value)).is_ok()
        });
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for (number, machine) in self.machines.iter_mut().enumerate() {
            let Some(member) = machine.member.take() else { continue };
            eprintln!("m{number}:\n{}", member.log_tail());
            // Unlike a kill, this also ends the children of an entrypoint.
            let _ = member.stop();
        }
    }
}

/// Waits for a condition.
pub(super) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(60), "not in time: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn run(command: &mut Command, arguments: &str) -> Result<String, String> {
    let output = command.args(arguments.split(' ')).timed_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
