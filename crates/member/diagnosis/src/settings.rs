//! The settings in force on a member.

pub use cmdline::Setting;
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
