//! The settings in force on a member.

use serde::{Deserialize, Serialize};

/// All settings of a member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// A setting for each flag. Empty for a member that is embedded in another program.
    pub settings: Vec<Setting>,
    /// Why the last reload changed nothing, if it failed.
    pub reload_error: Option<String>,
}

/// The value of a flag.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setting {
    /// Name of the flag.
    pub name: String,
    /// The value, without secrets.
    pub value: String,
    /// `default`, `flag`, `environment`, `config-file` or `runtime-config-file`.
    pub source: String,
    /// Whether `--runtime-config-file` can change it.
    pub is_reloadable: bool,
}
