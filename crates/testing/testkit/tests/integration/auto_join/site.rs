//! Machines with fixed addresses, on which members are started, killed and started again.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use testenv::{CommandExt as _, Process, Reservation};
use testkit::member::{Layout, Member, Options, Scheme};
use testkit::programs::{self, Programs};

/// The loopback address of the members. Outgoing connections and other tests do not take ports from it.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 27, 1);

/// The machines of one cluster. Their members are named `m0` and so on.
pub(crate) struct Site {
    machines: Vec<Machine>,
    layout: Layout,
    scheme: Scheme,
    /// Flags of all members.
    flags: Vec<String>,
    /// Flags of all `etcdctl` commands.
    pub(crate) ctl_flags: Vec<String>,
    ours: Programs,
    dir: TempDir,
}

struct Machine {
    metrics: Reservation,
    member: Option<Member>,
}

impl Machine {
    fn new() -> Self {
        Self { metrics: Reservation::on(HOST).unwrap(), member: None }
    }
}

impl Site {
    pub(crate) fn new(listed: usize, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let names = (0..listed).map(|member| format!("m{member}"));
        Self {
            machines: (0..listed).map(|_| Machine::new()).collect(),
            layout: Layout::new(dir.path(), HOST, names).unwrap(),
            scheme: Scheme::Http,
            flags: flags.iter().map(|&flag| flag.to_owned()).collect(),
            ctl_flags: Vec::new(),
            ours: programs::ours().unwrap(),
            dir,
        }
    }

    /// Starts all members, and waits until they are voters.
    pub(crate) fn running(listed: usize, flags: &[&str]) -> Self {
        let mut site = Self::new(listed, flags);
        (0..listed).for_each(|member| site.start(member, &[]));
        site.wait_for_voters(0, listed);
        site
    }

    /// Adds a machine, and returns its number.
    pub(crate) fn add_machine(&mut self) -> usize {
        self.layout.add(format!("m{}", self.machines.len())).unwrap();
        self.machines.push(Machine::new());
        self.machines.len() - 1
    }

    /// Makes clients and peers use TLS, with a certificate that both sides require.
    pub(crate) fn use_tls(&mut self) {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        let leaf = format!(
            "-subj /CN=member -keyout key -out cert -CA ca -CAkey ca-key -addext basicConstraints=CA:FALSE \
             -addext subjectAltName=IP:{HOST},IP:127.0.0.1"
        );
        for arguments in ["-subj /CN=ca -keyout ca-key -out ca", &leaf] {
            let mut openssl = Command::new("openssl");
            run(openssl.current_dir(self.dir.path()), &format!("{request} {arguments}")).unwrap();
        }
        self.scheme = Scheme::Https;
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

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.layout.data_dir(member)
    }

    pub(crate) fn peer_url(&self, member: usize) -> String {
        self.scheme.url(self.layout.ports(member).peer())
    }

    pub(crate) fn peer_address(&self, member: usize) -> SocketAddr {
        self.layout.ports(member).peer()
    }

    pub(crate) fn client_url(&self, member: usize) -> String {
        self.scheme.url(self.layout.ports(member).client())
    }

    pub(crate) fn start(&mut self, member: usize, flags: &[&str]) {
        self.start_program(member, &self.ours.etcd.clone(), flags, &[]);
    }

    /// Starts a process with a new log, and does not wait for it. Later flags replace earlier ones.
    pub(crate) fn start_program(
        &mut self,
        member: usize,
        program: &Path,
        flags: &[&str],
        variables: &[(&str, &str)],
    ) {
        let mut options = Options::new(program, self.dir.path());
        (options.client_scheme, options.peer_scheme) = (self.scheme, self.scheme);
        options.flags = vec![
            format!("--listen-metrics-urls=http://{}", self.machines[member].metrics.address()),
            "--heartbeat-interval=50".to_owned(),
            // Long enough that a busy machine causes no election. A start does not wait for it.
            "--election-timeout=2000".to_owned(),
        ];
        options.flags.extend(self.flags.clone());
        let path = [("PATH", self.ours.etcd.parent().unwrap().to_str().unwrap())];
        let variables = path.iter().chain(variables);
        options.environment = variables.map(|&(name, value)| (name.into(), value.into())).collect();
        let options = self.layout.options(member, &options.with(flags));
        let _ = fs::remove_file(options.log_path());
        self.write_unit(member, &options);
        let started = Member::spawn_at(&options, self.layout.ports(member)).unwrap();
        self.machines[member].member = Some(started);
    }

    /// Records the settings of a start, for [`Self::utl_on`].
    fn write_unit(&self, member: usize, options: &Options) {
        let url = self.peer_url(member);
        let unit = format!(
            "[Service]\nExecStart={} --name=m{member} --data-dir={} --listen-peer-urls={url} --initial-advertise-peer-urls={url} {}\n",
            options.program.display(),
            options.data_dir.display(),
            options.flags.join(" ")
        );
        fs::write(self.data(member).with_extension("service"), unit).unwrap();
    }

    pub(crate) fn stop(&mut self, member: usize) {
        self.machines[member].member.take().unwrap().stop().unwrap();
    }

    pub(crate) fn kill(&mut self, member: usize) {
        self.machines[member].member = None;
    }

    pub(crate) fn lose_data(&mut self, member: usize) {
        self.kill(member);
        fs::remove_dir_all(self.data(member)).unwrap();
    }

    /// Returns the log of the machine's latest process.
    pub(crate) fn log(&self, member: usize) -> String {
        fs::read_to_string(self.data(member).with_extension("log")).unwrap_or_default()
    }

    pub(crate) fn wait_for_log(&self, member: usize, text: &str) {
        self.process(member).wait_logged(text).unwrap();
    }

    /// Waits for a condition. Fails if this member exits first.
    pub(crate) fn wait_until(&self, member: usize, what: &str, holds: impl FnMut() -> bool) {
        self.process(member).wait_until(what, holds).unwrap();
    }

    pub(crate) fn process(&self, member: usize) -> &Process {
        self.machines[member].member.as_ref().unwrap().process()
    }

    /// Returns the response of the metrics listener.
    pub(crate) fn probe(&self, member: usize, path: &str) -> String {
        let mut socket = testenv::connect(self.machines[member].metrics.address()).unwrap();
        write!(socket, "GET {path} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        response
    }

    /// Runs `etcdctl` against a member. Returns its output, or its error.
    pub(crate) fn ctl(&self, member: usize, arguments: &str) -> Result<String, String> {
        let mut etcdctl = Command::new(&self.ours.etcdctl);
        etcdctl.args(&self.ctl_flags).args(["--endpoints", &self.client_url(member)]);
        run(etcdctl.args(["--dial-timeout=30s", "--command-timeout=30s"]), arguments)
    }

    /// Returns the report of `etcdctl doctor`, whatever it has found.
    pub(crate) fn doctor(&self, member: usize) -> String {
        let mut etcdctl = Command::new(&self.ours.etcdctl);
        etcdctl.args(&self.ctl_flags).args(["--endpoints", &self.client_url(member), "doctor"]);
        String::from_utf8(etcdctl.timed_output().unwrap().stdout).unwrap()
    }

    pub(crate) fn utl(&self, arguments: &str) -> String {
        run(&mut Command::new(self.ours.etcdutl.as_ref().unwrap()), arguments).unwrap()
    }

    /// Runs `etcdutl` with the settings of this member's last start. Returns its output, or its error.
    pub(crate) fn utl_on(&self, member: usize, arguments: &str) -> Result<String, String> {
        run(&mut self.utl_command(member), arguments)
    }

    pub(crate) fn utl_command(&self, member: usize) -> Command {
        let mut etcdutl = Command::new(self.ours.etcdutl.as_ref().unwrap());
        etcdutl
            .arg(format!("--settings={}", self.data(member).with_extension("service").display()));
        etcdutl.stdin(std::process::Stdio::null());
        etcdutl
    }

    /// Waits until this member lists `count` members, all started voters. Returns their ids, in the order of their names.
    pub(crate) fn wait_for_voters(&self, member: usize, count: usize) -> Vec<String> {
        let mut ids = Vec::new();
        self.wait_until(member, &format!("it lists {count} voters"), || {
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
    pub(crate) fn wait_for_value(&self, member: usize, value: &str) {
        self.wait_until(member, "it serves reads", || {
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
        for member in self.machines.iter_mut().filter_map(|machine| machine.member.take()) {
            // Unlike a kill, this also ends the children of an entrypoint.
            let _ = member.stop();
        }
    }
}

fn run(command: &mut Command, arguments: &str) -> Result<String, String> {
    let output = command.args(arguments.split(' ')).timed_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
