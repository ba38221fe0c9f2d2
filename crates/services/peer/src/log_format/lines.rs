//! Test support, also for the server: captures the log lines of a thread.

use std::fmt::Debug;
use std::sync::{Arc, LazyLock};

use locks::Mutex;
use tracing::Dispatch;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::DefaultGuard;

/// The first thread that reaches a log statement decides for all threads whether it is enabled. While only one subscriber exists,
/// `tracing` asks that thread's own subscriber, so a test without one would disable the statement. With two, it asks them all.
static SECOND_SUBSCRIBER: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Disabled));

/// Lines as text: the level, then each field, including `message=`. Lines of other threads are not captured.
#[derive(Debug, Clone, Default)]
pub struct Lines(Arc<Mutex<Vec<String>>>);

impl Lines {
    /// Captures lines from now on, until the guard is dropped.
    #[must_use]
    pub fn gather() -> (Self, DefaultGuard) {
        LazyLock::force(&SECOND_SUBSCRIBER);
        let lines = Self::default();
        let guard = tracing::subscriber::set_default(lines.clone());
        (lines, guard)
    }

    /// Returns the number of lines that contain all of these words.
    #[must_use]
    pub fn with(&self, words: &[&str]) -> usize {
        let lines = self.0.lock();
        lines.iter().filter(|line| words.iter().all(|word| line.contains(word))).count()
    }
}

impl tracing::Subscriber for Lines {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn event(&self, event: &tracing::Event<'_>) {
        struct Fields(String);
        impl Visit for Fields {
            fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
                self.0.push_str(&format!(" {field}={value:?}"));
            }
            fn record_str(&mut self, field: &Field, value: &str) {
                self.0.push_str(&format!(" {field}={value}"));
            }
        }
        let mut fields = Fields(event.metadata().level().to_string());
        event.record(&mut fields);
        self.0.lock().push(fields.0);
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

/// Unlike `NoSubscriber`, it keeps all levels off, so no thread reaches a log statement while it is the only subscriber.
struct Disabled;

impl tracing::Subscriber for Disabled {
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        false
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn event(&self, _: &tracing::Event<'_>) {}
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_captured_although_another_thread_logged_it_first() {
        let log = || tracing::info!("a line");
        let (lines, _guard) = Lines::gather();
        std::thread::spawn(log).join().unwrap();
        log();
        assert_eq!(lines.with(&["INFO", "a line"]), 1);
    }
}
