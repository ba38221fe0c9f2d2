//! Log lines of the core, for logs and for tests that compare whole histories.
//!
//! The core writes no log itself. It passes texts on unformatted, and only if the tracer wants the level, so a
//! disabled level costs one branch.

use std::{fmt, sync::Arc};

/// Level of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Each step of replication.
    Debug,
    /// Elections, terms, configurations, snapshots.
    Info,
    /// Events that should be rare.
    Warn,
    /// Events that should not happen.
    Error,
}

/// Receives the core's log lines.
pub trait Trace: Send + Sync {
    /// Returns whether lines of this level are wanted.
    fn enabled(&self, level: Level) -> bool;

    /// Takes one line, without a line end.
    fn line(&self, level: Level, text: fmt::Arguments<'_>);
}

/// A tracer that discards all lines.
#[derive(Clone, Copy, Debug, Default)]
pub struct Silent;

impl Trace for Silent {
    fn enabled(&self, _level: Level) -> bool {
        false
    }

    fn line(&self, _level: Level, _text: fmt::Arguments<'_>) {}
}

/// The tracer that one core and its log share.
pub type SharedTrace = Arc<dyn Trace>;

/// Reports one line: `trace!(tracer, Info, "{} became leader", id)`.
macro_rules! trace {
    ($tracer:expr, $level:ident, $($text:tt)+) => {
        if $tracer.enabled($crate::trace::Level::$level) {
            $tracer.line($crate::trace::Level::$level, format_args!($($text)+));
        }
    };
}
pub(crate) use trace;
