//! Percent-encodes the characters that Go accepts in a request target and hyper does not. curl sends them as they are typed, as in
//! `?prevValue={"a":1}`.
//!
//! The [`Escaper`] sees all input before hyper, and must know where each request begins. It stops at the end of a head, and learns the
//! framing of the body from hyper ([`Escaper::begin_body`]), so the two cannot disagree about headers. Input that it does not expect turns
//! it off for the rest of the connection.

use bytes::{Buf as _, BytesMut};
use tokio::io::ReadBuf;

/// The position in the input of a connection.
#[derive(Debug, Default)]
pub(super) struct Escaper {
    state: State,
    /// The part of an escape that hyper has not taken yet.
    escape: &'static [u8],
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Before the first space of a request.
    #[default]
    Method,
    Target,
    /// In the lines of a head or of trailers, which end with an empty line.
    Lines {
        is_line_empty: bool,
        is_head: bool,
    },
    /// After a head, until hyper has parsed it. `passed` bytes of the body came with the head.
    HeadEnded {
        passed: u64,
    },
    /// In a body, or in a chunk including its line end.
    Data {
        left: u64,
        is_chunk: bool,
    },
    /// In the line that begins a chunk.
    ChunkSize {
        size: u64,
        is_complete: bool,
    },
    Off,
}

const CHUNK_START: State = State::ChunkSize { size: 0, is_complete: false };

impl Escaper {
    /// Continues after a head. `length` is that of the body, or `None` if it is chunked.
    pub(super) fn begin_body(&mut self, length: Option<u64>) {
        self.state = match (self.state, length) {
            (State::HeadEnded { passed: 0 }, None) => CHUNK_START,
            (State::HeadEnded { passed }, Some(length)) if passed == length => State::Method,
            (State::HeadEnded { passed }, Some(length)) if passed < length => {
                State::Data { left: length - passed, is_chunk: false }
            }
            _ => State::Off,
        };
    }

    /// Passes all further input unchanged, for a connection that changes its protocol.
    pub(super) fn turn_off(&mut self) {
        self.state = State::Off;
    }

    /// Whether the input so far ends within the head of a request, after its method.
    pub(super) const fn is_in_head(&self) -> bool {
        matches!(self.state, State::Target | State::Lines { is_head: true, .. })
    }

    /// Whether the input so far ends after a complete request.
    pub(super) const fn is_between_requests(&self) -> bool {
        matches!(self.state, State::Method)
    }

    /// Whether [`Escaper::copy`] has bytes to write even without input.
    pub(super) const fn has_output(&self) -> bool {
        !self.escape.is_empty()
    }

    /// Moves some input to `output`: at least one byte, if both allow it.
    pub(super) fn copy(&mut self, input: &mut BytesMut, output: &mut ReadBuf<'_>) {
        if self.escape.is_empty() {
            let fitting = &input[..input.len().min(output.remaining())];
            let count = self.pass(fitting);
            output.put_slice(&fitting[..count]);
            let escape = fitting.first().filter(|_| count == 0).and_then(|byte| escape_of(*byte));
            input.advance(count + usize::from(escape.is_some()));
            self.escape = escape.unwrap_or_default();
        }
        let (now, later) = self.escape.split_at(self.escape.len().min(output.remaining()));
        output.put_slice(now);
        self.escape = later;
    }

    /// Returns how many of these bytes hyper may read as they are. Give the others to [`Escaper::copy`].
    pub(super) fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut count = 0;
        while let Some(&byte) = bytes.get(count) {
            let mut taken = 1;
            self.state = match (self.state, byte) {
                // A body in a separate read costs hyper another poll. JSON cannot be a request line or a chunk size, and without a line
                // end no pipelined request follows it, so it may come with its head.
                (State::HeadEnded { .. }, b'{')
                    if count > 0 && !bytes[count..].contains(&b'\r') =>
                {
                    taken = bytes.len() - count;
                    State::HeadEnded { passed: taken as u64 }
                }
                (State::HeadEnded { .. }, _) if count > 0 => break,
                (State::HeadEnded { .. } | State::Off, _) => {
                    taken = bytes.len() - count;
                    State::Off
                }
                (State::Method, b' ') => State::Target,
                (State::Target, b' ') => State::Lines { is_line_empty: false, is_head: true },
                (State::Target, _) if escape_of(byte).is_some() => break,
                (State::Method | State::Target, _) | (State::Lines { .. }, b'\r') => self.state,
                (State::Lines { is_line_empty: true, is_head: true }, b'\n') => {
                    State::HeadEnded { passed: 0 }
                }
                (State::Lines { is_line_empty: true, is_head: false }, b'\n') => State::Method,
                (State::Lines { is_head, .. }, _) => {
                    State::Lines { is_line_empty: byte == b'\n', is_head }
                }
                (State::Data { left, is_chunk }, _) => {
                    taken = (bytes.len() - count).min(usize::try_from(left).unwrap_or(usize::MAX));
                    match left - taken as u64 {
                        0 if is_chunk => CHUNK_START,
                        0 => State::Method,
                        left => State::Data { left, is_chunk },
                    }
                }
                (State::ChunkSize { size: 0, .. }, b'\n') => {
                    State::Lines { is_line_empty: true, is_head: false }
                }
                (State::ChunkSize { size, .. }, b'\n') => {
                    State::Data { left: size.saturating_add(2), is_chunk: true }
                }
                (State::ChunkSize { size, is_complete }, _) => {
                    match char::from(byte).to_digit(16).filter(|_| !is_complete) {
                        Some(digit) => {
                            let size = size.saturating_mul(16).saturating_add(digit.into());
                            State::ChunkSize { size, is_complete }
                        }
                        None => State::ChunkSize { size, is_complete: true },
                    }
                }
            };
            count += taken;
        }
        count
    }
}

/// Returns the escape for a byte of a request target, if it needs one.
pub(in crate::connection) const fn escape_of(byte: u8) -> Option<&'static [u8]> {
    match byte {
        b'"' => Some(b"%22"),
        b'<' => Some(b"%3C"),
        b'>' => Some(b"%3E"),
        b'`' => Some(b"%60"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use bytes::Bytes;
    use http::{Request, Response, StatusCode, header};
    use http_body_util::{BodyExt as _, Full};
    use hyper_util::rt::TokioIo;
    use memory::Budget;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::sync::watch;

    use super::*;
    use crate::connection::{Reply, RequestBody, RequestHandler, http1};

    /// Responds with the target and the body in brackets. After an upgrade, sends back all input.
    struct Echo;

    impl RequestHandler for Echo {
        type Body = Full<Bytes>;
        type Answer = Pin<Box<dyn Future<Output = Reply<Full<Bytes>>> + Send>>;

        fn needs_whole_body(&self, _: &[u8]) -> bool {
            false
        }

        fn call(&self, request: Request<RequestBody>) -> Self::Answer {
            Box::pin(async move {
                let target = request.uri().to_string();
                if target == "/upgrade" {
                    tokio::spawn(async move {
                        let socket = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
                        let (mut input, mut output) = tokio::io::split(socket);
                        tokio::io::copy(&mut input, &mut output).await.unwrap();
                    });
                    let response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
                    let response = response.header(header::UPGRADE, "echo");
                    return Reply::Http(response.body(Full::default()).unwrap());
                }
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let text = format!("[{target} {}]", String::from_utf8_lossy(&body));
                Reply::Http(Response::new(Full::from(text)))
            })
        }
    }

    #[test]
    fn json_body_passes_with_its_head_and_the_next_target_is_escaped() {
        let request = b"POST /a HTTP/1.1\r\nContent-Length: 7\r\n\r\n{\"a\":1}";
        for missing in [0, 3] {
            let (first, rest) = request.split_at(request.len() - missing);
            let mut escaper = Escaper::default();
            assert_eq!(escaper.pass(first), first.len());
            escaper.begin_body(Some(7));
            assert_eq!(escaper.pass(rest), rest.len());
            assert_eq!(escaper.pass(b"GET /\" HTTP/1.1"), b"GET /".len());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn quotes_are_escaped_in_each_request_target_and_nowhere_else() {
        let requests = concat!(
            "GET /a?v={\"a\":1} HTTP/1.1\r\nIf-Match: \"x\"\r\n\r\n",
            "PUT /<b>` HTTP/1.1\r\nContent-Length: 11\r\n\r\nGET /\" \r\n\r\n",
            "\r\nPUT /c?\" HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n",
            "b;e=1\r\nGET /\" \r\n\r\n\r\n2\r\n \"\r\n0\r\nA: \"b\"\r\n\r\n",
            "GET /d?\" HTTP/1.1\nUpgrade: refused\n\n",
            "GET /e?\" HTTP/1.1\r\n\r\n",
            "GET /upgrade HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n",
            "[GET /\" ]",
        );
        let expected = [
            "/a?v={%22a%22:1} ",
            "/%3Cb%3E%60 GET /\" \r\n\r\n",
            "/c?%22 GET /\" \r\n\r\n \"",
            "/d?%22 ",
            "/e?%22 ",
            "GET /\" ",
        ];
        for piece in [1, 2, 3, 7, 4096] {
            let (client, server) = duplex(piece);
            let (mut input, mut output) = tokio::io::split(client);
            let (_stop, stopping) = watch::channel(false);
            let budget = Budget::new(memory::LIMIT_MIN_BYTES);
            let mut responses = String::new();
            let (served, (), read) = tokio::join!(
                http1::serve(server, BytesMut::new(), Echo, &budget, stopping),
                async {
                    output.write_all(requests.as_bytes()).await.unwrap();
                    // An earlier end of the input would cancel the writes.
                    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                    output.shutdown().await.unwrap();
                },
                input.read_to_string(&mut responses),
            );
            served.unwrap();
            read.unwrap();
            let found = responses.split('[').filter_map(|part| Some(part.split_once(']')?.0));
            assert_eq!(found.collect::<Vec<_>>(), expected, "{piece}: {responses}");
        }
    }
}
