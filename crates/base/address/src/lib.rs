//! The URLs of members and clients, the member list of `--initial-cluster`, and percent-encoding.
//!
//! Names are looked up by the caller: `resolve` is a parameter.

mod initial_cluster;
pub mod percent;
mod url;

pub use initial_cluster::{check_initial_cluster, parse_initial_cluster};
pub use url::{Url, UrlError};
