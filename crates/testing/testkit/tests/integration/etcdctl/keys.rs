//! The commands for daily work with keys, and the hints of failed commands.

use std::io::{Read as _, Write as _};
use std::os::unix::process::CommandExt as _;

use testkit::embed;

use super::*;

/// A member, and the flags of a user.
struct Shell {
    endpoint: String,
    flags: Vec<&'static str>,
}

impl Shell {
    fn of(member: &Member) -> Self {
        Self { endpoint: member.url(), flags: vec!["--command-timeout=60s"] }
    }

    /// Returns the exit code, the output and the errors.
    fn run(&self, words: &str, input: &str) -> (i32, String, String) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(input.as_bytes()).unwrap();
        std::io::Seek::rewind(&mut file).unwrap();
        let mut command = etcdctl(&self.endpoint, &self.flags);
        command.args(words.split(' ')).stdin(file).stdout(Stdio::piped()).stderr(Stdio::piped());
        let Output { status, stdout, stderr } = command.spawn().unwrap().timed_output().unwrap();
        let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        (status.code().unwrap(), stdout, stderr)
    }

    fn ok(&self, words: &str, input: &str) -> String {
        let (code, stdout, stderr) = self.run(words, input);
        assert_eq!(code, 0, "{words}: {stderr}");
        stdout
    }
}

/// Returns the lines of an export with so many keys.
fn numbered(prefix: &str, count: usize) -> String {
    (0..count).map(|n| format!("{{\"key\":\"{prefix}{n:05}\",\"value\":\"v\"}}\n")).collect()
}

#[test]
fn keys_are_listed_copied_and_compared_by_a_user_of_one_prefix() {
    let mut servers = vec![programs::ours().unwrap().etcd];
    if embed::are_there_or_skip() {
        servers.extend(["3.5", "3.7"].map(|version| embed::find(version).unwrap()));
    }
    for server in servers {
        let folder = tempfile::tempdir().unwrap();
        let options = Options::new(&server, &folder.path().join("data"));
        let member =
            Member::start(&options.with(&["--bcrypt-cost=4", "--max-txn-ops=50"])).unwrap();
        let mut shell = Shell::of(&member);
        for command in [
            "put /other secret",
            "user add root:pw",
            "user grant-role root root",
            "user add app:pw",
            "role add app",
            "role grant-permission app readwrite /app/ --prefix",
            "role grant-permission app read /docs/ --prefix",
            "user grant-role app app",
            "put /docs/a b",
            "auth enable",
        ] {
            shell.ok(command, "");
        }
        shell.flags.push("--user=app:pw");
        check_copies(&shell);
        check_refusals(&shell);
    }
}

fn check_copies(shell: &Shell) {
    let file =
        numbered("/app/a/", 3000) + "{\"key_base64\":\"L2FwcC//\",\"value_base64\":\"AP8=\"}\n";
    assert!(
        shell
            .ok("import --dry-run", &file)
            .ends_with("Dry run: 3001 created, 0 overwritten, 0 unchanged.\n")
    );
    assert_eq!(shell.ok("import", &file), "3001 created, 0 overwritten, 0 unchanged.\n");
    assert_eq!(shell.ok("import", &file), "0 created, 0 overwritten, 3001 unchanged.\n");
    assert!(shell.ok("export /app/", "") == file);
    assert_eq!(shell.ok("diff --prefix /app/", &file), "");
    let copied = shell.ok("import --prefix /app/a/01 --dest-prefix /app/b/", &file);
    assert_eq!(copied, "1000 created, 0 overwritten, 0 unchanged, 2001 outside --prefix.\n");
    assert_eq!(
        shell.ok("ls /app/", ""),
        "    3000  /app/a/\n    1000  /app/b/\n       1  \"/app/\\xff\"\n"
    );
    assert_eq!(shell.ok("export /docs/", ""), "{\"key\":\"/docs/a\",\"value\":\"b\"}\n");
    assert!(
        shell
            .ok("del /app/b/ --prefix --dry-run", "")
            .ends_with("/app/b/999\nDry run: 1000 keys would be deleted.\n")
    );
    assert!(shell.ok("get /docs/a -w table", "").contains(" 1 B | b     |\n"));
    assert_eq!(shell.ok("del /app/b/ --prefix", ""), "1000\n");

    let lease = shell.ok("lease grant 600", "").split(' ').nth(1).unwrap().to_owned();
    shell.ok(&format!("put /app/lock v --lease={lease}"), "");
    let leased = shell.ok("export /app/lock", "");
    assert!(leased.contains(&lease), "{leased}");
    assert!(
        shell.ok("import --prefix /app/ --dest-prefix /app/c/", &leased).starts_with("0 created")
    );
    let without_lease = "{\"key\":\"/app/lock\",\"value\":\"v\"}\n";
    shell.ok("import --overwrite", without_lease);
    assert_eq!(shell.ok("export /app/lock", ""), without_lease);
}

fn check_refusals(shell: &Shell) {
    let changed =
        "{\"key\":\"/app/new\",\"value\":\"\"}\n{\"key\":\"/app/a/02999\",\"value\":\"w\"}\n";
    let (code, _, errors) = shell.run("import", changed);
    assert!(
        code == 1 && errors.contains("--overwrite") && errors.contains("/app/a/02999"),
        "{errors}"
    );
    let (code, _, errors) = shell.run("import --overwrite", &format!("{changed}{{"));
    assert!(code == 3 && errors.contains("line 3"), "{errors}");
    let (code, differences, _) = shell.run("diff --prefix /app/new --prefix /app/a/02999", changed);
    let signs: String = differences.lines().map(|line| &line[..1]).collect();
    assert_eq!((code, signs.as_str()), (1, "-++"));
    assert_eq!(shell.ok("import --overwrite", changed), "1 created, 1 overwritten, 0 unchanged.\n");

    // An unset variable must neither select all keys, nor move keys, nor swallow the next flag.
    for flags in
        ["--prefix=", "--prefix=/app/ --dest-prefix=", "--prefix=/app/ --dest-prefix --dry-run"]
    {
        assert_eq!(shell.run(&format!("import --overwrite {flags}"), changed).0, 128, "{flags}");
    }
    assert_eq!(shell.run("diff --prefix /app/mistyped/", changed).0, 128);

    // A failed export must not pass for an empty one.
    let (code, export, errors) = shell.run("export /other", "");
    assert!(
        code == 1
            && errors.contains(r#"user "app" may not read all keys that begin with "/other""#),
        "{errors}"
    );
    assert_eq!(shell.run("import", &export).0, 3);
    let (_, _, errors) = shell.run("put /docs/a c", "");
    assert!(errors.contains(r#"user "app" may not write the key "/docs/a""#), "{errors}");
    assert!(errors.ends_with("\nError: etcdserver: permission denied\n"), "{errors}");
}

#[test]
fn import_that_stops_says_what_it_has_written_and_can_be_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--quota-backend-bytes=2000000"]);
    let (shell, value) = (Shell::of(&member), format!("\"{}\"", "v".repeat(100_000)));
    let file = numbered("k", 60).replace("\"v\"", &value);
    let (code, summary, errors) = shell.run("import", &file);
    assert!(code == 5 && errors.contains("run the same command again"), "{summary}{errors}");
    let created: usize = summary.split(' ').next().unwrap().parse().unwrap();
    assert_eq!(shell.ok("ls", "").lines().count(), created);
    member.stop().unwrap();

    let member = start(folder.path(), &[]);
    let shell = Shell::of(&member);
    shell.ok("alarm disarm", "");
    let expected = format!("{} created, 0 overwritten, {created} unchanged.\n", 60 - created);
    assert_eq!(shell.ok("import", &file), expected);
}

#[test]
fn export_that_is_killed_is_refused_by_import() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let shell = Shell::of(&member);
    shell.ok("import", &numbered("k", 20_000));
    // The export blocks when the pipe is full.
    let mut export =
        etcdctl(&shell.endpoint, &["export", "k"]).stdout(Stdio::piped()).spawn().unwrap();
    let (mut pipe, mut file) = (export.stdout.take().unwrap(), vec![0]);
    pipe.read_exact(&mut file).unwrap();
    export.kill().unwrap();
    export.wait().unwrap();
    pipe.read_to_end(&mut file).unwrap();
    let (code, _, errors) = shell.run("import", &String::from_utf8(file).unwrap());
    assert!(code == 3 && errors.contains("line "), "{errors}");
}

#[test]
fn import_ends_if_its_output_cannot_be_written() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let file = folder.path().join("keys.jsonl");
    std::fs::write(&file, numbered("k", 20_000)).unwrap();
    let mut command = etcdctl(&member.url(), &["import", "--dry-run"]);
    command.arg(file).stdout(File::create("/dev/full").unwrap()).stderr(Stdio::piped());
    assert!(!command.spawn().unwrap().timed_output().unwrap().status.success());
}

#[test]
fn output_waits_for_a_pipe_that_does_not_block() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let file = numbered("k", 20_000);
    Shell::of(&member).ok("import", &file);
    let (mut reader, writer) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    let mut export = etcdctl(&member.url(), &["export", "k"]).stdout(writer).spawn().unwrap();
    until("the pipe is full", || rustix::io::ioctl_fionread(&reader).unwrap() >= 65_536);
    let mut output = String::new();
    reader.read_to_string(&mut output).unwrap();
    assert!(export.wait().unwrap().success() && output == file);
}

#[test]
fn endpoints_flag_overrides_the_variable_for_discovery() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let mut command = etcdctl(&member.url(), &["put", "k", "v", "--command-timeout=60s"]);
    let output = command.env("ETCDCTL_DISCOVERY_SRV", "cluster.invalid").timed_output().unwrap();
    assert_eq!((&output.stdout[..], &output.stderr[..]), (&b"OK\n"[..], &b""[..]));
}

#[test]
fn shells_complete_keys_members_users_and_roles() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let shell = Shell::of(&member);
    for command in
        ["put /a/b/c v", "put /a/bb v", "put /a/$(reboot) v", "user add al:pw", "role add ops"]
    {
        shell.ok(command, "");
    }
    let name = shell.ok("member list", "").split(", ").nth(2).unwrap().to_owned();
    for (line, expected) in [
        ("get ", "/a/\n:6\n"),
        ("del --prefix /a/", "/a/\n/a/b/\n/a/bb\n:4\n"),
        ("user grant-role a", "al\n:4\n"),
        ("user grant-role al ", "ops\n:4\n"),
        ("member remove ", &format!("{name}\n:4\n")),
        ("import ", ":0\n"),
    ] {
        let mut command = Command::new(programs::ours().unwrap().etcdctl);
        command.env("ETCDCTL_ENDPOINTS", &shell.endpoint).arg("__complete").args(line.split(' '));
        // A busy machine can miss the time limit of a completion.
        until(line, || command.timed_output().unwrap().stdout == expected.as_bytes());
    }
}

#[test]
fn del_asks_a_person_but_no_script_before_it_deletes_many_keys() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    let shell = Shell::of(&member);
    shell.ok("import", &(numbered("a", 1001) + &numbered("b", 1001) + &numbered("c", 1000)));
    shell.ok("import", &numbered("d", 1001));
    // `script` runs a command in a terminal of its own.
    let in_terminal = |line: &str, typed: &str| {
        let program = programs::ours().unwrap().etcdctl;
        let mut command = Command::new("script");
        command.args([
            "--quiet",
            "--command",
            &line.replace("etcdctl", &program.to_string_lossy()),
            "/dev/null",
        ]);
        command.env("ETCDCTL_ENDPOINTS", &shell.endpoint).env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        command
            .env("SHELL", "/bin/sh")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.as_mut().unwrap().write_all(typed.as_bytes()).unwrap();
        String::from_utf8(child.timed_output().unwrap().stdout).unwrap()
    };
    // With -m, a shell gives each command a process group, as it does at a prompt.
    let typed = |words: &str| format!("bash -mc 'etcdctl {words}; true'");
    assert!(in_terminal(&typed("del a --prefix"), "\n").contains("Delete 1001 keys?"));
    assert_eq!(shell.ok("ls", "").lines().count(), 4003);
    in_terminal(&typed("del a --prefix"), "y\n");
    in_terminal("etcdctl del b --prefix; true", "");
    in_terminal(&typed("del c --prefix"), "");
    // As with `sudo` or `ssh -t` in a script, the command has a terminal of its own.
    in_terminal("exec etcdctl del d --prefix", "");
    assert_eq!(shell.ok("ls", ""), "");

    shell.ok("put k \u{1b}[2J", "");
    assert_eq!(in_terminal("exec etcdctl get k", ""), "k\r\n\\u001b[2J\r\n");
    let failed = in_terminal("exec etcdctl --endpoints=127.0.0.1:1 --command-timeout=1s get k", "");
    assert!(failed.starts_with("Hint: 127.0.0.1:1 ") && !failed.contains('{'), "{failed}");
}

#[test]
fn failed_connection_is_explained_before_the_error_of_etcd() {
    let folder = tempfile::tempdir().unwrap();
    let [server, stranger] =
        ["server", "stranger"].map(|name| crate::common::certificate(folder.path(), name, 2100));
    let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let tls_flags = [
        flag("cert-file", &server.certificate),
        flag("key-file", &server.key),
        flag("trusted-ca-file", &server.certificate),
    ];
    let options = Options::new(&programs::ours().unwrap().etcd, &folder.path().join("secure"));
    let options = Options { client_scheme: Scheme::Https, ..options };
    let secure = Member::start(&options.with(&tls_flags.each_ref().map(String::as_str))).unwrap();
    let plain = start(folder.path(), &[]);
    let (secure, plain) = (secure.url(), plain.url());
    let ca = flag("cacert", &server.certificate);
    let wrong = [ca.clone(), flag("cert", &stranger.certificate), flag("key", &stranger.key)];
    let closed = format!("http://{}", testenv::reserve_address().unwrap());
    for (endpoint, flags, remedy) in [
        (closed.clone(), &[][..], "refuses connections"),
        // Scripts match the system's own words, and on a terminal only the hint has them.
        (closed, &[], "connection refused"),
        (plain.replace("http:", "https:"), &[], "Write http://"),
        (secure.replace("https:", "http:"), &[], "write https://"),
        (secure.clone(), &[], "that CA with --cacert"),
        (secure.clone(), &[ca], "with --cert and --key"),
        (secure.clone(), &wrong, "refuses this client's certificate"),
    ] {
        // On a busy machine, the handshake may take longer than the command.
        until(remedy, || {
            let mut command = etcdctl(&endpoint, &["get", "k", "--command-timeout=500ms"]);
            let Output { status, stderr, .. } = command.args(flags).timed_output().unwrap();
            let errors = String::from_utf8(stderr).unwrap();
            assert!(
                status.code() == Some(1)
                    && errors.ends_with("\nError: context deadline exceeded\n"),
                "{errors}"
            );
            let start = format!("Hint: {} ", endpoint.split_once("//").unwrap().1);
            errors.lines().any(|line| line.starts_with(&start) && line.contains(remedy))
        });
    }
}
