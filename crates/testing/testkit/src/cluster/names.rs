//! Members that know each other by name, on hosts whose network is partly silent.
//!
//! Each host is a network namespace with files of its own in `/etc`. First, each name has an IPv6 address that does not answer
//! beside its IPv4 address. Later the names are only known to a name server, and that does not answer either.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use testenv::Process;

use super::kind::Kind;
pub use super::namespace::is_available;
use super::namespace::{Network, SILENT_V4, SILENT_V6};
use crate::member::Identity;
use crate::process;

/// Last byte of each host's IPv4 address.
const HOSTS: [u8; 3] = [1, 2, 3];

/// How long the members look for each other without an answer. Their lookups are repeated in this time.
const SILENCE: Duration = Duration::from_secs(5);

/// Longest time for a member to stop: Docker kills it then. A member that waits for its lookups takes several times as long.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// Runs a cluster of three members. Returns a line for each behaviour that was checked.
pub fn run(kind: &Kind, folder: &Path) -> Result<Vec<String>> {
    std::fs::create_dir_all(folder).context("make the folder")?;
    let network = Network::new(&HOSTS)?;
    network.add_silent_addresses()?;
    let names: String = HOSTS
        .iter()
        .map(|number| format!("{SILENT_V6} m{number}.test\n10.4.7.{number} m{number}.test\n"))
        .collect();
    let localhost = "127.0.0.1 localhost\n";
    let resolv_conf = format!("nameserver {SILENT_V4}\nsearch a.test b.test\noptions ndots:5\n");
    network.write_name_files(&format!("{localhost}{names}"), &resolv_conf)?;

    let members = (0..HOSTS.len()).map(|index| spawn(&network, index, kind, folder));
    let mut members: Vec<Process> = members.collect::<Result<_>>()?;
    for member in &members {
        member.wait_ready(testenv::TIMEOUT).context("with IPv6 addresses that do not answer")?;
    }
    let mut seen =
        vec!["members find each other although their IPv6 addresses are silent".to_owned()];

    network.write_name_files(localhost, &resolv_conf)?;
    members.remove(0).stop()?;
    std::thread::sleep(SILENCE);
    for member in members {
        let begun = Instant::now();
        member.stop()?;
        let took = begun.elapsed();
        ensure!(took < STOP_LIMIT, "SIGTERM takes {took:?} while the name server is silent");
        seen.push(format!("SIGTERM takes {took:.1?} while the name server is silent"));
    }
    Ok(seen)
}

fn spawn(network: &Network, index: usize, kind: &Kind, folder: &Path) -> Result<Process> {
    let number = HOSTS[index];
    let data_dir = folder.join(format!("m{number}"));
    let cluster = HOSTS.map(|number| format!("m{number}=http://m{number}.test:2380")).join(",");
    let identity = Identity {
        name: &format!("m{number}"),
        data_dir: &data_dir,
        listen_client_urls: "http://127.0.0.1:2379",
        client_urls: "http://127.0.0.1:2379",
        listen_peer_urls: &format!("http://10.4.7.{number}:2380"),
        peer_urls: &format!("http://m{number}.test:2380"),
        initial_cluster: &cluster,
    };
    let mut command = network.command(index, &kind.etcd);
    command.args(identity.flags()).args(kind.emulation_flag());
    let name = format!("m{number} ({})", kind.label);
    Ok(Process::spawn(command, name, &process::log_path(&data_dir))?)
}
