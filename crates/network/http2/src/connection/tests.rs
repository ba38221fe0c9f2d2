//! A client that keeps its own account of streams and windows, and checks each frame against it.

use bytes::Buf as _;
use proptest::prelude::*;

use super::*;
use crate::frame::{HEAD_BYTES, Head, PAYLOAD_MAX, flag};
use crate::hpack::Encoder;

const SETTINGS: Settings = Settings {
    max_streams: 4,
    stream_window: 70_000,
    connection_window: 100_000,
    headers_max: 4096,
};

/// The client's side.
struct Client {
    server: Connection,
    input: BytesMut,
    /// Window of the connection, and the one that streams begin with.
    window: i64,
    initial: i64,
    /// For each stream: what WINDOW_UPDATE frames added minus what came, the body, and whether it is complete.
    streams: BTreeMap<u32, (i64, Vec<u8>, bool)>,
    resets: Vec<(u32, Reason)>,
    goaways: Vec<Reason>,
}

impl Client {
    fn new(settings: Settings) -> Self {
        let mut client = Self {
            server: Connection::new(settings),
            input: BytesMut::new(),
            window: i64::from(DEFAULT_WINDOW),
            initial: i64::from(DEFAULT_WINDOW),
            streams: BTreeMap::new(),
            resets: Vec::new(),
            goaways: Vec::new(),
        };
        client.input.put_slice(PREFACE);
        assert_eq!(client.send(kind::SETTINGS, 0, 0, &[]), Ok(vec![]));
        client
    }

    fn send(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
    ) -> Result<Vec<Event>, Reason> {
        frame::write(&mut self.input, kind, flags, stream, payload);
        let mut events = Vec::new();
        while let Some(event) = self.server.receive(&mut self.input)? {
            events.push(event);
        }
        Ok(events)
    }

    fn request(
        &mut self,
        stream: u32,
        flags: u8,
        more: &[(&str, &str)],
    ) -> Result<Vec<Event>, Reason> {
        let mut block = BytesMut::new();
        let mut headers = Encoder(&mut block);
        for (name, value) in
            [(":method", "POST"), (":scheme", "http"), (":path", "/a/B")].iter().chain(more)
        {
            headers.field(name, value.as_bytes());
        }
        self.send(kind::HEADERS, flags | flag::END_HEADERS, stream, &block)
    }

    /// Reads everything that the server has written so far.
    fn read(&mut self) {
        let mut output = self.server.output().split();
        while let Some(head) = output.first_chunk().map(Head::parse) {
            output.advance(HEAD_BYTES);
            let payload = output.split_to(head.length);
            let known = self.streams.entry(head.stream).or_default();
            match head.kind {
                kind::DATA => {
                    let length = head.length as i64;
                    known.0 -= length;
                    self.window -= length;
                    assert!(
                        known.0 + self.initial >= 0 && self.window >= 0,
                        "more than the window"
                    );
                    assert!(!known.2, "data after the end");
                    known.1.extend_from_slice(&payload);
                    known.2 = head.has(flag::END_STREAM);
                }
                kind::HEADERS => known.2 = head.has(flag::END_STREAM),
                kind::RST_STREAM => {
                    let reason = u32::from_be_bytes(payload[..].try_into().unwrap());
                    self.resets.push((head.stream, Reason(reason)));
                }
                kind::GOAWAY => {
                    let reason = u32::from_be_bytes(payload[4..8].try_into().unwrap());
                    self.goaways.push(Reason(reason));
                }
                _ => {}
            }
        }
    }

    fn set_initial_window(&mut self, window: u32) {
        self.initial = i64::from(window);
        let payload = [&[0, 4][..], &window.to_be_bytes()].concat();
        self.send(kind::SETTINGS, 0, 0, &payload).unwrap();
    }

    fn add_window(&mut self, stream: u32, more: u32) {
        if stream == 0 {
            self.window += i64::from(more);
        } else {
            self.streams.entry(stream).or_default().0 += i64::from(more);
        }
        self.send(kind::WINDOW_UPDATE, 0, stream, &more.to_be_bytes()).unwrap();
    }
}

#[test]
fn request_with_body_and_response_with_trailers() {
    let mut client = Client::new(SETTINGS);
    let events = client.request(1, 0, &[("content-type", "application/grpc")]).unwrap();
    let [Event::Request { stream: 1, request, is_complete: false }] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(request.path, "/a/B");
    assert_eq!(request.header("content-type").unwrap(), "application/grpc");
    let events = client.send(kind::DATA, flag::END_STREAM, 1, b"question").unwrap();
    let data = Bytes::from_static(b"question");
    assert_eq!(events, [Event::Data { stream: 1, data, is_complete: true }]);
    client.server.respond(1, false, |headers| {
        headers.field(":status", b"200");
    });
    assert!(client.server.send(1, Bytes::from_static(b"answer")));
    client.server.finish(1, |trailers| {
        trailers.field("grpc-status", b"0");
    });
    client.read();
    assert_eq!(client.streams[&1], (-6, b"answer".to_vec(), true));
    assert!(client.server.is_idle() && client.resets.is_empty());
}

#[test]
fn lower_header_table_size_is_confirmed_once_in_the_next_header_block() {
    for (size, first) in [(0_u32, &[0x20, 0x88][..]), (4095, &[0x20, 0x88]), (4096, &[0x88])] {
        let mut client = Client::new(SETTINGS);
        client.send(kind::SETTINGS, 0, 0, &[&[0, 1], &size.to_be_bytes()[..]].concat()).unwrap();
        for (stream, block) in [(1, first), (3, &[0x88])] {
            client.request(stream, flag::END_STREAM, &[]).unwrap();
            client.read();
            client.server.respond(stream, true, |headers| {
                headers.field(":status", b"200");
            });
            assert_eq!(&client.server.output()[HEAD_BYTES..], block, "{size}");
        }
    }
}

#[test]
fn request_that_is_not_read_leaves_the_rest_of_the_window_to_others() {
    let mut client = Client::new(SETTINGS);
    for stream in [1, 3] {
        client.request(stream, 0, &[]).unwrap();
    }
    for _ in 0..7 {
        client.send(kind::DATA, 0, 1, &[0; 10_000]).unwrap();
    }
    // The server fails the connection if these exceed the window that it has announced.
    for _ in 0..20 {
        assert_eq!(client.send(kind::DATA, 0, 3, &[0; 10_000]).unwrap().len(), 1);
        client.server.release(3, 10_000);
    }
}

#[test]
fn headers_repeat_without_decoding_and_continue_in_more_frames() {
    let mut client = Client::new(SETTINGS);
    let mut seen = Vec::new();
    for stream in [1, 3] {
        let [Event::Request { request, .. }] =
            &client.request(stream, flag::END_STREAM, &[]).unwrap()[..]
        else {
            panic!("no request")
        };
        seen.push(Arc::clone(request));
    }
    assert!(Arc::ptr_eq(&seen[0], &seen[1]));
    // POST, http, "/", the last two in a frame of their own.
    assert_eq!(client.send(kind::HEADERS, flag::END_STREAM, 5, &[0x83]), Ok(vec![]));
    let events = client.send(kind::CONTINUATION, flag::END_HEADERS, 5, &[0x86, 0x84]).unwrap();
    assert!(
        matches!(events[..], [Event::Request { stream: 5, is_complete: true, .. }]),
        "{events:?}"
    );
}

#[test]
fn errors_of_a_stream_leave_the_others() {
    let mut client = Client::new(SETTINGS);
    client.request(1, 0, &[]).unwrap();
    // Malformed headers, a body that is longer than announced, and too many streams.
    assert_eq!(client.request(3, 0, &[("connection", "close")]), Ok(vec![]));
    client.request(5, 0, &[("content-length", "1")]).unwrap();
    let events = client.send(kind::DATA, 0, 5, b"ab").unwrap();
    assert_eq!(events, [Event::Reset { stream: 5 }]);
    for stream in [7, 9, 11] {
        assert_eq!(client.request(stream, 0, &[]).unwrap().len(), 1);
    }
    assert_eq!(client.request(13, 0, &[]), Ok(vec![]));
    // The client did not know yet that the stream was reset.
    assert_eq!(client.send(kind::DATA, 0, 5, b"late"), Ok(vec![]));
    // A window that is too large, and a client that gives up.
    let events = client.send(kind::WINDOW_UPDATE, 0, 9, &U31_MAX.to_be_bytes()).unwrap();
    assert_eq!(events, [Event::Reset { stream: 9 }]);
    assert_eq!(client.send(kind::RST_STREAM, 0, 7, &[0; 4]), Ok(vec![Event::Reset { stream: 7 }]));
    client.read();
    let expected = [
        (3, Reason::PROTOCOL_ERROR),
        (5, Reason::PROTOCOL_ERROR),
        (13, Reason::REFUSED_STREAM),
        (9, Reason::FLOW_CONTROL_ERROR),
    ];
    assert_eq!(client.resets, expected);
    assert_eq!(client.send(kind::DATA, flag::END_STREAM, 1, b"x").unwrap().len(), 1);
}

#[test]
fn headers_that_are_too_large_get_status_431() {
    let mut client = Client::new(SETTINGS);
    let long = "x".repeat(5000);
    assert_eq!(client.request(1, 0, &[("long", &long)]), Ok(vec![]));
    // In several frames: a header without a name, whose value has 5000 bytes.
    let parts = [&[0, 0, 0x7f, 0x89, 0x26][..], &[b'x'; 4500], &[b'x'; 500]];
    assert_eq!(client.send(kind::HEADERS, 0, 3, parts[0]), Ok(vec![]));
    assert_eq!(client.send(kind::CONTINUATION, 0, 3, parts[1]), Ok(vec![]));
    assert_eq!(client.send(kind::CONTINUATION, flag::END_HEADERS, 3, parts[2]), Ok(vec![]));
    client.read();
    assert!(client.streams[&1].2 && client.streams[&3].2);
    assert_eq!(client.resets, [(1, Reason::NO_ERROR), (3, Reason::NO_ERROR)]);
    // Headers without end.
    client.send(kind::HEADERS, 0, 5, b"x").unwrap();
    let mut results = (0..9).map(|_| client.send(kind::CONTINUATION, 0, 5, &[b'x'; 4000]));
    assert_eq!(results.find(Result::is_err), Some(Err(Reason::ENHANCE_YOUR_CALM)));
}

#[test]
fn errors_of_the_connection_end_it_with_a_reason() {
    let frames: [(u8, u8, u32, &[u8], Reason); 12] = [
        (kind::DATA, 0, 1, b"idle", Reason::PROTOCOL_ERROR),
        (kind::HEADERS, flag::END_HEADERS, 2, &[0x83, 0x86, 0x84], Reason::PROTOCOL_ERROR),
        (kind::HEADERS, flag::END_HEADERS, 1, &[0x80], Reason::COMPRESSION_ERROR),
        (kind::HEADERS, flag::PADDED, 1, &[9, 0], Reason::PROTOCOL_ERROR),
        (kind::CONTINUATION, 0, 1, &[], Reason::PROTOCOL_ERROR),
        (kind::PUSH_PROMISE, 0, 1, &[0; 4], Reason::PROTOCOL_ERROR),
        (kind::RST_STREAM, 0, 1, &[0; 4], Reason::PROTOCOL_ERROR),
        (kind::SETTINGS, 0, 0, &[0; 5], Reason::FRAME_SIZE_ERROR),
        (kind::SETTINGS, 0, 0, &[0, 4, 0xff, 0, 0, 0], Reason::FLOW_CONTROL_ERROR),
        (kind::PING, 0, 0, &[0; 7], Reason::FRAME_SIZE_ERROR),
        (kind::PING, 0, 1, &[0; 8], Reason::PROTOCOL_ERROR),
        (kind::WINDOW_UPDATE, 0, 0, &[0; 4], Reason::PROTOCOL_ERROR),
    ];
    for (kind, flags, stream, payload, reason) in frames {
        let mut client = Client::new(SETTINGS);
        assert_eq!(client.send(kind, flags, stream, payload), Err(reason), "{kind} {payload:x?}");
        client.read();
        assert_eq!(client.goaways, [reason]);
    }
    let mut server = Connection::new(SETTINGS);
    assert_eq!(server.receive(&mut BytesMut::from("GET / HTTP/1.1")), Err(Reason::PROTOCOL_ERROR));
}

#[test]
fn no_response_follows_an_error_of_the_connection() {
    let mut client = Client::new(SETTINGS);
    client.request(1, flag::END_STREAM, &[]).unwrap();
    client.server.send(1, vec![0; 100_000].into());
    client.read();
    // The rest could go on, but the next frame is an error.
    let result = client.send(kind::WINDOW_UPDATE, 0, 0, &U31_MAX.to_be_bytes());
    assert_eq!(result, Ok(vec![]));
    let result = client.send(kind::WINDOW_UPDATE, 0, 0, &U31_MAX.to_be_bytes());
    assert_eq!(result, Err(Reason::FLOW_CONTROL_ERROR));
    client.server.send(1, vec![0; 100].into());
    client.read();
    assert_eq!(client.streams[&1].1.len(), 65_535);
    assert!(client.server.is_idle());
    // The same if the caller ends it. Without an error, responses go on.
    for (reason, is_idle) in [(Reason::ENHANCE_YOUR_CALM, true), (Reason::NO_ERROR, false)] {
        let mut client = Client::new(SETTINGS);
        client.request(1, flag::END_STREAM, &[]).unwrap();
        client.server.close_for(reason, "");
        assert_eq!(client.server.is_idle(), is_idle);
    }
}

#[test]
fn client_that_gives_up_requests_at_once_is_sent_away() {
    let mut client = Client::new(SETTINGS);
    let mut streams = (1..).step_by(2);
    let mut give_up = |client: &mut Client, is_answerable: bool| {
        let stream = streams.next().unwrap();
        client.request(stream, 0, &[])?;
        if is_answerable {
            client.read();
        }
        client.send(kind::RST_STREAM, 0, stream, &[0; 4])
    };
    // The server could answer these: deadlines pass.
    for _ in 0..=WASTED_REQUESTS_MAX {
        assert_eq!(give_up(&mut client, true).unwrap().len(), 1);
    }
    for _ in 0..WASTED_REQUESTS_MAX {
        assert_eq!(give_up(&mut client, false).unwrap().len(), 1);
    }
    assert_eq!(give_up(&mut client, false), Err(Reason::ENHANCE_YOUR_CALM));
}

#[test]
fn client_that_makes_the_server_reset_requests_is_sent_away_unless_it_takes_responses() {
    for answers in [0, 1] {
        let mut client = Client::new(SETTINGS);
        let mut run = || {
            for number in 0..=WASTED_REQUESTS_MAX {
                let stream = 4 * number + 1;
                client.request(stream, 0, &[])?;
                client.send(kind::WINDOW_UPDATE, 0, stream, &[0; 4])?;
                if answers == 1 {
                    client.request(stream + 2, flag::END_STREAM, &[])?;
                    client.server.respond(stream + 2, true, |_| {});
                }
                client.read();
            }
            Ok(())
        };
        assert_eq!(run(), if answers == 0 { Err(Reason::ENHANCE_YOUR_CALM) } else { Ok(()) });
    }
}

#[test]
fn data_of_ignored_streams_counts_on_the_connection() {
    let mut client = Client::new(SETTINGS);
    client.request(1, 0, &[]).unwrap();
    client.server.leave();
    client.send(kind::PING, flag::ACK, 0, &LEAVING).unwrap();
    // More than the connection's window, which therefore opens again and again.
    for _ in 0..10 {
        assert_eq!(client.send(kind::DATA, 0, 3, &[0; PAYLOAD_MAX]), Ok(vec![]));
    }
    client.server.check(&BTreeMap::new());
    client.read();
    assert_eq!(client.resets, []);
    assert_eq!(client.send(kind::DATA, 0, 1, b"a").unwrap().len(), 1);
}

#[test]
fn body_does_not_keep_the_input() {
    let mut client = Client::new(SETTINGS);
    client.request(1, 0, &[]).unwrap();
    let events = client.send(kind::DATA, 0, 1, b"part").unwrap();
    let [Event::Data { data, .. }] = &events[..] else { panic!("{events:?}") };
    assert!(data.is_unique());
}

#[test]
fn waiting_responses_have_their_turn_before_new_ones() {
    let mut client = Client::new(SETTINGS);
    for stream in [1, 3] {
        client.request(stream, flag::END_STREAM, &[]).unwrap();
        client.add_window(stream, 1_000_000);
    }
    assert!(!client.server.send(1, vec![0; 100_000].into()));
    client.read();
    assert_eq!(client.streams[&1].1.len(), 65_535);
    client.add_window(0, 10_000);
    assert!(!client.server.send(3, vec![0; 100_000].into()));
    client.read();
    assert_eq!((client.streams[&1].1.len(), client.streams[&3].1.len()), (75_535, 0));
}

#[test]
fn large_message_is_not_copied_and_does_not_stop_the_input() {
    let mut client = Client::new(SETTINGS);
    client.request(1, flag::END_STREAM, &[]).unwrap();
    client.add_window(0, 1_000_000);
    client.add_window(1, 1_000_000);
    let message = Bytes::from(vec![7; 500_000]);
    client.server.send_with_prefix(1, b"12345", message.clone());
    client.server.end(1);
    client.server.output();
    assert!(!message.is_unique() && !client.server.is_output_full());
    assert_eq!(client.server.finished_bytes(), STREAM_BYTES + COUNTED_BYTES_MAX);
    while !client.server.is_idle() {
        client.read();
    }
    assert!(client.streams[&1].1 == [b"12345", &message[..]].concat());
    assert!(message.is_unique() && client.server.finished_bytes() == 0);
}

#[test]
fn stream_is_stalled_by_its_client_and_not_by_other_streams() {
    let mut client = Client::new(SETTINGS);
    for stream in [1, 3] {
        client.request(stream, flag::END_STREAM, &[]).unwrap();
        client.add_window(stream, 1_000_000);
        client.server.send(stream, vec![0; 500_000].into());
    }
    client.read();
    // Only one of the two streams has a turn between two calls.
    for _ in 0..4 {
        client.add_window(0, 1);
        client.read();
        assert_eq!(client.server.count_stalls(1), []);
    }
    assert_eq!(client.server.count_stalls(2), []);
    assert_eq!(client.server.count_stalls(2), [1, 3]);
}

#[test]
fn cve_2026_78669_settings_frames_visit_only_streams_that_send() {
    let mut client = Client::new(Settings { max_streams: 200, ..SETTINGS });
    // The first response leaves one byte of the connection's window.
    client.request(1, flag::END_STREAM, &[]).unwrap();
    client.server.send(1, vec![0; DEFAULT_WINDOW as usize - 1].into());
    client.read();
    client.set_initial_window(0);
    let streams = (3..).step_by(2).take(100);
    for stream in streams.clone() {
        client.request(stream, flag::END_STREAM, &[]).unwrap();
        client.server.send(stream, "body".into());
    }
    client.read();
    client.set_initial_window(1);
    client.set_initial_window(0);
    assert_eq!(client.server.blocked.len(), 100);

    client.set_initial_window(1);
    client.read();
    assert_eq!((client.window, client.server.blocked.len()), (0, 99));
    // The others only wait for their turn.
    assert_eq!(client.server.count_stalls(1), []);
    client.set_initial_window(0);
    client.add_window(0, 1000);
    client.read();

    client.set_initial_window(4);
    client.request(999, flag::END_STREAM, &[]).unwrap();
    assert!(!client.server.send(999, "body".into()), "a new response went first");
    client.read();
    for stream in streams {
        assert_eq!(client.streams[&stream].1, b"body");
    }
    client.server.check(&BTreeMap::new());
}

/// gRPC clients ping while they receive a large response, and may do so as long as parts of it arrive.
#[test]
fn each_part_of_a_large_response_is_an_answer() {
    let mut client = Client::new(SETTINGS);
    client.request(1, flag::END_STREAM, &[]).unwrap();
    client.server.respond(1, false, |_| {});
    client.server.send(1, vec![7; 200_000].into());
    client.read();
    assert!(client.server.has_answered());
    assert!(!client.server.has_answered());
    client.add_window(0, 50_000);
    client.add_window(1, 50_000);
    client.read();
    assert!(client.server.has_answered());
}

#[test]
fn buffer_of_a_large_response_is_given_back() {
    let mut client = Client::new(SETTINGS);
    client.request(1, flag::END_STREAM, &[]).unwrap();
    client.server.send(1, vec![0; 60_000].into());
    client.server.end(1);
    client.server.output().clear();
    assert!(client.server.output().capacity() < 1000);
}

#[test]
fn connection_that_is_left_serves_its_requests() {
    let mut client = Client::new(SETTINGS);
    client.request(1, flag::END_STREAM, &[]).unwrap();
    client.server.leave();
    assert_eq!(client.request(3, flag::END_STREAM, &[]).unwrap().len(), 1);
    client.send(kind::PING, flag::ACK, 0, &LEAVING).unwrap();
    assert_eq!(client.request(5, flag::END_STREAM, &[]), Ok(vec![]));
    assert!(client.server.is_closing());
    for stream in [1, 3] {
        client.server.respond(stream, true, |headers| {
            headers.field(":status", b"204");
        });
    }
    client.read();
    assert!(client.server.is_idle() && client.streams[&1].2 && client.streams[&3].2);
    assert_eq!(client.goaways, [Reason::NO_ERROR; 2]);
}

/// A step of the test of windows.
#[derive(Clone, Debug)]
enum Step {
    /// The server sends a part of a response.
    Send(u32, usize),
    /// The client allows more on a stream, or on the connection.
    Allow(Option<u32>, u32),
    /// The client changes the window that streams begin with.
    Initial(u32),
    Read,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..4_u32, 0..100_000_usize).prop_map(|(stream, bytes)| Step::Send(stream, bytes)),
        3 => (prop::option::of(0..4_u32), 1..50_000_u32).prop_map(|(stream, more)| Step::Allow(stream, more)),
        1 => (0..100_000_u32).prop_map(Step::Initial),
        2 => Just(Step::Read),
    ];
    prop::collection::vec(step, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Responses arrive whole and in order, and never exceed a window ([`Client::read`] checks that).
    #[test]
    fn windows_hold_and_responses_arrive_whole(steps in steps(), ends_with_trailers: bool) {
        let mut client = Client::new(SETTINGS);
        let mut sent = vec![Vec::new(); 4];
        for stream in [1, 3, 5, 7] {
            client.request(stream, flag::END_STREAM, &[]).unwrap();
        }
        for step in steps {
            match step {
                Step::Send(index, length) => {
                    let body = &mut sent[index as usize];
                    let data: Vec<u8> = (0..=250).cycle().skip(body.len() % 251).take(length).collect();
                    body.extend_from_slice(&data);
                    client.server.send(index * 2 + 1, data.into());
                }
                Step::Allow(index, more) => client.add_window(index.map_or(0, |index| index * 2 + 1), more),
                Step::Initial(window) => {
                    client.read();
                    client.set_initial_window(window);
                }
                Step::Read => client.read(),
            }
        }
        for stream in [1, 3, 5, 7] {
            if ends_with_trailers {
                client.server.finish(stream, |trailers| { trailers.field("grpc-status", b"0"); });
            } else {
                client.server.end(stream);
            }
            client.add_window(stream, 100_000_000);
        }
        client.add_window(0, 100_000_000);
        while !client.server.is_idle() {
            client.read();
        }
        client.read();
        for (stream, body) in [1, 3, 5, 7].into_iter().zip(&sent) {
            let (_, found, is_complete) = &client.streams[&stream];
            prop_assert!(found == body && *is_complete);
        }
    }

    #[test]
    fn any_input_ends_or_waits(frames in prop::collection::vec((0..12_u8, any::<u8>(), 0..8_u32, prop::collection::vec(any::<u8>(), 0..40)), 0..40)) {
        let mut client = Client::new(SETTINGS);
        for (kind, flags, stream, payload) in frames {
            if client.send(kind, flags, stream, &payload).is_err() {
                break;
            }
        }
    }
}
