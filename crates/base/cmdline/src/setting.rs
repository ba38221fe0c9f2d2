//! The value of a flag, as a member reports it.

use serde::{Deserialize, Serialize};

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
