//! Runs an etcd member inside a Rust application, for tests and for products that ship as one binary.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let member = retcd::Member::builder().data_dir("/var/lib/app/etcd").start().await?;
//! member.ready().await?;
//! member.client().await?.put("greeting", "hello").await?;
//! member.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A [`Builder`] has the settings, and starts a [`Member`]. [`start_cluster`] starts several members that form one cluster. The
//! manual's page `docs/reference/embedding.md` shows both.
//!
//! # Compatibility
//!
//! Code that builds with one release of this crate builds with every later one. That covers all that it re-exports, such as [`client`] and
//! [`config`]. The other crates of the workspace are internal. [`config::Config`] gains fields, so start from the builder or
//! from `Config::new` instead of listing them all.
//!
//! # Features
//!
//! `s3`, `backup-compression` (which includes encryption) and `tracing` are on by default. A member that is configured to use a feature
//! that was left out does not start.
//!
//! # Ownership
//!
//! Each member has its own threads, including a tokio runtime. So it keeps running while the application blocks its own runtime or
//! pauses its clock, and no task outlives it. [`Member`] is a handle: dropping it stops the member.
//!
//! The process belongs to the application. This crate handles no signal, notifies no service manager, changes no resource limit, and
//! installs no allocator, panic hook or log subscriber. Members log through `tracing`.
//!
//! # Failures
//!
//! A member that cannot trust its state stops, and [`Member::stopped`] returns the reason. The application and the other members keep
//! running. This includes a panic in one of the member's stages or background tasks, unless the application aborts on panic.

mod builder;
mod error;
mod member;
mod supervisor;

pub use builder::{Builder, start_cluster};
pub use client;
pub use error::Error;
pub use member::Member;
pub use proto::{authpb, etcdserverpb, membershippb, mvccpb, v3electionpb, v3lockpb};
pub use server::{Failure, config};

#[cfg(test)]
mod tests;
