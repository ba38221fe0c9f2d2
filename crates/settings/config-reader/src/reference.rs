//! Generates `docs/reference/flags.md` from the tables of flags, old names and feature gates.

use std::fmt::Write as _;

use config::version::Version;

use super::env::variable;
use super::gates::GATES;
use super::table::{ALIASES, FLAGS, Flag, KEY_ALIASES, Kind, LEGACY, Support};
use config::versions::Versions;

#[test]
fn flag_reference_page_is_current() {
    let mut text = String::new();
    let columns = ["Flag, variable and file key", "Type", "Default", "Versions", "Description"];
    table(&mut text, "Flags of a member", columns, FLAGS.iter().map(flag_row));

    let gates = GATES.iter().map(|gate| {
        let has_gate = |version: &Version| version.has_feature_gate(gate.name);
        let versions: Vec<_> =
            Version::EMULATED.into_iter().filter(has_gate).map(Version::major_minor).collect();
        let stage = gate.stage.name().to_lowercase();
        [
            code(gate.name),
            stage,
            code(&gate.default.to_string()),
            if gate.is_retcd_only { "**retcd only**".to_owned() } else { versions.join(", ") },
            gate.help.to_owned(),
        ]
    });
    table(
        &mut text,
        "Feature gates",
        ["Gate", "Stage", "Default", "Versions", "Description"],
        gates,
    );

    let aliases = ALIASES.iter().map(|alias| {
        let other_keys = KEY_ALIASES.iter().filter(|(key, old)| *old == alias.old && key != old);
        let keys = [alias.old].into_iter().chain(other_keys.map(|(key, _)| *key));
        [
            names(alias.old, keys).join("<br>"),
            alias.versions.to_string(),
            code(&format!("--{}", alias.new)),
        ]
    });
    table(
        &mut text,
        "Old names",
        ["Flag, variable and file key", "Versions", "Current name"],
        aliases,
    );

    let legacy: Vec<_> = LEGACY.iter().map(|name| code(&format!("--{name}"))).collect();
    text.push_str(
        "\n## Obsolete flags\n\nAs in etcd, the command line accepts and ignores these flags:\n",
    );
    writeln!(text, "{}.", legacy.join(", ")).unwrap();
    testenv::check_reference_page("reference/flags.md", &text);
}

fn flag_row(flag: &Flag) -> [String; 5] {
    let mut names = names(flag.name, flag.key).join("<br>");
    if flag.key_versions() != flag.versions {
        write!(names, " ({})", flag.key_versions()).unwrap();
    }
    let kind = match flag.kind {
        Kind::Text => "string".to_owned(),
        Kind::Bool => "boolean".to_owned(),
        Kind::Unsigned(_) | Kind::Signed => "integer".to_owned(),
        Kind::Duration => "duration".to_owned(),
        Kind::Urls => "URLs".to_owned(),
        Kind::List => "list".to_owned(),
        Kind::OneOf(words) => words.iter().map(|word| code(word)).collect::<Vec<_>>().join(", "),
    };
    let versions = match flag.versions {
        _ if flag.is_retcd_only => "**retcd only**".to_owned(),
        Versions::ALL => "all".to_owned(),
        some => some.to_string(),
    };
    let help = match flag.support {
        Support::Full => flag.help.to_owned(),
        Support::Ignored => format!("**Ignored.** {}", flag.help),
    };
    [names, kind, code(flag.default), versions, help]
}

/// Returns the flag, its variable and its keys.
fn names<'a>(name: &str, keys: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut names = vec![code(&format!("--{name}"))];
    // `ETCD_VERSION` sets nothing.
    if name != "version" {
        names.push(code(&variable(name)));
    }
    names.extend(keys.into_iter().map(|key| code(&format!("{key}:"))));
    names
}

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

fn table<const N: usize>(
    text: &mut String,
    heading: &str,
    columns: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) {
    writeln!(text, "\n## {heading}\n\n| {} |\n|{}", columns.join(" | "), " --- |".repeat(N))
        .unwrap();
    for row in rows {
        writeln!(text, "| {} |", row.map(|cell| cell.replace('|', "\\|")).join(" | ")).unwrap();
    }
}
