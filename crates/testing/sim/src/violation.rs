//! Violations that the simulators report.

use std::any::Any;

/// A check that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Name of the check.
    pub check: &'static str,
    /// Description of the failure.
    pub detail: String,
}

impl Violation {
    /// Turns a panic of the code under test into a violation.
    pub(crate) fn of_panic(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<&str>().map(|&text| text.to_owned());
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
        Self { check: "no panic", detail: text.unwrap_or_default() }
    }
}

/// Returns a violation as an error.
pub(crate) fn broken<T>(check: &'static str, detail: String) -> Result<T, Violation> {
    Err(Violation { check, detail })
}
