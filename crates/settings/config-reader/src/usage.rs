//! The texts of `--help`: the usage, which also goes with errors, and the list of flags.

use std::fmt::Write as _;

use super::gates::GATES;
use super::table::{ALIASES, FLAGS, Support};
use config::versions::Versions;

/// Printed to stderr with an error of usage, and with `--help`.
pub const USAGE: &str = "Usage:

  etcd [flags]
    Start a member.

  etcd --version
    Print the version.

  etcd -h | --help
    Print this, and every flag.

  etcd --config-file FILE
    Start a member as the file says; other flags and the environment are ignored.

  etcd ask-peers [flags]
    Ask the other members whether this one has run before, and print the result.

  etcd gateway
  etcd grpc-proxy
    Run a proxy.
";

/// Precedes the list of flags.
const LONG_HELP_HEADER: &str =
    "Flags (each has an environment variable: --data-dir is ETCD_DATA_DIR):\n";

/// Lists every flag with its default, grouped by whether it is supported; then the feature gates and the old names.
#[must_use]
pub fn long_help() -> String {
    let mut text = String::from(LONG_HELP_HEADER);
    let mut list = |title: &str, support: Support| {
        let _ = writeln!(text, "\n{title}:\n");
        for flag in FLAGS.iter().filter(|flag| flag.support == support) {
            let versions = match flag.versions {
                _ if flag.is_retcd_only => " (retcd only)".to_owned(),
                Versions::ALL => String::new(),
                some => format!(" ({some})"),
            };
            let (name, default, help) = (flag.name, flag.default, flag.help);
            let _ = writeln!(text, "  --{name} '{default}'{versions}\n    {help}");
        }
    };
    list("Supported", Support::Full);
    list("Accepted and ignored", Support::Ignored);
    let _ = writeln!(text, "\nFeature gates, for --feature-gates A=true,B=false:\n");
    for gate in GATES {
        let (name, stage, default, help) = (gate.name, gate.stage.name(), gate.default, gate.help);
        let _ = writeln!(text, "  {name}=true|false ({stage} - default={default})\n    {help}");
    }
    let _ = writeln!(text, "\nOld names of flags above:\n");
    for alias in ALIASES {
        let _ = writeln!(text, "  --{} ({}): --{}", alias.old, alias.versions.span(), alias.new);
    }
    text
}
