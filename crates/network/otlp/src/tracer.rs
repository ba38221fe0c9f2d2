//! Creates spans, and collects their attributes and events until they end.

use std::borrow::Cow;
use std::num::{NonZeroU64, NonZeroU128};
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use http::HeaderMap;
use locks::{Mutex, MutexGuard};

use crate::context::{Context, SpanId, TraceId};
use crate::queue::Queue;
use crate::sampler::{Decision, Sampler};
use crate::span::{ENTRIES_MAX, Event, Kind, Record, Scope, Value, cut};

/// Creates spans. Clones share the queue.
#[derive(Debug, Clone)]
pub struct Tracer {
    sampler: Sampler,
    queue: Arc<Queue>,
}

impl Tracer {
    pub(crate) fn new(sampler: Sampler, queue: Arc<Queue>) -> Self {
        Self { sampler, queue }
    }

    /// Starts the span of a call that this process serves, below the caller's span if the headers name one. If the
    /// trace is not recorded, returns [`Span::NONE`] without calling `name`.
    pub fn serve(
        &self,
        scope: Scope,
        name: impl FnOnce() -> Cow<'static, str>,
        headers: &HeaderMap,
    ) -> Span {
        let caller = Context::of_headers(headers);
        let context = match (self.sampler.decide(caller.as_ref(), new_trace), &caller) {
            (Decision::Begin(trace), _) => Context::root(trace, new_span()),
            (Decision::Join, Some(caller)) => caller.child(new_span()),
            (Decision::Discard, _) | (Decision::Join, None) => return Span::NONE,
        };
        let parent = caller.map(|caller| caller.span);
        self.begin(scope, name(), Kind::Server, context, parent)
    }

    fn begin(
        &self,
        scope: Scope,
        name: Cow<'static, str>,
        kind: Kind,
        context: Context,
        parent: Option<SpanId>,
    ) -> Span {
        let start_unix_ns = unix_ns();
        let record = Record {
            scope,
            name,
            kind,
            context,
            parent,
            is_parent_remote: parent.is_some() && kind == Kind::Server,
            start_unix_ns,
            end_unix_ns: 0,
            attributes: Vec::new(),
            events: Vec::new(),
            error: None,
        };
        let span_events =
            Arc::new(SpanEvents { start_unix_ns, start: Instant::now(), events: Mutex::default() });
        Span(Some(Box::new(ActiveSpan { record, tracer: self.clone(), span_events })))
    }
}

/// A span, which ends when it is dropped. If its trace is not recorded it is empty, and all methods return at once.
#[derive(Debug, Default)]
pub struct Span(Option<Box<ActiveSpan>>);

#[derive(Debug)]
struct ActiveSpan {
    /// The record, without the events.
    record: Record,
    tracer: Tracer,
    span_events: Arc<SpanEvents>,
}

/// Start time and events of a span. Shared with its [`Parent`] handles, which can add events.
#[derive(Debug)]
struct SpanEvents {
    start_unix_ns: u64,
    /// Monotonic start time, to measure the duration.
    start: Instant,
    /// Guards the events; held only to add one, or to take all.
    events: Mutex<Vec<Event>>,
}

impl SpanEvents {
    fn now(&self) -> u64 {
        let lasted = u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.start_unix_ns.saturating_add(lasted)
    }

    fn add(&self, name: &'static str, attributes: Vec<(&'static str, Value)>) {
        let unix_ns = self.now();
        let mut events = self.lock();
        if events.len() < ENTRIES_MAX {
            events.push(Event { name, unix_ns, attributes });
        }
    }

    /// No code panics while it holds the lock, so poisoning can be ignored.
    fn lock(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock()
    }
}

impl Span {
    /// A span that records nothing.
    pub const NONE: Self = Self(None);

    /// Whether the span is recorded.
    #[must_use]
    pub fn is_recording(&self) -> bool {
        self.0.is_some()
    }

    /// Adds an attribute.
    pub fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        if let Some(live) = &mut self.0 {
            live.record.set(key, value.into());
        }
    }

    /// Marks the operation of this span as failed.
    pub fn fail(&mut self, message: &str) {
        if let Some(live) = &mut self.0 {
            live.record.error = Some(cut(message));
        }
    }

    /// Ends the span without exporting it.
    pub fn discard(mut self) {
        self.0 = None;
    }

    /// Returns a handle that creates child spans; `None` if the span is not recorded.
    #[must_use]
    pub fn parent(&self) -> Option<Parent> {
        self.0.as_ref().map(|live| Parent {
            tracer: live.tracer.clone(),
            context: live.record.context.clone(),
            span_events: Arc::clone(&live.span_events),
        })
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(live) = self.0.take() {
            let ActiveSpan { record, tracer, span_events } = *live;
            let end_unix_ns = span_events.now();
            let events = std::mem::take(&mut *span_events.lock());
            tracer.queue.push(Record { end_unix_ns, events, ..record });
        }
    }
}

/// A handle of a span, for code that runs within it. If the span has ended, further events are lost, but child spans
/// still work.
#[derive(Debug, Clone)]
pub struct Parent {
    tracer: Tracer,
    context: Context,
    span_events: Arc<SpanEvents>,
}

impl Parent {
    /// Starts a child span for a step within this process.
    #[must_use]
    pub fn child(&self, scope: Scope, name: &'static str) -> Span {
        let context = self.context.child(new_span());
        let parent = Some(self.context.span);
        self.tracer.begin(scope, Cow::Borrowed(name), Kind::Internal, context, parent)
    }

    /// Adds an event to the span.
    pub fn event(&self, name: &'static str) {
        self.span_events.add(name, Vec::new());
    }

    /// Adds an event with attributes to the span.
    pub fn event_with(&self, name: &'static str, attributes: Vec<(&'static str, Value)>) {
        self.span_events.add(name, attributes);
    }
}

fn new_trace() -> TraceId {
    TraceId(rand::random::<NonZeroU128>().get().to_be_bytes())
}

fn new_span() -> SpanId {
    SpanId(rand::random::<NonZeroU64>().get().to_be_bytes())
}

fn unix_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
