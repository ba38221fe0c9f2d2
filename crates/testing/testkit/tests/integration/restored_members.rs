//! Members that a plain `snapshot restore` has left with the same IDs, but with different data.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use testenv::CommandExt as _;
use testkit::member::{Layout, Member, Options};
use testkit::{embed, programs};

use crate::http::send;

const REFUSED: &str = "refused a member whose data does not continue the same restore";

/// Three stopped members, and the snapshot files `old` and `new`, which have these values under the key `config`.
struct Site {
    folder: tempfile::TempDir,
    layout: Layout,
    ours: PathBuf,
}

impl Site {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let names = ["m1", "m2", "m3"].map(str::to_owned);
        let layout = Layout::new(folder.path(), Ipv4Addr::LOCALHOST, names).unwrap();
        let site = Self { folder, layout, ours: programs::ours().unwrap().etcd };
        let members = site.start_all(&[0, 1, 2]);
        for value in ["old", "new"] {
            site.etcdctl(&members[0], &["put", "config", value]);
            site.etcdctl(&members[0], &["snapshot", "save", value]);
        }
        stop(members);
        site
    }

    fn options(&self, index: usize, program: &Path) -> Options {
        self.layout.options(index, &Options::new(program, self.folder.path()))
    }

    fn spawn(&self, index: usize, program: &Path) -> Member {
        Member::spawn_at(&self.options(index, program), self.layout.ports(index)).unwrap()
    }

    fn start_all(&self, indexes: &[usize]) -> Vec<Member> {
        let members = Vec::from_iter(indexes.iter().map(|index| self.spawn(*index, &self.ours)));
        members.iter().try_for_each(Member::wait_ready).unwrap();
        members
    }

    fn run(&self, command: &mut Command) -> String {
        let output = command.current_dir(self.folder.path()).timed_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn etcdctl(&self, member: &Member, arguments: &[&str]) -> String {
        let mut command = Command::new(programs::ours().unwrap().etcdctl);
        command.arg(format!("--endpoints={}", member.url()));
        self.run(command.args(["--dial-timeout=60s", "--command-timeout=60s"]).args(arguments))
    }

    fn restore(&self, index: usize, file: &str) {
        let options = self.options(index, &self.ours);
        std::fs::remove_dir_all(&options.data_dir).unwrap();
        let peer = self.layout.ports(index).peer();
        let mut command = Command::new(programs::ours().unwrap().etcdutl.unwrap());
        command.args(["snapshot", "restore", file]).args(&options.flags);
        command.arg(format!("--name={}", options.name));
        command.arg(format!("--initial-advertise-peer-urls=http://{peer}"));
        self.run(command.arg("--data-dir").arg(&options.data_dir));
    }

    /// Waits until the member serves, and checks its value.
    fn check_value(&self, member: &Member, value: &str) {
        member.wait_ready().unwrap();
        assert_eq!(self.etcdctl(member, &["get", "config"]), format!("config\n{value}\n"));
    }

    /// Starts the third member, and checks that it stays outside, and that the others keep their data.
    fn check_third_is_refused(&self, others: &[Member], reason: &str, value: &str) {
        let third = self.spawn(2, &self.ours);
        let line = third.process().wait_logged(REFUSED).unwrap();
        assert!(line.contains(reason), "{line}");
        for member in others {
            self.etcdctl(member, &["put", "later", "1"]);
            self.check_value(member, value);
        }
        let log = std::fs::read_to_string(third.options().log_path()).unwrap();
        let (_, since) = log.rsplit_once("now serving peer/client/metrics").unwrap();
        assert!(!since.contains("ready to serve client requests"), "{since}");
        third.kill().unwrap();
    }
}

fn stop(members: Vec<Member>) {
    for member in members {
        member.kill().unwrap();
    }
}

#[test]
fn member_from_another_file_is_refused_until_it_is_restored_from_the_same() {
    let site = Site::new();
    for (index, file) in ["new", "new", "old"].into_iter().enumerate() {
        site.restore(index, file);
    }
    let others = site.start_all(&[0, 1]);
    site.check_third_is_refused(&others, "restored from different data", "new");
    site.restore(2, "new");
    site.check_value(&site.spawn(2, &site.ours), "new");
}

#[test]
fn member_from_a_file_that_differs_only_in_v2_data_is_refused() {
    let site = Site::new();
    let tools = programs::ours().unwrap();
    let store = site.folder.path().join("backups");
    let options = Options::new(&site.ours, &site.folder.path().join("source"));
    let url = format!("--backup-url={}", store.display());
    let source = Member::start(&options.with(&["--enable-v2", &url])).unwrap();
    site.etcdctl(&source, &["put", "config", "same"]);
    for file in ["first", "second"] {
        let form = "Content-Type: application/x-www-form-urlencoded\r\n";
        let (code, body) =
            send(&source.endpoint(), "PUT /v2/keys/a", form, &format!("value={file}"));
        assert!(matches!(code, 200 | 201), "{body}");
        site.etcdctl(&source, &["snapshot", "create"]);
        let mut export = Command::new(tools.etcdutl.as_ref().unwrap());
        site.run(export.args(["snapshot", "export"]).arg(&store).arg(file));
    }
    source.kill().unwrap();

    for (index, file) in ["second", "second", "first"].into_iter().enumerate() {
        site.restore(index, file);
    }
    let others = site.start_all(&[0, 1]);
    site.check_third_is_refused(&others, "restored from different data", "same");
}

#[test]
fn member_that_was_off_is_refused_also_after_a_second_restore_of_one_file() {
    let site = Site::new();
    for _ in 0..2 {
        for index in [0, 1] {
            site.restore(index, "old");
        }
        let others = site.start_all(&[0, 1]);
        site.check_third_is_refused(&others, "the receiver was left out", "old");

        site.restore(2, "old");
        let third = site.spawn(2, &site.ours);
        site.check_value(&third, "old");
        site.etcdctl(&third, &["put", "config", "changed"]);
        let record = site.layout.data_dir(2).join("member/ORIGIN");
        let has_met_both =
            || std::fs::read_to_string(&record).is_ok_and(|text| text.contains(r#""awaited":[]"#));
        third.process().wait_until("the record of its peers", has_met_both).unwrap();
        third.kill().unwrap();
        stop(others);
    }
}

/// Its bootstrap entries have the indexes and the term of those that the restore has written, so it would get no snapshot.
#[test]
fn member_that_bootstraps_beside_restored_members_is_refused() {
    let site = Site::new();
    for index in [0, 1] {
        site.restore(index, "old");
    }
    std::fs::remove_dir_all(site.layout.data_dir(2)).unwrap();
    let others = site.start_all(&[0, 1]);
    site.check_third_is_refused(&others, "the receiver was left out", "old");
}

#[test]
fn new_member_with_an_early_raft_snapshot_does_not_count_as_restored() {
    let site = Site::new();
    (0..3).for_each(|index| std::fs::remove_dir_all(site.layout.data_dir(index)).unwrap());
    let mut options = site.options(0, &site.ours);
    options.flags.push("--snapshot-count=1".to_owned());
    let alone = Member::spawn_at(&options, site.layout.ports(0)).unwrap();
    alone.process().wait_logged("saved snapshot").unwrap();
    alone.kill().unwrap();
    stop(site.start_all(&[0, 1, 2]));
}

#[test]
fn restored_members_move_between_etcd_and_retcd() {
    if !embed::are_there_or_skip() {
        return;
    }
    let (site, etcd) = (Site::new(), embed::find("3.5").unwrap());
    for index in 0..3 {
        site.restore(index, "old");
    }
    let mut members = site.start_all(&[0, 1]);
    // The first start of the third member is with etcd, so it has no record.
    for program in [&etcd, &site.ours] {
        members.truncate(2);
        members.push(site.spawn(2, program));
        site.check_value(&members[2], "old");
    }
    for program in [&etcd, &site.ours] {
        members.remove(0).stop().unwrap();
        members.insert(0, site.spawn(0, program));
        site.check_value(&members[0], "old");
    }
}
