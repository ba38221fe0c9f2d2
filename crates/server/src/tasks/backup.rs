//! Scheduled backups.

use std::sync::Arc;

use crate::state::Server;

pub(crate) async fn run(_server: Arc<Server>) {}
