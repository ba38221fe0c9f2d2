//! The tasks of open WebSockets, which outlive their HTTP connections and must end when the member stops.

use locks::Mutex;
use tokio::task::JoinSet;

/// Tasks of open WebSockets. They outlive the requests that started them, but not the member.
#[derive(Debug, Default)]
pub(crate) struct WebSocketTasks(Mutex<JoinSet<()>>);

impl WebSocketTasks {
    pub(crate) fn spawn(&self, conversation: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.0.lock();
        // Remove finished tasks.
        while tasks.try_join_next().is_some() {}
        tasks.spawn(conversation);
    }

    /// Aborts all tasks.
    pub(crate) async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.0.lock());
        tasks.shutdown().await;
    }
}
