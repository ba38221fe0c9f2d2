//! The commands of the group `pki`, and `check tls`. The crate [`pki`] does the work.

use std::path::{Path, PathBuf};

use cmdline::{Failure, Flag, Flags, Kind, flag, group, leaf};
use gotext::shell_quote;
use pki::{ClientOptions, InitOptions, Party, Pki, Step, format_time};
use serde_json::json;

use crate::output::Format;
use crate::spec::Command;
use crate::{Invocation, Outcome, exposure, print, print_error, work_tree};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    AddClient,
    AddMember,
    AutoJoin,
    Check,
    Init,
    List,
    Renew,
    Revoke,
    RotateCa,
    SetPeerUrls,
    UpdateSettings,
}

const DAYS: Flag = flag("days", Kind::Uint, "730", "lifetime of the certificates");
const SAN: Flag = flag(
    "san",
    Kind::List,
    "",
    "further host names or IP addresses of the members, such as that of a load balancer",
);

const INIT: &[Flag] = &[
    flag("ca-days", Kind::Uint, "3650", "lifetime of the CAs"),
    DAYS,
    flag("initial-cluster", Kind::Text, "", "names and https peer URLs of all members; required"),
    flag(
        "install-dir",
        Kind::Text,
        "/etc/etcd/pki",
        "place of a member's folder on its machine; {name} stands for its name",
    ),
    SAN,
];
const ADD_CLIENT: &[Flag] = &[
    DAYS,
    flag(
        "no-common-name",
        Kind::Bool,
        "false",
        "name no user, as the gRPC proxy and the JSON gateway require",
    ),
    flag(
        "san",
        Kind::List,
        "",
        "host names or IP addresses at which a proxy serves its own clients",
    ),
];
const ADD_MEMBER: &[Flag] =
    &[DAYS, flag("peer-urls", Kind::Text, "", "the member's https peer URLs; required"), SAN];
const RENEW: &[Flag] = &[
    flag("ca-cert", Kind::Text, "", "renew these certificate files of another tool, with this CA"),
    flag("ca-key", Kind::Text, "", "the key of --ca-cert"),
    flag("days", Kind::Uint, "0", "lifetime of the certificates (default: as before)"),
    SAN,
];

pub(crate) fn commands() -> Command {
    let commands = vec![
        leaf(
            "add-client",
            " <folder> <name>",
            "Creates a client's certificate",
            ADD_CLIENT,
            |call| run(call, Action::AddClient),
        ),
        leaf(
            "add-member",
            " <folder> <name> --peer-urls <URLs>",
            "Creates the certificates and settings of a further member",
            ADD_MEMBER,
            |call| run(call, Action::AddMember),
        ),
        leaf(
            "auto-join",
            " <folder> [environment file...]",
            "Gives each member a certificate for root, and the settings to join by itself",
            &[],
            |call| run(call, Action::AutoJoin),
        ),
        check_command("check"),
        leaf(
            "init",
            " <folder> --initial-cluster <members>",
            "Creates the CAs, a folder for each member, and the client root",
            INIT,
            |call| run(call, Action::Init),
        ),
        leaf("list", " <folder>", "Shows the certificates, and when they expire", &[], |call| {
            run(call, Action::List)
        }),
        leaf(
            "renew",
            " <folder> [name...] | --ca-cert <file> --ca-key <file> <file>...",
            "Renews certificates with their keys",
            RENEW,
            |call| run(call, Action::Renew),
        ),
        leaf(
            "revoke",
            " <folder> <name>",
            "Revokes all certificates of a member or client",
            &[],
            |call| run(call, Action::Revoke),
        ),
        leaf(
            "rotate-ca",
            " <folder> trust|sign|finish",
            "Replaces both CAs, in these three steps",
            &[],
            |call| run(call, Action::RotateCa),
        ),
        leaf(
            "set-peer-urls",
            " <folder> <name=URL,...> [environment file...]",
            "Changes the addresses of members in their certificates and settings",
            &[],
            |call| run(call, Action::SetPeerUrls),
        ),
        leaf(
            "update-settings",
            " <folder> [environment file...]",
            "Writes the current list of members into their settings",
            &[],
            |call| run(call, Action::UpdateSettings),
        ),
    ];
    group("pki", "Creates, renews and checks the certificates of a cluster", commands)
}

pub(crate) fn check_command(name: &'static str) -> Command {
    let short = "Tells which TLS handshakes would succeed, and where retcd differs from etcd";
    Command {
        long: "Tries the TLS handshakes between members and clients, without the network, and reports certificates that only etcd accepts.\n\n\
               Each argument is a folder of 'etcdutl pki', a PEM file, or a file with the variables or flags of a member or of etcdctl:\n\
               a configuration file, an environment file, a systemd unit or kubeadm's etcd.yaml. Flags of both can also follow --.",
        ..leaf(name, " <folder or file>... [-- <flags>]", short, &[], |call| {
            run(call, Action::Check)
        })
    }
}

fn run(invocation: &Invocation<'_>, action: Action) -> Outcome {
    let (flags, is_json) = (&invocation.flags, Format::of(invocation)? == Format::Json);
    let arguments: Result<Vec<_>, _> =
        invocation.arguments.iter().cloned().map(String::from_utf8).collect();
    let arguments = arguments.map_err(|_| Failure::arguments("an argument is not UTF-8"))?;
    let (hosts, new_days) =
        (flags.list("san"), flags.is_given("days").then(|| days(flags, "days")).transpose()?);
    match (action, &arguments[..]) {
        (Action::Init, [folder]) => init(folder, flags),
        (Action::AddClient, [folder, name]) => {
            let options = ClientOptions {
                is_anonymous: flags.bool("no-common-name"),
                hosts,
                days: days(flags, "days")?,
            };
            change(folder, |pki| pki.add_client(name, &options), "")
        }
        (Action::AddMember, [folder, name]) => {
            let (text, days) = (required(flags, "peer-urls")?, days(flags, "days")?);
            let urls = address::Url::parse_list(&text).map_err(Failure::arguments)?;
            let mut pki = Pki::open(Path::new(folder)).map_err(Failure::error)?;
            pki.add_member(name, &urls, &hosts, days).map_err(Failure::error)?;
            let next = if pki.has_auto_join() {
                "With the settings in its etcd.env, the member joins the cluster when it starts.\n"
                    .to_owned()
            } else {
                format!(
                    "If the member is not in the cluster yet, run this before you start it: etcdctl member add {name} --peer-urls {}\n",
                    shell_quote(&text)
                )
            };
            commit(pki, folder, &next)
        }
        (Action::AutoJoin, [folder, files @ ..]) => {
            let next = if files.is_empty() {
                "If Ansible manages the members, the playbook sets up auto-join. Otherwise, wait until the cluster runs, and append each member's auto-join.env to its settings. The settings apply from each member's next start.\n"
            } else {
                "The settings apply from each member's next start.\n"
            };
            change(folder, |pki| pki.enable_auto_join(&to_paths(files)), next)
        }
        (Action::SetPeerUrls, [folder, members, files @ ..]) => {
            let members = address::parse_initial_cluster(members).map_err(|error| {
                Failure::arguments(format!("write the members as NAME=URL,NAME=URL: {error}"))
            })?;
            change(folder, |pki| pki.set_peer_urls(&members, &to_paths(files)), "")
        }
        (Action::UpdateSettings, [folder, files @ ..]) => {
            change(folder, |pki| pki.update_settings(&to_paths(files)), "")
        }
        (Action::Renew, [first, ..])
            if flags.is_given("ca-cert")
                || flags.is_given("ca-key")
                || Path::new(first).is_file() =>
        {
            renew_files(&arguments, flags, new_days)
        }
        (Action::Renew, [folder, names @ ..]) => {
            change(folder, |pki| pki.renew(names, &hosts, new_days), "")
        }
        (Action::Revoke, [folder, name]) => change(folder, |pki| pki.revoke(name), ""),
        (Action::RotateCa, [folder, name]) => {
            let step = Step::ALL.into_iter().find(|step| step.name() == name);
            let step =
                step.ok_or_else(|| Failure::arguments("the steps are trust, sign and finish"))?;
            change(folder, |pki| pki.rotate(step), "")
        }
        (Action::List, [folder]) => list(folder, is_json),
        (Action::Check, [_, ..]) => check(&arguments, is_json),
        _ => Err(Failure::arguments(format!(
            "wrong number of arguments\n{}",
            crate::help::usage(&invocation.path)
        ))),
    }
}

fn to_paths(files: &[String]) -> Vec<PathBuf> {
    files.iter().map(PathBuf::from).collect()
}

fn required(flags: &Flags, name: &str) -> Result<String, Failure> {
    Some(flags.text(name))
        .filter(|text| !text.is_empty())
        .ok_or_else(|| Failure::arguments(format!("--{name} is required")))
}

fn days(flags: &Flags, name: &str) -> Result<u32, Failure> {
    let days = u32::try_from(flags.int(name)).ok().filter(|days| (1..=36_500).contains(days));
    days.ok_or_else(|| Failure::arguments(format!("--{name} must be between 1 and 36500")))
}

fn init(folder: &str, flags: &Flags) -> Outcome {
    let options = InitOptions {
        members: address::parse_initial_cluster(&required(flags, "initial-cluster")?)
            .map_err(Failure::arguments)?,
        hosts: flags.list("san"),
        install_dir: flags.text("install-dir"),
        days: days(flags, "days")?,
        ca_days: days(flags, "ca-days")?,
    };
    let next = format!(
        "A member's folder goes to {}, owned by the member's user; etcd.env has its settings.\nKeep {folder} private, and back it up after each change: it has the CA keys and the revocations.\n",
        options.install_dir,
    );
    commit(Pki::init(Path::new(folder), options).map_err(Failure::error)?, folder, &next)
}

fn change(
    folder: &str,
    change: impl FnOnce(&mut Pki) -> Result<(), pki::Error>,
    next: &str,
) -> Outcome {
    let mut pki = Pki::open(Path::new(folder)).map_err(Failure::error)?;
    change(&mut pki).map_err(Failure::error)?;
    commit(pki, folder, next)
}

fn commit(pki: Pki, folder: &str, next: &str) -> Outcome {
    pki.warnings.iter().for_each(|warning| print_error(&format!("Warning: {warning}\n")));
    let rotation = rotation_note(&pki, folder);
    let files = copy_note("settings", pki.updated_files());
    let mut place = None;
    let keys = pki.keys_of_new_cas();
    for key in &keys {
        let found = work_tree::place_for_new(key);
        place =
            Some(found.map_err(|danger| Failure::error(format!("no key was created: {danger}")))?);
    }
    let changed = pki.commit().map_err(Failure::error)?;
    if let Some(place) = place {
        exposure::protect(&place, Path::new(folder), &keys);
    }
    exposure::warn(Path::new(folder));
    let folders = copy_note("folders", changed.iter().map(PathBuf::as_path));
    if folders.is_empty() && files.is_empty() {
        print("No folder or setting has changed.\n")?;
    }
    print(&format!("{folders}{files}{next}{rotation}"))
}

fn copy_note<'a>(kind: &str, paths: impl Iterator<Item = &'a Path>) -> String {
    let lines: String = paths.map(|path| format!("  {}\n", path.display())).collect();
    if lines.is_empty() {
        lines
    } else {
        format!(
            "These {kind} have changed:\n{lines}If Ansible manages the members, let the playbook send the members' {kind}, at the step of the manual that says so. Copy all other {kind} to their machines yourself, unless this machine uses them. A member's user must be able to read its files.\n"
        )
    }
}

fn rotation_note(pki: &Pki, folder: &str) -> String {
    let note = |step: Step| {
        format!(
            "The CAs are being replaced. Restart clients, and members that run etcd: they read CA files only once.\n\
             When every member and client uses its current files, run: etcdutl pki rotate-ca {} {}\n",
            shell_quote(folder),
            step.name()
        )
    };
    pki.pending_step().map(note).unwrap_or_default()
}

fn renew_files(files: &[String], flags: &Flags, days: Option<u32>) -> Outcome {
    if flags.is_given("san") {
        return Err(Failure::arguments(
            "--san needs a folder of 'etcdutl pki init'; other certificates keep their names",
        ));
    }
    let (files, ca, key) =
        (to_paths(files), required(flags, "ca-cert")?, required(flags, "ca-key")?);
    // The next copy from the folder would undo this renewal.
    if Path::new(&key).with_file_name("state.json").exists() {
        return Err(Failure::arguments(
            "this CA is from 'etcdutl pki init': pass its folder instead of files",
        ));
    }
    let lines =
        pki::renew_files(&files, Path::new(&ca), Path::new(&key), days).map_err(Failure::error)?;
    print(&format!("{}\n", lines.join("\n")))
}

fn list(folder: &str, is_json: bool) -> Outcome {
    let pki = Pki::open(Path::new(folder)).map_err(Failure::error)?;
    exposure::warn(Path::new(folder));
    exposure::warn_of_encrypted_members(Path::new(folder));
    let (mut table, mut documents) = (Vec::new(), Vec::new());
    for pki::Row { file, certificate, status } in pki.list().map_err(Failure::error)? {
        let (expires, hosts) = (format_time(certificate.validity.not_after), certificate.hosts());
        documents.push(json!({ "file": file, "subject": certificate.subject, "serial": certificate.serial, "hosts": hosts, "expires": expires, "status": status }));
        table.push(vec![
            file,
            status.to_owned(),
            expires,
            hosts.join(" ").escape_debug().to_string(),
        ]);
    }
    print(&match is_json {
        true => format!("{}\n", json!(documents)),
        false => {
            gotext::format_table(&["file", "status", "expires", "hosts"], &table)
                + &rotation_note(&pki, folder)
        }
    })
}

fn check(arguments: &[String], is_json: bool) -> Outcome {
    let findings =
        parties(arguments).and_then(|parties| pki::check(&parties)).map_err(Failure::error)?;
    let line = |pki::Finding { outcome, subject, reason }: &pki::Finding| {
        format!(
            "{:10}{subject}{}{reason}\n",
            format!("{outcome:?}").to_uppercase(),
            if reason.is_empty() { "" } else { ": " }
        )
    };
    print(&if is_json {
        format!("{}\n", json!(findings))
    } else {
        findings.iter().map(line).collect()
    })?;
    match findings.iter().filter(|finding| finding.outcome == pki::Outcome::Failed).count() {
        0 => Ok(()),
        count => Err(Failure::error(format!("{count} of the checks failed"))),
    }
}

fn parties(arguments: &[String]) -> Result<Vec<Party>, pki::Error> {
    let (paths, flags) = arguments
        .split_at(arguments.iter().take_while(|argument| !argument.starts_with("--")).count());
    let mut files = Vec::new();
    for name in paths {
        let path = Path::new(name);
        match [path.join("etcd.env"), path.join("etcdctl.env")]
            .into_iter()
            .find(|file| file.exists())
        {
            None if path.is_dir() => files.extend(Pki::open(path)?.environment_files()),
            file => files.push((name.clone(), file.unwrap_or(path.to_owned()))),
        }
    }
    let of_flags = (!flags.is_empty())
        .then(|| Party::from_words("the flags".to_owned(), flags.iter().cloned()));
    files.into_iter().map(|(label, path)| Party::from_file(label, &path)).chain(of_flags).collect()
}
