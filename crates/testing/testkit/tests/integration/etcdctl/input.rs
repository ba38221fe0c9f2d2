//! Input has its effect, or etcdctl says why not.

use std::fs;
use std::io::{self, Write as _};

use super::*;

/// Returns whether the command succeeds, and its standard error. The pipe stays open, as some callers leave it.
fn piped(member: &Member, arguments: &str, input: &str) -> (bool, String) {
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(input.as_bytes()).unwrap();
    let mut command = etcdctl(&member.endpoint(), &["--command-timeout=1h", "--dial-timeout=1h"]);
    command.args(arguments.split(' ')).stdin(reader).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().unwrap().timed_output().unwrap();
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

fn assert_warns(member: &Member, arguments: &str, input: &str, warning: &str) {
    let (succeeds, errors) = piped(member, arguments, input);
    assert!(succeeds && errors.contains(warning), "{arguments} {input:?}: {errors}");
}

fn assert_refused(member: &Member, arguments: &str, input: &str, reason: &str) {
    let (succeeds, errors) = piped(member, arguments, input);
    assert!(!succeeds && errors.contains(reason), "{arguments} {input:?}: {errors}");
}

fn assert_quiet(member: &Member, arguments: &str, input: &str) {
    assert_eq!(piped(member, arguments, input), (true, String::new()), "{arguments:?}");
}

#[test]
fn password_is_used_whole_or_refused_and_locks_no_user_out() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--bcrypt-cost=4"]);
    assert_quiet(&member, "user add root --interactive=false", "\u{feff}secret\r\n");
    for (arguments, input, reason) in [
        ("user add u --interactive=false", "\n", "empty password"),
        ("user add u:", "", "empty password"),
        ("user add u --interactive=false", "two words\n", "white space"),
        ("user add u --interactive=false", "a\nb\n", "text follows"),
        ("user add u --no-password --new-user-password=a", "", "either"),
        ("user passwd root --interactive=false", "two words\n", "white space"),
        ("user passwd root --interactive=false", "a\nb\n", "text follows"),
    ] {
        assert_refused(&member, arguments, input, reason);
    }
    assert_eq!(output(etcdctl(&member.endpoint(), &["user", "list"])), "root\n");
    assert_quiet(&member, "user add cut --interactive=false", "two\n\n");
    assert_warns(&member, "user add marked:\u{feff}secret", "", "byte-order mark");
    for user in ["root", "cut", "marked"] {
        assert_quiet(&member, &format!("user grant-role {user} root"), "");
    }
    assert_quiet(&member, "auth enable", "");

    let refused = piped(&member, "--user=root:secret user passwd root --interactive=false", "\n");
    assert_eq!(refused, (false, "Error: empty password\n".to_owned()));
    for command in ["get k", "config show"] {
        for login in ["root:secret", "cut:two"] {
            assert_quiet(&member, &format!("--user={login} {command}"), "");
        }
        assert_quiet(&member, &format!("--user=root {command}"), "\u{feff}secret\r\n");
        let with_mark = |user: &str| format!("--user={user}:\u{feff}secret {command}");
        assert_warns(&member, &with_mark("marked"), "", "byte-order mark");
        assert_refused(&member, &with_mark("root"), "", "byte-order mark");
    }
    assert_quiet(&member, "--user=root user passwd cut --interactive=false", "one\nsecret\n");
    assert_quiet(&member, "--user=root user passwd cut", "two words\ntwo words\nsecret\n");
    assert_quiet(&member, "--user=cut txn", "\nput k v\n\n\ntwo words\n");
}

#[test]
fn confirmed_password_leaves_the_next_line_for_the_next_command() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--bcrypt-cost=4"]);
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(b"first\nfirst\nsecond\nsecond\nrest\n").unwrap();
    drop(writer);
    for arguments in ["user add a", "user add b"] {
        let mut command = etcdctl(&member.endpoint(), &["--command-timeout=1h"]);
        command.args(arguments.split(' ')).stdin(reader.try_clone().unwrap());
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        assert!(child.timed_output().unwrap().status.success(), "{arguments}");
    }
    assert_eq!(io::read_to_string(reader).unwrap(), "rest\n");
}

#[test]
fn input_that_etcd_drops_is_refused_and_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &[]);
    assert_quiet(&member, "role add r", "");
    for (arguments, input, reason) in [
        ("txn", "\nput k {\"a\": 1}\n\n\n", "line 2: too many arguments"),
        (
            "txn",
            "ver(\"k\") = \"0\" && ver(\"x\") > \"0\"\n\nput k a\n\n\n",
            "line 1: text follows",
        ),
        ("txn", "\nput k 'b\n\n\n", "not closed"),
        ("txn", "\nput k c\n\n\nput k d\n", "third empty line"),
        ("put k two words", "", "too many arguments"),
        ("role grant-permission r read  z", "", "empty key"),
        ("watch -i --prefix", "", "on its line"),
        ("watch -i", "watch a b c\n", "too many arguments"),
        ("watch -i", "wacth a\n", "only support watch"),
    ] {
        assert_refused(&member, arguments, input, reason);
        assert_eq!(output(etcdctl(&member.endpoint(), &["get", "k"])), "", "{input:?}");
    }
    // The empty lines exceed the buffer of standard input.
    assert_quiet(&member, "txn", &format!("\nput k '{{\"a\": 1}}'{}", "\n".repeat(10_000)));
    // The last argument is empty.
    assert_quiet(&member, "member list ", "");
}

#[test]
fn v2_input_that_etcd_drops_is_refused_and_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--enable-v2", "--bcrypt-cost=4"]);
    let v2 = |line: &str, input: &str| {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(input.as_bytes()).unwrap();
        let mut command =
            etcdctl(&member.url(), &["--no-sync", "--timeout=1h", "--total-timeout=1h"]);
        command.env("ETCDCTL_API", "2").args(line.split(' ')).stdin(reader);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.timed_output().unwrap()
    };
    assert!(v2("set k old", "").status.success());
    assert!(v2("user add u", "secret\n").status.success());
    for (line, input, reason) in [
        ("set k two words", "", "too many arguments"),
        ("rm k other", "", "too many arguments"),
        ("watch k other", "", "too many arguments"),
        ("cluster-health other", "", "too many arguments"),
        ("set k new --swap-with-value=", "", "is empty"),
        ("rm k --with-value=", "", "is empty"),
        ("set k new --ttl=-1", "", "negative"),
        ("user passwd u", "\n", "empty password"),
        ("user passwd u", "a\nb\n", "text follows"),
    ] {
        let refused = v2(line, input);
        let errors = String::from_utf8(refused.stderr).unwrap();
        assert!(!refused.status.success() && errors.contains(reason), "{line}: {errors}");
    }
    assert_eq!(v2("get k", "").stdout, b"old\n");
}

#[test]
fn prompt_keeps_pasted_answers_and_restores_the_terminal_after_ctrl_c() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--bcrypt-cost=4"]);
    let screen = folder.path().join("screen");
    let shown = || fs::read_to_string(&screen).unwrap();
    let script =
        "trap : INT; stty -g; \"$CTL\" --command-timeout=1h user add app; echo status $?; stty -g";
    for (keys, status) in [("secret\rsecret\r", "status 0"), ("secret\x03", "status 130")] {
        let mut command = Command::new("script");
        command.args(["-qc", script, "/dev/null"]).env("SHELL", "/bin/sh").default_signals();
        command
            .env("CTL", programs::ours().unwrap().etcdctl)
            .env("ETCDCTL_ENDPOINTS", member.endpoint());
        command.stdin(Stdio::piped()).stdout(File::create(&screen).unwrap());
        let mut terminal = match command.spawn() {
            Ok(child) => Running(child),
            Err(error) => return testenv::skip("script", &format!("cannot run script: {error}")),
        };
        until("the prompt", || shown().contains("Password of app: "));
        let mut keyboard = terminal.0.stdin.take().unwrap();
        keyboard.write_all(keys.as_bytes()).unwrap();
        assert_eq!(terminal.exit_code(), Some(0));
        let text = shown();
        assert!(text.contains(status) && !text.contains("secret"), "{text}");
        assert_eq!(text.lines().next(), text.lines().last(), "the terminal's settings");
    }
}

#[test]
fn commands_with_streams_say_why_they_cannot_connect() {
    let folder = tempfile::tempdir().unwrap();
    let closed = testenv::reserve_address().unwrap();
    let mut running = Vec::new();
    for line in
        ["snapshot save db", "lease keep-alive --once 1", "lease keep-alive 1", "watch k", "lock l"]
    {
        let log = folder.path().join(line);
        let mut command = etcdctl(&closed.to_string(), &[]);
        command
            .args(line.split(' '))
            .current_dir(folder.path())
            .stderr(File::create(&log).unwrap());
        running.push((line, log, Running::of(command)));
    }
    for (line, log, _process) in running {
        until(line, || fs::read_to_string(&log).unwrap().contains("connection refused"));
    }
}
