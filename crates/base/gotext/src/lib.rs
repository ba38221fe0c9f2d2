//! Values as text, in the forms of Go: numbers, strings, durations, byte sizes, times, tables and system errors. etcd's flags,
//! logs and outputs use them.
//!
//! | | Form | Upstream |
//! | --- | --- | --- |
//! | [`parse_duration`], [`format_duration`] | `1h2m3.5s` | Go's `time` package |
//! | [`format_ago`] | `2 seconds ago` | go-humanize |
//! | [`format_bytes`] | `25 kB` | go-humanize |
//! | [`parse_time`], [`format_time`] | `2026-11-22T15:32:06.5Z` | a time in Go's JSON (RFC 3339) |
//! | [`format_time_micros`] | `2026-11-22T15:32:06.500000Z` | etcd's log |
//! | [`format_table`] | `\| 44dfe7db \|` | tablewriter |
//! | [`strconv`] | `"a\n"`, `0x10` | Go's `strconv` package |
//! | [`system_error()`] | `connection refused` | Go's `syscall` package |
//!
//! The other functions read sizes and durations as people write them, and make text safe for terminals and shells.

mod duration;
mod escape;
mod lenient;
mod shell;
mod size;
pub mod strconv;
mod system_error;
mod table;
mod time;

pub use duration::{DurationError, format_ago, format_duration, parse_duration};
pub use escape::{escape_controls, is_control};
pub use lenient::{parse_lenient_duration, parse_size, suggest_duration};
pub use shell::shell_quote;
pub use size::format_bytes;
pub use system_error::system_error;
pub use table::{format_table, format_table_with_left};
pub use time::{format_time, format_time_micros, parse_time};
