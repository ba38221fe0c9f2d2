use super::*;

fn run(line: &str) -> Result<Invocation, Answer> {
    let words: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
    parse(if line.is_empty() { &[] } else { &words }, "3.5.16")
}

/// Returns the command, the arguments and some flags of a command line.
fn parsed(line: &str) -> (&'static str, String, String) {
    let Invocation { command, flags, arguments, globals } = run(line).unwrap();
    let arguments: Vec<_> = arguments.iter().map(|word| String::from_utf8_lossy(word)).collect();
    let given = globals.0.iter().chain(&flags.0).map(|given| {
        let name = given.flag.names.first().unwrap();
        format!("{name}={}", String::from_utf8_lossy(&given.value))
    });
    (command.name, arguments.join(" "), given.collect::<Vec<_>>().join(" "))
}

#[test]
fn etcdctl_v2_flags_may_follow_the_arguments() {
    let case = |line: &str, command, arguments: &str, flags: &str| {
        assert_eq!(parsed(line), (command, arguments.to_owned(), flags.to_owned()), "{line}");
    };
    case("set k v --ttl 5", "set", "k v", "ttl=5");
    case("set --ttl=5 k v", "set", "k v", "ttl=5");
    case(
        "-o json --no-sync ls -r -p /x",
        "ls",
        "/x",
        "output=json no-sync=true recursive=true p=true",
    );
    case("set -- k -5", "set", "k -5", "");
    case("set k -5", "set", "k -5", "");
    case("get -sort=false k", "get", "k", "sort=false");
    case("user grant u --roles a --roles b", "grant", "u", "roles=a roles=b");
    case("exec-watch -r / -- sh -c x", "exec-watch", "/ -- sh -c x", "recursive=true");
    case("exec-watch / -- sh -c x", "exec-watch", "/ -- sh -c x", "");
    case("set k -- -v", "set", "k -v", "");
    case("rm k --with-value -x", "rm", "k", "with-value=-x");
    case("-- ls", "ls", "", "");
}

#[test]
fn etcdctl_v2_command_line_errors_are_those_of_etcd() {
    for (line, exit, error) in [
        ("foo", 3, "No help topic for 'foo'"),
        ("user foo", 3, "No help topic for 'foo'"),
        ("help foo", 3, "No help topic for 'foo'"),
        ("-", 3, "No help topic for '-'"),
        ("--foo", 1, "flag provided but not defined: -foo"),
        ("---", 1, "bad flag syntax: ---"),
        ("--output", 1, "flag needs an argument: -output"),
        ("--timeout x ls", 1, "invalid value \"x\" for flag -timeout: parse error"),
        ("--output a -o b ls", 1, "Cannot use two forms of the same flag: o output"),
        ("get --sort=maybe k", 1, "invalid boolean value \"maybe\" for -sort: parse error"),
        (
            "set --ttl 99999999999999999999 k",
            1,
            "invalid value \"99999999999999999999\" for flag -ttl: value out of range",
        ),
        ("ls -rp", 1, "flag provided but not defined: -rp"),
        ("ls -r --recursive", 1, "Cannot use two forms of the same flag: r recursive"),
    ] {
        let answer = run(line).unwrap_err();
        assert_eq!((answer.exit, answer.error.as_deref()), (exit, Some(error)), "{line}");
        assert_eq!(answer.out.is_empty(), exit == 3, "{line}");
    }
}

#[test]
fn etcdctl_v2_help_needs_no_server() {
    for (line, part) in [
        ("", "\nGLOBAL OPTIONS:\n   --debug                          output cURL"),
        ("help", "\n   help, h         Shows a list"),
        (
            "get -h",
            "USAGE:\n   etcdctl get [command options] <key>\n\nOPTIONS:\n   --sort        returns",
        ),
        ("help rmdir", "USAGE:\n   etcdctl rmdir <key>\n"),
        ("user", "USAGE:\n   etcdctl user command [command options] [arguments...]\n"),
        ("user help", "USAGE:\n   etcdctl user [global options] command"),
        ("user help add", "NAME:\n   etcdctl user add - add a new user"),
        ("-v", "etcdctl version: 3.5.16\nAPI version: 2\n"),
    ] {
        let Answer { out, error, exit } = run(line).unwrap_err();
        assert!(out.contains(part), "{line}: {out}");
        assert_eq!((error, exit), (None, 0), "{line}");
    }
}
