//! Hosts on one switch, as network namespaces.
//!
//! The switch has a namespace of its own, so it is invisible from outside, and runs with equal addresses do not
//! conflict. The names contain the process id. If a run was killed, the next run removes its namespaces.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use testenv::CommandExt as _;

/// Prefix of the names of all namespaces that this module makes.
const PREFIX: &str = "retcd-";

/// Addresses at which nothing answers, after [`Network::add_silent_addresses`].
pub(super) const SILENT_V4: &str = "10.4.7.250";
pub(super) const SILENT_V6: &str = "2001:db8::250";

/// The hosts and their switch. Their namespaces are removed when this is dropped.
#[derive(Debug)]
pub(super) struct Network {
    switch: String,
    hosts: Vec<String>,
}

/// Returns true if network namespaces can be made here, which needs root and iproute2.
pub fn is_available() -> bool {
    // Parallel tests would otherwise probe with the same name.
    static IS_AVAILABLE: OnceLock<bool> = OnceLock::new();
    *IS_AVAILABLE.get_or_init(|| {
        let name = format!("{PREFIX}{}-probe", std::process::id());
        ip(&["netns", "add", &name]).and_then(|()| ip(&["netns", "del", &name])).is_ok()
    })
}

impl Network {
    /// Makes hosts 10.4.7.N.
    pub(super) fn new(numbers: &[u8]) -> Result<Self> {
        remove_orphans();
        let name = |what: &str| format!("{PREFIX}{}-{what}", std::process::id());
        let mut network = Self { switch: name("switch"), hosts: Vec::new() };
        let switch = network.switch.clone();
        ip(&["netns", "add", &switch])?;
        ip(&["-n", &switch, "link", "add", "bridge", "type", "bridge"])?;
        ip(&["-n", &switch, "link", "set", "bridge", "up"])?;
        for number in numbers {
            let (host, port) = (name(&number.to_string()), format!("port{number}"));
            ip(&["netns", "add", &host])?;
            network.hosts.push(host.clone());
            let link =
                ["-n", &switch, "link", "add", &port, "type", "veth", "peer", "name", "eth0"];
            ip(&[&link[..], &["netns", &host]].concat())?;
            ip(&["-n", &switch, "link", "set", &port, "master", "bridge", "up"])?;
            let address = format!("10.4.7.{number}/24");
            ip(&["-n", &host, "address", "add", &address, "dev", "eth0"])?;
            ip(&["-n", &host, "link", "set", "lo", "up"])?;
            ip(&["-n", &host, "link", "set", "eth0", "up"])?;
        }
        Ok(network)
    }

    /// Adds the addresses [`SILENT_V4`] and [`SILENT_V6`] to the switch, for all hosts. Packets to them get lost.
    pub(super) fn add_silent_addresses(&self) -> Result<()> {
        for (number, host) in self.hosts.iter().enumerate() {
            let own = format!("2001:db8::{}/64", number + 1);
            ip(&["-n", host, "address", "add", &own, "dev", "eth0", "nodad"])?;
            for silent in [SILENT_V4, SILENT_V6] {
                // No interface has this address of the link layer.
                let place = ["lladdr", "02:00:00:00:00:01", "dev", "eth0", "nud", "permanent"];
                ip(&[&["-n", host, "neighbour", "add", silent][..], &place].concat())?;
            }
        }
        Ok(())
    }

    /// Gives each host its own `/etc/hosts` and `/etc/resolv.conf`. Programs that are running see the new text too.
    pub(super) fn write_name_files(&self, hosts: &str, resolv_conf: &str) -> Result<()> {
        for host in &self.hosts {
            // `ip netns exec` mounts these files over those in `/etc`.
            let folder = etc_of(host);
            std::fs::create_dir_all(&folder).context("make a folder in /etc/netns")?;
            for (name, text) in [("hosts", hosts), ("resolv.conf", resolv_conf)] {
                std::fs::write(folder.join(name), text).context("write a file in /etc/netns")?;
            }
        }
        Ok(())
    }

    /// A command that runs a program on a host.
    pub(super) fn command(&self, host: usize, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.hosts[host]]).arg(program);
        command
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for name in self.hosts.iter().chain([&self.switch]) {
            remove(name);
        }
    }
}

/// Removes a namespace and its files in `/etc`. If this fails, the next run tries again.
fn remove(name: &str) {
    let _ = std::fs::remove_dir_all(etc_of(name));
    let _ = ip(&["netns", "del", name]);
}

/// The folder with files that replace those in `/etc` in a namespace.
fn etc_of(name: &str) -> PathBuf {
    Path::new("/etc/netns").join(name)
}

/// Removes the namespaces of runs whose process is gone.
fn remove_orphans() {
    let Ok(output) = Command::new("ip").args(["netns", "list"]).timed_output() else { return };
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        let pid = pid.and_then(|pid| pid.parse::<u32>().ok());
        if pid.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            remove(name);
        }
    }
}

fn ip(arguments: &[&str]) -> Result<()> {
    let output = Command::new("ip").args(arguments).timed_output().context("run ip (iproute2)")?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {}: {}", arguments.join(" "), text.trim());
    Ok(())
}
