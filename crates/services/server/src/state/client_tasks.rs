//! Tasks that outlive the client requests that started them, but not the member: open WebSockets, and candidates that leave their queue.

use locks::Mutex;
use tokio::task::JoinSet;

/// The tasks; `None` once the member has stopped.
#[derive(Debug)]
pub(crate) struct ClientTasks(Mutex<Option<JoinSet<()>>>);

impl Default for ClientTasks {
    fn default() -> Self {
        Self(Mutex::new(Some(JoinSet::new())))
    }
}

impl ClientTasks {
    /// Starts a task, unless the member has stopped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *self.0.lock() {
            // Remove finished tasks.
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task);
        }
    }

    /// Aborts all tasks.
    pub(crate) async fn shutdown(&self) {
        let tasks = self.0.lock().take();
        tasks.unwrap_or_default().shutdown().await;
    }
}
