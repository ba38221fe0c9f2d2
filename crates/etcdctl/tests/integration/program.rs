//! Runs the program: its completion scripts, in the shells that this machine has (bash is always there), and its reports about
//! connections.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use testenv::CommandExt as _;

/// Runs a shell with our etcdctl in its path, and returns its standard output; `None` if the shell is not installed.
fn run(shell: &str, arguments: &[&str]) -> Option<String> {
    let folder = Path::new(env!("CARGO_BIN_EXE_etcdctl")).parent().unwrap();
    let mut path = OsString::from(folder);
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut command = Command::new(shell);
    command.args(arguments).env("PATH", path);
    let output = match command.timed_output() {
        Ok(output) => output,
        // The search fails with the second error if the user cannot read a directory of PATH.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            testenv::skip(shell, &format!("{shell} is not installed"));
            return None;
        }
        Err(error) => panic!("{shell}: {error}"),
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{shell}: {}: {errors}", output.status);
    Some(String::from_utf8(output.stdout).unwrap())
}

/// Lets bash complete a line. `words` are the words as bash splits them: `=` and `:` are words too.
fn in_bash(line: &str, words: &[&str]) -> String {
    let quoted: Vec<String> = words.iter().map(|word| format!("'{word}'")).collect();
    let script = format!(
        "source <(etcdctl completion bash); COMP_LINE='{line}'; COMP_WORDS=({}); COMP_CWORD={}; \
         _etcdctl_complete; echo \"${{COMPREPLY[*]}}\"",
        quoted.join(" "),
        words.len() - 1
    );
    run("bash", &["--norc", "-c", &script]).unwrap().trim_end().to_owned()
}

#[test]
fn completion_works_in_bash() {
    assert_eq!(in_bash("etcdctl mem", &["etcdctl", "mem"]), "member");
    assert_eq!(in_bash("etcdctl lease k", &["etcdctl", "lease", "k"]), "keep-alive");
    assert_eq!(in_bash("etcdctl get --keys", &["etcdctl", "get", "--keys"]), "--keys-only");
    assert_eq!(in_bash("etcdctl -w ", &["etcdctl", "-w", ""]), "fields json protobuf simple table");
    assert_eq!(in_bash("etcdctl get k", &["etcdctl", "get", "k"]), "");
    // A flag's value is a word of its own here.
    let words = ["etcdctl", "get", "--order", "=", "D"];
    assert_eq!(in_bash("etcdctl get --order=D", &words), "DESCEND");
    assert_eq!(in_bash("etcdctl get --order=", &words[..4]), "ASCEND DESCEND");
    let words = ["etcdctl", "--endpoints", "http", ":", "//a", ":", "1", "alarm", ""];
    assert_eq!(in_bash("etcdctl --endpoints http://a:1 alarm ", &words), "disarm list");
}

#[test]
fn version_is_the_one_that_the_variable_of_the_server_names() {
    let version = |emulated: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_etcdctl"));
        command.arg("version").env("ETCD_EMULATED_VERSION", emulated);
        String::from_utf8(command.timed_output().unwrap().stdout).unwrap()
    };
    assert!(version("3.6").starts_with("etcdctl version: 3.6."));
    assert!(version("3.7").ends_with("\nAPI version: 3.7\n"));
    assert!(version("").ends_with("\nAPI version: 3.5\n"));
    assert_eq!(version("2.0"), version(""));
}

#[test]
fn completion_works_in_other_shells() {
    let fish = "etcdctl completion fish | source; complete -C 'etcdctl alarm '";
    if let Some(found) = run("fish", &["--no-config", "-c", fish]) {
        assert_eq!(found, "disarm\tDisarms all alarms\nlist\tLists the alarms\n");
    }
    // Only a terminal makes zsh complete, so `_describe` is a function that shows what it gets.
    let zsh = "compdef() { : }; source <(etcdctl completion zsh); _describe() { print -l -- ${(P)4} }; \
               words=(etcdctl alarm ''); CURRENT=3; _etcdctl";
    if let Some(found) = run("zsh", &["-f", "-c", zsh]) {
        assert_eq!(found, "disarm:Disarms all alarms\nlist:Lists the alarms\n");
    }
    let powershell = "etcdctl completion powershell | Out-String | Invoke-Expression; \
                      (TabExpansion2 'etcdctl alarm ' 14).CompletionMatches.CompletionText";
    if let Some(found) = run("pwsh", &["-NoProfile", "-Command", powershell]) {
        assert_eq!(found, "disarm\nlist\n");
    }
}

#[test]
fn debug_shows_settings_and_attempts_to_connect() {
    let address = testenv::reserve_address().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_etcdctl"))
        .args(["--debug", "--auth-jwt-token=secret", "--command-timeout=1s", "get", "key"])
        .arg(format!("--endpoints={address}"))
        .timed_output()
        .unwrap();
    let shown = String::from_utf8(output.stderr).unwrap();
    let failure = format!(
        "WARNING: [core] grpc: addrConn.createTransport failed to connect to {{Addr: \"{address}\"}}. Err: connection \
         error: desc = \"transport: Error while dialing: dial tcp {address}: connect: connection refused\"\n"
    );
    let attempt = format!("INFO: [core] Subchannel picks a new address \"{address}\" to connect\n");
    for part in ["ETCDCTL_AUTH_JWT_TOKEN=***\n", "ETCDCTL_COMMAND_TIMEOUT=1s\n", &attempt, &failure]
    {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert!(!shown.contains("secret"), "{shown}");
}

/// Runs the program against a closed port. Returns its exit code and its standard error.
fn without_server(arguments: &[&str], variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let address = testenv::reserve_address().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_etcdctl"))
        .arg(format!("--endpoints={address}"))
        .args(arguments)
        .envs(variables.iter().copied())
        .timed_output()
        .unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn every_command_refuses_surplus_arguments() {
    let root = etcdctl::spec::root();
    let mut waiting: Vec<_> = root.commands.iter().map(|top| (vec![top.name], top)).collect();
    while let Some((words, command)) = waiting.pop() {
        for child in &command.commands {
            waiting.push(([&words[..], &[child.name]].concat(), child));
        }
        if matches!(words[..], ["help" | "lock"] | ["config", "show"]) {
            // These take any number of arguments.
            continue;
        }
        let (code, errors) = without_server(&[&words[..], &["1"; 5]].concat(), &[]);
        if command.commands.is_empty() {
            assert_eq!(code, Some(128), "{words:?}: {errors}");
        } else {
            assert!(code == Some(1) && errors.contains("unknown command"), "{words:?}: {errors}");
        }
    }
}

#[test]
fn variable_that_does_not_parse_is_refused() {
    for (name, value) in [
        ("ETCDCTL_INSECURE_TRANSPORT", "no"),
        ("ETCDCTL_COMMAND_TIMEOUT", "30"),
        ("ETCDCTL_MAX_RECV_BYTES", "1MB"),
        ("ETCDCTL_CLUSTER", "yes"),
    ] {
        let (code, errors) = without_server(&["endpoint", "health"], &[(name, value)]);
        assert!(code == Some(128) && errors.contains(name), "{name}: {errors}");
    }
}
