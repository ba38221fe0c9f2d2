use std::{cell::Cell, collections::VecDeque, sync::Arc, task::Waker, time::Duration};

use backend::schema::{Revision, RowKey};
use bytes::Bytes;
use proto::etcdserverpb::WatchCreateRequest;

use super::*;
use crate::{StorageError, row::NewRow};

const MINUTE: Duration = Duration::from_secs(60);

/// A history without a store: rows in the order of revisions.
#[derive(Default)]
struct FakeHistory {
    rows: Vec<(RowKey, Bytes)>,
    compacted: i64,
    asked_for_previous: Cell<usize>,
    /// Whether reading a previous pair fails.
    is_damaged: Cell<bool>,
}

impl History for FakeHistory {
    fn compact_revision(&self) -> i64 {
        self.compacted
    }

    fn rows(&self, from: i64, to: i64, each: &mut EachRow<'_>) -> Result<i64, StorageError> {
        for (key, value) in &self.rows {
            if (from..=to).contains(&key.revision.main)
                && key.revision.main >= self.compacted
                && each(*key, value)?.is_break()
            {
                break;
            }
        }
        Ok(self.compacted)
    }

    fn previous(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, StorageError> {
        if self.is_damaged.get() {
            return Err(StorageError::Replaced);
        }
        self.asked_for_previous.set(self.asked_for_previous.get() + 1);
        let rows = self.rows.iter().rev().filter(|(row, _)| row.revision.main <= revision);
        let mut of_key = rows.filter(|(_, value)| crate::row::key_of(value) == Ok(key));
        Ok(of_key.next().filter(|(row, _)| !row.is_tombstone).map(|(_, value)| value.clone()))
    }
}

/// A hub with its history, and helpers that describe the messages of a stream.
struct TestHub {
    hub: Hub,
    history: FakeHistory,
}

impl TestHub {
    fn new() -> Self {
        Self::with(Limits::default())
    }

    fn with(limits: Limits) -> Self {
        TestHub { hub: Hub::new(1, limits), history: FakeHistory::default() }
    }

    fn stream(&mut self) -> StreamId {
        self.hub.open_stream(Duration::ZERO, MINUTE)
    }

    fn create(&mut self, stream: StreamId, request: WatchCreateRequest) {
        let current = self.hub.current_revision();
        match WatchSpec::new(&request) {
            Ok(spec) => self.hub.create(stream, &spec, current),
            Err(refusal) => self.hub.refuse(stream, refusal, current),
        }
    }

    fn request_progress(&mut self, stream: StreamId) {
        self.hub.request_progress(stream, self.hub.current_revision());
    }

    /// Watches one key, and takes the confirmation.
    fn watch(&mut self, stream: StreamId, key: &'static str) -> i64 {
        self.create(stream, WatchCreateRequest { key: key.into(), ..Default::default() });
        let message = self.hub.poll(stream).unwrap();
        assert_eq!(message.body, Body::Created);
        message.watch_id
    }

    /// Publishes one revision: `+k` puts, `-k` deletes.
    fn write(&mut self, changes: &[&'static str]) {
        let revision = self.hub.current_revision() + 1;
        let mut events = Vec::new();
        for (sub, change) in (0i64..).zip(changes) {
            let (kind, key) = change.split_at(1);
            let at = Revision::new(revision, sub);
            let existed = self.history.previous(key.as_bytes(), revision).unwrap().is_some();
            let (event, row, row_key) = if kind == "+" {
                let value = format!("{key}{revision}");
                let create_revision = if existed { 1 } else { revision };
                let (event, row) = Event::put(&NewRow {
                    key: key.as_bytes(),
                    value: value.as_bytes(),
                    create_revision,
                    mod_revision: revision,
                    version: 1,
                    lease: 0,
                });
                (event, row, RowKey::put(at))
            } else {
                let (event, row) = Event::delete(key.as_bytes(), revision);
                (event, row, RowKey::tombstone(at))
            };
            self.history.rows.push((row_key, row));
            events.push(event);
        }
        self.history.asked_for_previous.set(0);
        self.hub.publish(&EventBatch { revision, events }, &self.history).unwrap();
    }

    fn catch_up(&mut self) {
        while self.hub.catch_up(&self.history, 100).unwrap() {}
    }

    /// Takes all queued messages, and describes each in a few words.
    fn drain(&mut self, stream: StreamId) -> Vec<String> {
        let mut messages = Vec::new();
        while let Some(message) = self.hub.poll(stream) {
            messages.push(describe(&message));
        }
        messages
    }
}

fn describe(message: &Message) -> String {
    let Message { watch_id, revision, body, .. } = message;
    let body = match body {
        Body::Created => "created".to_owned(),
        Body::Refused { reason } => format!("refused: {reason}"),
        Body::Canceled => "canceled".to_owned(),
        Body::Compacted { compact_revision } => format!("compacted {compact_revision}"),
        Body::Progress => "progress".to_owned(),
        Body::Events(_) => {
            let header = proto::etcdserverpb::ResponseHeader::default();
            let mut bytes = Vec::new();
            message.encode(&header, usize::MAX).pop().unwrap().write_to(&mut bytes);
            let response: proto::etcdserverpb::WatchResponse =
                prost::Message::decode(&*bytes).unwrap();
            let events = response.events.iter().map(|event| {
                let kv = event.kv.as_ref().unwrap();
                let sign = if event.r#type == 0 { '+' } else { '-' };
                let key = String::from_utf8_lossy(&kv.key).into_owned();
                let previous = event
                    .prev_kv
                    .as_ref()
                    .map_or(String::new(), |pair| format!("<{}", pair.mod_revision));
                format!("{sign}{key}@{}{previous}", kv.mod_revision)
            });
            events.collect::<Vec<_>>().join(" ")
        }
    };
    format!("{watch_id} r{revision} {body}")
}

#[test]
fn watch_ids_are_assigned_as_in_etcd() {
    let mut test = TestHub::new();
    let stream = test.stream();
    let create = |test: &mut TestHub, watch_id| {
        test.create(stream, WatchCreateRequest { key: "k".into(), watch_id, ..Default::default() });
        test.drain(stream).join("; ")
    };
    assert_eq!(create(&mut test, 0), "0 r1 created");
    assert_eq!(create(&mut test, 1), "1 r1 created");
    assert_eq!(create(&mut test, 0), "2 r1 created");
    assert_eq!(create(&mut test, -1), "-1 r1 created");
    let duplicate = "-1 r1 refused: mvcc: duplicate watch ID provided on the WatchStream";
    assert_eq!(create(&mut test, 1), duplicate);
    test.hub.cancel(stream, 1, 1);
    assert_eq!(test.drain(stream), ["1 r1 canceled"]);
    assert_eq!(create(&mut test, 1), "1 r1 created");
    test.hub.cancel(stream, 77, 1);
    assert!(test.drain(stream).is_empty());
}

#[test]
fn watch_create_refusal_keeps_the_stream_open() {
    let mut test = TestHub::new();
    let stream = test.stream();
    test.create(
        stream,
        WatchCreateRequest { key: "b".into(), range_end: "a".into(), ..Default::default() },
    );
    test.create(
        stream,
        WatchCreateRequest { key: "b".into(), range_end: "b".into(), ..Default::default() },
    );
    test.create(stream, WatchCreateRequest { start_revision: -1, ..Default::default() });
    assert_eq!(
        test.drain(stream),
        [
            "-1 r1 refused: mvcc: watcher range is empty",
            "-1 r1 refused: mvcc: watcher range is empty",
            "-1 r1 refused: etcdserver: mvcc: required revision has been compacted",
        ]
    );
    assert_eq!(test.watch(stream, "k"), 0);
    assert_eq!(test.hub.stats().watchers, 1);
}

#[test]
fn watch_events_go_to_watchers_of_the_key_or_range() {
    let mut test = TestHub::new();
    let stream = test.stream();
    for (key, range_end) in [("a", ""), ("a", "c"), ("b", "\0"), ("", "\0"), ("", "")] {
        test.create(
            stream,
            WatchCreateRequest {
                key: key.into(),
                range_end: range_end.into(),
                ..Default::default()
            },
        );
    }
    test.drain(stream);
    // The order of the watchers is arbitrary.
    let sorted = |test: &mut TestHub| {
        let mut messages = test.drain(stream);
        messages.sort();
        messages
    };
    test.write(&["+a"]);
    assert_eq!(sorted(&mut test), ["0 r2 +a@2", "1 r2 +a@2", "3 r2 +a@2"]);
    test.write(&["+b", "-a", "+c"]);
    assert_eq!(
        sorted(&mut test),
        ["0 r3 -a@3", "1 r3 +b@3 -a@3", "2 r3 +b@3 +c@3", "3 r3 +b@3 -a@3 +c@3"]
    );
    test.write(&["+\0"]);
    assert_eq!(test.drain(stream).len(), 2);
}

#[test]
fn watch_filters_drop_events_and_empty_messages() {
    let mut test = TestHub::new();
    let stream = test.stream();
    for filters in [vec![], vec![0], vec![1], vec![0, 1], vec![9]] {
        test.create(stream, WatchCreateRequest { key: "k".into(), filters, ..Default::default() });
    }
    test.drain(stream);
    test.write(&["+k"]);
    assert_eq!(test.drain(stream), ["0 r2 +k@2", "2 r2 +k@2", "4 r2 +k@2"]);
    test.write(&["-k"]);
    assert_eq!(test.drain(stream), ["0 r3 -k@3", "1 r3 -k@3", "4 r3 -k@3"]);
}

#[test]
fn watch_prev_kv_is_read_once_per_event() {
    let mut test = TestHub::new();
    let stream = test.stream();
    for _ in 0..3 {
        test.create(
            stream,
            WatchCreateRequest { key: "k".into(), prev_kv: true, ..Default::default() },
        );
    }
    test.watch(stream, "k");
    test.drain(stream);
    test.write(&["+k"]);
    assert_eq!(test.history.asked_for_previous.get(), 0, "a creation has none");
    assert_eq!(test.drain(stream), ["0 r2 +k@2", "1 r2 +k@2", "2 r2 +k@2", "3 r2 +k@2"]);
    test.write(&["+k"]);
    assert_eq!(test.history.asked_for_previous.get(), 1);
    assert_eq!(test.drain(stream), ["0 r3 +k@3<2", "1 r3 +k@3<2", "2 r3 +k@3<2", "3 r3 +k@3"]);
    test.write(&["-k"]);
    assert_eq!(test.drain(stream)[0], "0 r4 -k@4<3");
    let stats = test.hub.stats();
    assert_eq!((stats.watchers, stats.lagging, stats.events), (4, 0, 12));
}

#[test]
fn watch_starts_at_past_current_or_future_revision() {
    let mut test = TestHub::new();
    for _ in 0..4 {
        test.write(&["+k"]);
    }
    let stream = test.stream();
    for start_revision in [0, 3, 5, 6, 8] {
        test.create(
            stream,
            WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() },
        );
    }
    assert_eq!(test.drain(stream).len(), 5);
    test.catch_up();
    assert_eq!(test.drain(stream), ["1 r5 +k@3 +k@4 +k@5", "2 r5 +k@5"]);
    test.write(&["+k"]);
    test.write(&["+k"]);
    test.write(&["+k"]);
    let messages = test.drain(stream);
    for (watcher, first) in [(0, 6), (1, 6), (2, 6), (3, 6), (4, 8)] {
        let got: Vec<_> = messages
            .iter()
            .filter(|message| message.starts_with(&format!("{watcher} ")))
            .cloned()
            .collect();
        let expected: Vec<_> =
            (first..=8).map(|revision| format!("{watcher} r{revision} +k@{revision}")).collect();
        assert_eq!(got, expected);
    }
}

#[test]
fn watch_created_ahead_of_the_hub_gets_no_older_events() {
    let mut test = TestHub::new();
    let stream = test.stream();
    // The store is at revision 3, but the hub has only seen 1.
    let request = WatchCreateRequest { key: "k".into(), ..Default::default() };
    test.hub.create(stream, &WatchSpec::new(&request).unwrap(), 3);
    for _ in 0..3 {
        test.write(&["+k"]);
    }
    assert_eq!(test.drain(stream), ["0 r3 created", "0 r4 +k@4"]);
}

#[test]
fn watch_from_compacted_revision_is_canceled() {
    let mut test = TestHub::new();
    for _ in 0..5 {
        test.write(&["+k"]);
    }
    test.history.compacted = 4;
    let stream = test.stream();
    for start_revision in [3, 4, 6] {
        test.create(
            stream,
            WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() },
        );
    }
    test.catch_up();
    assert_eq!(
        test.drain(stream),
        [
            "0 r6 created",
            "1 r6 created",
            "2 r6 created",
            "0 r0 compacted 4",
            "1 r6 +k@4 +k@5 +k@6",
            "2 r6 +k@6"
        ]
    );
    // The id stays in use until it is canceled, and does not delay the progress of the others.
    test.create(stream, WatchCreateRequest { key: "k".into(), watch_id: 0, ..Default::default() });
    test.request_progress(stream);
    test.hub.cancel(stream, 0, 6);
    assert_eq!(test.drain(stream), ["3 r6 created", "-1 r6 progress", "0 r6 canceled"]);
    assert_eq!(test.hub.stats().watchers, 3);
}

#[test]
fn watch_slow_stream_catches_up_without_delaying_others() {
    let limits = Limits { queue_messages: 4, message_revisions: 3, ..Limits::default() };
    let mut test = TestHub::with(limits);
    let (slow, fast) = (test.stream(), test.stream());
    test.watch(slow, "k");
    test.watch(fast, "k");
    let mut messages = Vec::new();
    for _ in 0..10 {
        test.write(&["+k", "+j"]);
        messages.extend(test.drain(fast));
        test.catch_up();
    }
    assert_eq!(messages.len(), 10);
    assert_eq!(test.hub.stats().lagging, 1);
    assert!(!test.hub.has_room(slow));
    // There is nothing to do until the queue has room.
    assert!(!test.hub.needs_catch_up());
    test.request_progress(slow);
    let mut messages = test.drain(slow);
    assert!(test.hub.needs_catch_up());
    test.catch_up();
    messages.extend(test.drain(slow));
    assert_eq!(
        messages,
        [
            "0 r2 +k@2",
            "0 r3 +k@3",
            "0 r4 +k@4",
            "0 r5 +k@5",
            "0 r11 +k@6 +k@7 +k@8",
            "0 r11 +k@9 +k@10 +k@11",
            "-1 r11 progress"
        ]
    );
    assert_eq!(test.hub.stats().lagging, 0);
    test.write(&["+k"]);
    assert_eq!(test.drain(slow), ["0 r12 +k@12"]);
}

#[test]
fn watch_catch_up_combines_revisions_only_below_twice_the_window_size() {
    let mut test = TestHub::with(Limits { message_bytes: 1000, ..Limits::default() });
    // A delete has a small row, and a previous pair that is twice as large.
    let (put, delete) =
        (format!("+{}", "k".repeat(150)).leak(), format!("-{}", "k".repeat(150)).leak());
    for _ in 0..20 {
        test.write(&[put, "+a"]);
        test.write(&[put, "+a"]);
        test.write(&["+a", delete]);
    }
    let stream = test.stream();
    let all = WatchCreateRequest {
        range_end: "\0".into(),
        start_revision: 2,
        prev_kv: true,
        ..Default::default()
    };
    test.create(stream, all);
    test.catch_up();
    let mut revisions = Vec::new();
    while let Some(message) = test.hub.poll(stream) {
        let header = proto::etcdserverpb::ResponseHeader::default();
        let mut bytes = Vec::new();
        message.encode(&header, usize::MAX).pop().unwrap().write_to(&mut bytes);
        let response: proto::etcdserverpb::WatchResponse = prost::Message::decode(&*bytes).unwrap();
        assert!(bytes.len() < 2000 && response.events.len().is_multiple_of(2), "{}", bytes.len());
        revisions.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
    }
    assert_eq!(revisions, (2..62).flat_map(|revision| [revision; 2]).collect::<Vec<_>>());
    assert_eq!(test.hub.stats().lagging, 0);
}

#[test]
fn watch_catch_up_never_splits_a_revision() {
    let limits = Limits { message_revisions: 1, message_bytes: 1, ..Limits::default() };
    let mut test = TestHub::with(limits);
    for _ in 0..3 {
        test.write(&["+a", "+b", "+c"]);
    }
    let stream = test.stream();
    let all =
        WatchCreateRequest { range_end: "\0".into(), start_revision: 2, ..Default::default() };
    test.create(stream, all);
    while test.hub.catch_up(&test.history, 1).unwrap() {}
    assert_eq!(
        test.drain(stream),
        ["0 r4 created", "0 r4 +a@2 +b@2 +c@2", "0 r4 +a@3 +b@3 +c@3", "0 r4 +a@4 +b@4 +c@4"]
    );
}

const RESUMES: Client = Client { resumes: true, requires_leader: false };

impl TestHub {
    /// Returns the resume points of a stream, and whether its application could notice the end.
    fn resume_points(&self, id: StreamId, client: Client, compacted: i64) -> (String, bool) {
        let points = self.hub.resume_points(id, &[], client, compacted);
        let messages: Vec<String> = points.messages.iter().map(describe).collect();
        (messages.join(", "), points.is_noticeable)
    }

    /// Returns a hub at revision 5, with a stream whose watchers had their last events at the revisions 2, 3 and 5.
    fn with_events_at_2_3_5() -> (Self, StreamId) {
        let mut test = Self::new();
        let stream = test.stream();
        for key in ["quiet", "earlier", "busy"] {
            test.watch(stream, key);
        }
        for change in ["+quiet", "+earlier", "+other", "+busy"] {
            test.write(&[change]);
        }
        test.drain(stream);
        (test, stream)
    }
}

#[test]
fn watch_gets_a_resume_point_unasked_only_if_it_would_be_cancelled() {
    let (mut test, stream) = TestHub::with_events_at_2_3_5();
    test.create(stream, watch_from("future", 9));
    test.drain(stream);
    assert_eq!(test.resume_points(stream, RESUMES, -1), (String::new(), true));
    assert_eq!(test.resume_points(stream, RESUMES, 3), (String::new(), true));
    assert_eq!(test.resume_points(stream, RESUMES, 4), ("0 r5 progress".into(), true));
    let both = "0 r5 progress, 1 r5 progress";
    assert_eq!(test.resume_points(stream, RESUMES, 5), (both.into(), true));
    assert_eq!(test.resume_points(stream, Client::default(), 5), (String::new(), true));
    assert_eq!(test.drain(stream), [""; 0]);
}

#[test]
fn watch_stream_moves_unnoticed_only_if_it_has_asked_for_progress() {
    let (mut test, stream) = TestHub::with_events_at_2_3_5();
    test.create(stream, WatchCreateRequest { progress_notify: true, ..watch_from("asks", 5) });
    test.catch_up();
    test.drain(stream);
    assert_eq!(test.resume_points(stream, RESUMES, -1), ("3 r5 progress".into(), true));
    assert!(!test.resume_points(stream, Client { requires_leader: true, ..RESUMES }, 5).1);
    test.request_progress(stream);
    assert!(!test.resume_points(stream, RESUMES, 5).1);

    let (test, stream) = TestHub::with_events_at_2_3_5();
    assert!(test.resume_points(stream, Client { requires_leader: true, ..RESUMES }, 5).1);
}

/// Old clients resume at the revision of a progress message, and would get its event again.
#[test]
fn watch_resume_point_never_repeats_the_revision_of_an_event_from_history() {
    let mut test = TestHub::new();
    let stream = test.stream();
    for change in ["+earlier", "+last"] {
        test.write(&[change]);
    }
    for key in ["earlier", "last"] {
        test.create(stream, watch_from(key, 1));
    }
    test.catch_up();
    test.drain(stream);
    assert_eq!(test.resume_points(stream, RESUMES, i64::MAX).0, "0 r3 progress");
}

#[test]
fn watch_resume_points_skip_no_unsent_event() {
    let mut test = TestHub::with(Limits { queue_messages: 1, ..Limits::default() });
    let stream = test.stream();
    test.watch(stream, "quiet");
    test.watch(stream, "k");
    for change in ["+other", "+k"].repeat(9) {
        test.write(&[change]);
    }
    test.create(stream, watch_from("unconfirmed", 1));
    let points = |test: &TestHub, taken: &[Message]| {
        let points = test.hub.resume_points(stream, taken, RESUMES, i64::MAX);
        points.messages.iter().map(describe).collect::<Vec<_>>()
    };
    assert_eq!(points(&test, &[]), ["0 r19 progress", "1 r2 progress"]);
    let taken = [test.hub.poll(stream).unwrap()];
    assert_eq!(points(&test, &taken), ["0 r19 progress", "1 r2 progress"]);
    assert_eq!(points(&test, &[]), ["0 r19 progress", "1 r4 progress"]);
    // The queue takes four messages for each watcher, so the event at revision 19 did not fit.
    test.drain(stream);
    assert_eq!(points(&test, &[]), ["0 r19 progress", "1 r18 progress"]);
}

#[test]
fn watch_progress_request_is_answered_when_all_watchers_are_synced() {
    let mut test = TestHub::new();
    let stream = test.stream();
    test.request_progress(stream);
    assert!(test.drain(stream).is_empty(), "no watcher");
    test.watch(stream, "k");
    test.write(&["+k"]);
    test.request_progress(stream);
    assert_eq!(test.drain(stream), ["0 r2 +k@2", "-1 r2 progress"]);
    test.create(
        stream,
        WatchCreateRequest { key: "k".into(), start_revision: 2, ..Default::default() },
    );
    test.request_progress(stream);
    assert_eq!(test.drain(stream), ["1 r2 created"]);
    test.catch_up();
    assert_eq!(test.drain(stream), ["1 r2 +k@2", "-1 r2 progress"]);
    // A watcher with a future start revision gets progress only when the store reaches it.
    test.create(
        stream,
        WatchCreateRequest { key: "x".into(), start_revision: 3, ..Default::default() },
    );
    test.request_progress(stream);
    assert_eq!(test.drain(stream), ["2 r2 created", "0 r2 progress", "1 r2 progress"]);
    test.write(&["+y"]);
    assert_eq!(test.drain(stream), ["2 r3 progress"]);
    test.write(&["+y"]);
    assert!(test.drain(stream).is_empty(), "it was answered");
    // The lagging watcher leaves instead.
    test.create(stream, watch_from("k", 2));
    test.request_progress(stream);
    test.hub.cancel(stream, 3, 4);
    assert_eq!(test.drain(stream), ["3 r4 created", "3 r4 canceled", "-1 r4 progress"]);
}

#[test]
fn watch_progress_is_never_older_than_the_creation_of_a_watcher() {
    let mut test = TestHub::new();
    let stream = test.stream();
    test.watch(stream, "k");
    test.hub.request_progress(stream, 2);
    let request = WatchCreateRequest { key: "k".into(), ..Default::default() };
    test.hub.create(stream, &WatchSpec::new(&request).unwrap(), 3);
    test.write(&["+x"]);
    test.write(&["+x"]);
    assert_eq!(test.drain(stream), ["1 r3 created", "0 r2 progress", "1 r3 progress"]);
}

/// A client may have the answer to a write, and ask for progress, before the events of the write are published.
#[test]
fn watch_progress_request_waits_for_the_stores_revision() {
    let mut test = TestHub::new();
    let (stream, closed) = (test.stream(), test.stream());
    for stream in [stream, closed] {
        test.watch(stream, "k");
        for store_revision in [3, 2, 3] {
            test.hub.request_progress(stream, store_revision);
        }
    }
    assert!(test.drain(stream).is_empty(), "the store is at 3, the hub at 1");
    test.hub.close_stream(closed);
    let another = test.stream();
    test.watch(another, "k");
    test.write(&["+k"]);
    assert_eq!(test.drain(stream), ["0 r2 +k@2", "-1 r2 progress"]);
    test.write(&["+x"]);
    assert_eq!(test.drain(stream), ["-1 r3 progress"]);
    assert_eq!(test.drain(another), ["0 r2 +k@2"], "it did not ask");
    test.hub.request_progress(stream, 5);
    test.hub.resync(5);
    assert!(test.drain(stream).is_empty(), "its watcher has to catch up");
}

#[test]
fn watch_progress_notify_goes_to_idle_synced_watchers() {
    let mut test = TestHub::new();
    let stream = test.stream();
    for key in ["a", "b"] {
        test.create(
            stream,
            WatchCreateRequest { key: key.into(), progress_notify: true, ..Default::default() },
        );
    }
    test.watch(stream, "c");
    test.drain(stream);
    assert_eq!(test.hub.next_tick(), Some(MINUTE));
    test.hub.tick(MINUTE - Duration::from_millis(1));
    assert!(test.drain(stream).is_empty());
    test.hub.tick(MINUTE);
    assert_eq!(test.drain(stream), ["0 r1 progress", "1 r1 progress"]);
    test.write(&["+a"]);
    test.write(&["+z"]);
    test.hub.tick(MINUTE * 2);
    assert_eq!(test.drain(stream), ["0 r2 +a@2", "1 r3 progress"]);
    test.hub.tick(MINUTE * 3);
    assert_eq!(test.drain(stream), ["0 r3 progress", "1 r3 progress"]);
    assert_eq!(test.hub.next_tick(), Some(MINUTE * 4));
    test.hub.close_stream(stream);
    assert_eq!(test.hub.next_tick(), None);
}

#[test]
fn watch_progress_request_gets_one_answer_for_each_future_watcher() {
    let mut test = TestHub::new();
    let stream = test.stream();
    for start_revision in [2, 3, 4, 4] {
        test.create(stream, watch_from("k", start_revision));
    }
    test.request_progress(stream);
    // The next watcher takes the slot of this one, but not its answer.
    test.hub.cancel(stream, 3, 1);
    test.create(stream, watch_from("k", 4));
    test.drain(stream);
    for _ in 0..5 {
        test.write(&["+other"]);
    }
    assert_eq!(test.drain(stream), ["0 r2 progress", "1 r3 progress", "2 r4 progress"]);
}

#[test]
fn watch_progress_at_a_start_revision_follows_the_events_that_were_skipped() {
    let mut test = TestHub::new();
    let stream = test.stream();
    test.create(stream, watch_from("k", 2));
    test.request_progress(stream);
    test.drain(stream);
    let mut writer = TestHub::new();
    writer.write(&["+k"]);
    test.history = writer.history;
    test.hub.resync(2);
    assert!(test.drain(stream).is_empty());
    test.catch_up();
    assert_eq!(test.drain(stream), ["0 r2 +k@2", "0 r2 progress"]);
}

/// Opens a stream with a watcher of `k`, and returns its empty queue.
fn stream_with_queue(test: &mut TestHub) -> (StreamId, Arc<Queue>) {
    let queue = Arc::new(Queue::new(Arc::default()));
    let stream = test.hub.open_stream_with(Arc::clone(&queue), Duration::ZERO, MINUTE);
    test.watch(stream, "k");
    (stream, queue)
}

#[test]
fn watch_stream_that_waits_is_woken_once_by_a_message_or_its_end() {
    let mut test = TestHub::new();
    let (stream, queue) = stream_with_queue(&mut test);
    let take = || queue.take(10, &mut VecDeque::new(), Some(Waker::noop()));
    assert_eq!(take(), Taken::Open);
    test.write(&["+k"]);
    test.write(&["+k"]);
    assert_eq!(test.hub.take_wakers().len(), 1);
    assert_eq!(take(), Taken::Open);
    test.write(&["+k"]);
    assert!(test.hub.take_wakers().is_empty(), "it took messages, so it does not wait");
    assert_eq!([take(), take()], [Taken::Open; 2]);
    test.hub.close_stream(stream);
    assert_eq!(test.hub.take_wakers().len(), 1);
    assert_eq!(take(), Taken::Closed);
}

#[test]
fn watch_full_queue_asks_once_to_resume_the_hub_when_it_is_half_empty() {
    let mut test = TestHub::with(Limits { queue_messages: 4, ..Limits::default() });
    let (stream, queue) = stream_with_queue(&mut test);
    for _ in 0..5 {
        test.write(&["+k"]);
    }
    test.request_progress(stream);
    let taken = [(); 4].map(|()| queue.take(1, &mut VecDeque::new(), None));
    assert_eq!(taken, [Taken::Open, Taken::NeedsResume, Taken::Open, Taken::Open]);
    // The hub goes on before it learns of the room.
    test.write(&["+k"]);
    assert!(!test.hub.needs_catch_up());
    test.hub.resume(stream);
    test.catch_up();
    assert_eq!(test.drain(stream), ["0 r7 +k@6 +k@7", "-1 r7 progress"]);
}

#[test]
fn watch_closed_stream_releases_all_watchers() {
    let mut test = TestHub::new();
    let stream = test.stream();
    test.write(&["+k"]);
    test.watch(stream, "k");
    test.create(
        stream,
        WatchCreateRequest {
            key: "k".into(),
            range_end: "z".into(),
            start_revision: 1,
            ..Default::default()
        },
    );
    test.hub.close_stream(stream);
    assert_eq!(test.hub.stats(), Stats::default());
    assert!(!test.hub.needs_catch_up());
    test.write(&["+k"]);
    // A new stream in the same slot has another id.
    let next = test.stream();
    assert_ne!(stream, next);
    test.hub.cancel(stream, 0, 1);
    assert!(test.hub.poll(stream).is_none());
    assert!(!test.hub.has_room(stream));
    assert!(test.drain(next).is_empty());
}

#[test]
fn watch_resync_after_snapshot_continues_without_gaps() {
    let mut test = TestHub::new();
    let stream = test.stream();
    test.watch(stream, "k");
    test.watch(stream, "idle");
    for _ in 0..3 {
        test.write(&["+k"]);
    }
    test.drain(stream);
    // The store jumps from 4 to 9. The snapshot contains the rows up to there.
    for revision in 5..=9 {
        let row = NewRow {
            key: b"k",
            value: b"v",
            create_revision: 2,
            mod_revision: revision,
            version: 1,
            lease: 0,
        };
        test.history.rows.push((RowKey::put(Revision::first_of(revision)), Event::put(&row).1));
    }
    test.history.compacted = 5;
    test.hub.resync(9);
    assert_eq!(test.hub.stats().lagging, 2);
    // Batches that arrive late are ignored, because the hub already has them.
    let (event, _) = Event::delete(b"k", 5);
    test.hub.publish(&EventBatch { revision: 5, events: vec![event] }, &test.history).unwrap();
    test.catch_up();
    // The idle watcher needs nothing below 5: it had everything up to 4, although no event.
    assert_eq!(test.drain(stream), ["0 r9 +k@5 +k@6 +k@7 +k@8 +k@9"]);
    test.write(&["+idle"]);
    assert_eq!(test.drain(stream), ["1 r10 +idle@10"]);
}

#[test]
fn watch_event_is_shared_by_ten_thousand_watchers() {
    let mut test = TestHub::new();
    let streams: Vec<_> = (0..100).map(|_| test.stream()).collect();
    for stream in &streams {
        for _ in 0..100 {
            test.watch(*stream, "k");
        }
    }
    test.write(&["+k"]);
    let mut shared: Option<Arc<Events>> = None;
    for stream in &streams {
        let mut count = 0;
        while let Some(message) = test.hub.poll(*stream) {
            let Body::Events(events) = message.body else { panic!("events") };
            let first = shared.get_or_insert_with(|| Arc::clone(&events));
            assert!(Arc::ptr_eq(first, &events));
            count += 1;
        }
        assert_eq!(count, 100);
    }
    assert_eq!(test.hub.stats().events, 10_000);
}

#[test]
fn watch_hub_is_deterministic() {
    let run = || {
        let mut test =
            TestHub::with(Limits { queue_messages: 3, watchers_per_round: 7, ..Limits::default() });
        let mut messages = Vec::new();
        let streams: Vec<_> = (0..5).map(|_| test.stream()).collect();
        for (place, stream) in streams.iter().enumerate() {
            for key in ["a", "b", "c"] {
                let start_revision = i64::try_from(place).unwrap();
                let range_end = if place % 2 == 0 { "z" } else { "" };
                test.create(
                    *stream,
                    WatchCreateRequest {
                        key: key.into(),
                        range_end: range_end.into(),
                        start_revision,
                        ..Default::default()
                    },
                );
            }
        }
        for round in 0..20 {
            test.write(if round % 3 == 0 { &["+a", "+b"] } else { &["+c"] });
            let _ = test.hub.catch_up(&test.history, 5).unwrap();
            messages.extend(test.drain(streams[round % 5]));
        }
        messages
    };
    assert_eq!(run(), run());
}

/// A member with a damaged database stops, and closes its streams. This must not panic, because that would hide the damage.
#[test]
fn watch_streams_close_after_a_history_error() {
    for is_lagging in [false, true] {
        let mut test = TestHub::new();
        test.write(&["+k"]);
        test.write(&["+k"]);
        let streams: Vec<_> = (0..3).map(|_| test.stream()).collect();
        for &stream in &streams {
            let start_revision = if is_lagging { 3 } else { 0 };
            let (key, prev_kv) = ("k".into(), true);
            test.create(
                stream,
                WatchCreateRequest { key, prev_kv, start_revision, ..Default::default() },
            );
        }
        test.history.is_damaged.set(true);
        let failed = if is_lagging {
            test.hub.catch_up(&test.history, 100).map(drop)
        } else {
            let (event, _) = Event::delete(b"k", 4);
            test.hub.publish(&EventBatch { revision: 4, events: vec![event] }, &test.history)
        };
        assert!(matches!(failed, Err(StorageError::Replaced)));
        // In this order, closing a stream moves the last watcher of the list to another position.
        for stream in streams {
            test.hub.close_stream(stream);
        }
        assert_eq!(test.hub.stats(), Stats::default());
    }
}

/// Counts the rounds until a watcher from `start_revision` has the last event, while a watcher from revision 2 arrives in every round.
fn rounds_beside_old_watchers(start_revision: i64, has_newer_watchers: bool) -> usize {
    let mut test = TestHub::new();
    for _ in 0..100 {
        test.write(&["+other"]);
    }
    test.write(&["+k"]);
    let from = |start_revision| WatchCreateRequest {
        key: "k".into(),
        start_revision,
        ..Default::default()
    };
    let (stream, others) = (test.stream(), test.stream());
    test.create(stream, from(start_revision));
    test.drain(stream);
    let mut is_served = |_: &usize| {
        test.create(others, from(2));
        if has_newer_watchers {
            test.create(others, from(102));
        }
        test.hub.catch_up(&test.history, 10).unwrap();
        test.drain(others);
        test.drain(stream) == ["0 r102 +k@102"]
    };
    (1..1000).find(&mut is_served).expect("the watcher starves")
}

#[test]
fn watch_catch_up_serves_a_recent_watcher_beside_old_ones_at_once() {
    assert!(rounds_beside_old_watchers(102, false) <= 3);
}

#[test]
fn watch_catch_up_serves_a_watcher_between_older_and_newer_ones() {
    // It needs two windows. Each takes at most one pass over the eleven windows of history, in every third round.
    assert!(rounds_beside_old_watchers(85, true) <= 2 * 11 * 3);
}

#[test]
fn watch_catch_up_window_is_not_filled_with_events_of_parked_watchers() {
    let limits = Limits { queue_messages: 4, message_revisions: 3, ..Limits::default() };
    let mut test = TestHub::with(limits);
    let (stalled, stream) = (test.stream(), test.stream());
    test.watch(stalled, "busy");
    for _ in 0..50 {
        test.write(&["+busy"]);
    }
    test.write(&["+k"]);
    test.create(
        stream,
        WatchCreateRequest { key: "k".into(), start_revision: 2, ..Default::default() },
    );
    assert!(!test.hub.catch_up(&test.history, 100).unwrap());
    assert_eq!(test.drain(stream), ["0 r52 created", "0 r52 +k@52"]);
}

#[test]
fn watch_queues_get_short_if_evicted_messages_exceed_the_memory_limit() {
    let mut test = TestHub::new();
    test.hub.set_memory_limit(1000);
    let stream = test.stream();
    test.watch(stream, "k");
    for _ in 0..100 {
        test.write(&["+k"]);
    }
    assert_eq!(test.hub.stats().lagging, 1);
    assert!(test.hub.memory_bytes() < 1500, "{}", test.hub.memory_bytes());
    let mut events = 0;
    while let Some(Message { body: Body::Events(found), .. }) = test.hub.poll(stream) {
        events += found.len();
        test.catch_up();
    }
    assert_eq!((events, test.hub.memory_bytes()), (100, 0));
}

fn watch_from(key: &'static str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.into(),
        start_revision,
        progress_notify: true,
        ..Default::default()
    }
}

#[test]
fn watch_resync_serves_lagging_watchers_and_keeps_future_ones_waiting() {
    let mut test = TestHub::new();
    let stream = test.stream();
    test.write(&["+k"]);
    for start_revision in [2, 6, i64::MAX] {
        test.create(stream, watch_from("k", start_revision));
    }
    test.drain(stream);
    // A snapshot brings revisions 3 and 4 before the first watcher has caught up.
    for revision in [3, 4] {
        let (_, row) = Event::delete(b"k", revision);
        test.history.rows.push((RowKey::tombstone(Revision::first_of(revision)), row));
    }
    test.hub.resync(4);
    test.catch_up();
    test.hub.tick(MINUTE);
    test.request_progress(stream);
    assert_eq!(test.drain(stream), ["0 r4 +k@2 -k@3 -k@4", "0 r4 progress"]);
    test.hub.cancel(stream, 0, 4);
    test.write(&["+k"]);
    test.write(&["+k"]);
    assert_eq!(test.drain(stream), ["0 r4 canceled", "1 r6 +k@6", "1 r6 progress"]);
}

#[test]
fn watch_from_the_past_without_events_gets_progress() {
    let mut test = TestHub::new();
    let stream = test.stream();
    test.write(&["+other"]);
    test.create(stream, watch_from("k", 1));
    test.catch_up();
    test.hub.tick(MINUTE);
    test.request_progress(stream);
    assert_eq!(test.drain(stream), ["0 r2 created", "0 r2 progress", "-1 r2 progress"]);
}

/// A client that has lost its permission must not get the queued events by waiting for a compaction.
#[test]
fn range_of_a_compacted_watch_is_listed_until_it_is_cancelled() {
    let mut test = TestHub::new();
    for _ in 0..5 {
        test.write(&["+k"]);
    }
    test.history.compacted = 4;
    let stream = test.stream();
    let create = WatchCreateRequest { key: "k".into(), start_revision: 3, ..Default::default() };
    test.create(stream, create);
    test.catch_up();
    assert_eq!(test.hub.stats().watchers, 0);
    assert_eq!(Vec::from_iter(test.hub.ranges(stream).map(|(key, _)| key)), [b"k"]);
    test.hub.cancel(stream, 0, 6);
    assert_eq!(test.hub.ranges(stream).count(), 0);
}

#[test]
fn watch_that_a_compaction_overtakes_while_its_queue_is_full_is_canceled() {
    let mut test = TestHub::with(Limits { queue_messages: 4, ..Limits::default() });
    let stream = test.stream();
    test.watch(stream, "k");
    for _ in 0..10 {
        test.write(&["+k"]);
    }
    test.history.compacted = 9;
    test.catch_up();
    assert_eq!(test.drain(stream), ["0 r2 +k@2", "0 r3 +k@3", "0 r4 +k@4", "0 r5 +k@5"]);
    test.catch_up();
    test.write(&["+k"]);
    assert_eq!(test.drain(stream), ["0 r0 compacted 9"]);
}

#[test]
fn watcher_is_uncounted_once_however_it_ends() {
    let mut test = TestHub::new();
    let (stream, other) = (test.stream(), test.stream());
    test.watch(other, "k");
    test.write(&["+k"]);
    test.history.compacted = 2;
    for start_revision in [1, 0, 0] {
        test.create(stream, watch_from("k", start_revision));
    }
    test.catch_up();
    for watch_id in [0, 0, 1, 1] {
        test.hub.cancel(stream, watch_id, 2);
    }
    assert_eq!(test.hub.stats().watchers, 2);
    test.hub.close_stream(stream);
    test.hub.cancel(stream, 2, 2);
    assert_eq!((test.hub.stats().watchers, test.hub.stats().lagging), (1, 0));
}
