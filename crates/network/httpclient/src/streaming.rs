//! A request whose response body the caller reads from the socket itself.
//!
//! hyper keeps the socket for as long as the body lasts, and so ties it to the async runtime. Here [`open`] exchanges the heads, and
//! [`BodyDecoder`] removes the framing from whatever the caller reads afterwards. The head is limited in size, and the decoder
//! buffers nothing.

use std::io;

use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const HEAD_BYTES_MAX: usize = 64 * 1024;
const HEADERS_MAX: usize = 100;
/// Limit on the extensions of a chunk, as in Go.
const EXTENSION_BYTES_MAX: usize = 4096;

/// The beginning of a response body.
#[derive(Debug)]
pub struct BodyStart {
    /// Decodes `arrived`, and then everything that is read from the socket.
    pub decoder: BodyDecoder,
    /// The bytes that came with the head.
    pub arrived: Vec<u8>,
}

/// Sends a request that has no body, with header names as Go writes them, and reads the head of the response.
///
/// # Errors
/// The connection fails, or the response is not HTTP/1.
pub async fn open<B>(
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: Request<B>,
) -> io::Result<Response<BodyStart>> {
    let head = encode_head(&request.map(drop));
    socket.write_all(&head).await?;
    socket.flush().await?;
    let (mut arrived, mut total) = (Vec::with_capacity(1024), 0);
    loop {
        match parse_head(&arrived)? {
            Some((length, head)) => {
                arrived.drain(..length);
                if !head.status().is_informational() {
                    let decoder = BodyDecoder::new(head.headers())?;
                    return Ok(head.map(|()| BodyStart { decoder, arrived }));
                }
            }
            None if total >= HEAD_BYTES_MAX => return Err(invalid("response head is too large")),
            None => match socket.read_buf(&mut arrived).await? {
                0 => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "EOF")),
                bytes => total += bytes,
            },
        }
    }
}

fn encode_head(request: &Request<()>) -> Vec<u8> {
    let mut head = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri()).into_bytes();
    for (name, value) in request.headers() {
        let mut previous = b'-';
        for byte in name.as_str().bytes() {
            head.push(if previous == b'-' { byte.to_ascii_uppercase() } else { byte });
            previous = byte;
        }
        head.extend([b": ", value.as_bytes(), b"\r\n"].concat());
    }
    head.extend(b"\r\n");
    head
}

/// Returns the head and its length, or `None` if it is not complete.
fn parse_head(bytes: &[u8]) -> io::Result<Option<(usize, Response<()>)>> {
    let malformed =
        |error: &dyn std::fmt::Display| invalid(&format!("malformed HTTP response: {error}"));
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut parsed = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(length) =
        parsed.parse(bytes).map_err(|error| malformed(&error))?
    else {
        return Ok(None);
    };
    let mut head = Response::new(());
    *head.status_mut() =
        StatusCode::from_u16(parsed.code.unwrap_or_default()).map_err(|error| malformed(&error))?;
    for header in parsed.headers {
        head.headers_mut().append(
            HeaderName::try_from(header.name).map_err(|error| malformed(&error))?,
            HeaderValue::from_bytes(header.value).map_err(|error| malformed(&error))?,
        );
    }
    Ok(Some((length, head)))
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Removes the framing from a response body. Trailers are not read.
#[derive(Debug)]
pub struct BodyDecoder(State);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    UntilClose,
    /// Bytes that are left of a body with a `Content-Length`.
    Sized(u64),
    /// The digits of a chunk's size so far.
    ChunkSize(Option<u64>),
    ChunkExtension {
        size: u64,
        length: usize,
    },
    /// Bytes that are left of a chunk.
    Chunk(u64),
    /// Before the CR, and then the LF, that follow a chunk.
    ChunkEnd(u8),
    Complete,
}

impl BodyDecoder {
    fn new(headers: &HeaderMap) -> io::Result<Self> {
        if let Some(codings) = headers.get_all(TRANSFER_ENCODING).iter().next_back() {
            let last = codings.as_bytes().rsplit(|byte| *byte == b',').next().unwrap_or_default();
            let is_chunked = last.trim_ascii().eq_ignore_ascii_case(b"chunked");
            return Ok(Self(if is_chunked { State::ChunkSize(None) } else { State::UntilClose }));
        }
        let Some(length) = headers.get(CONTENT_LENGTH) else { return Ok(Self(State::UntilClose)) };
        match length.to_str().ok().and_then(|text| text.parse().ok()) {
            Some(0) => Ok(Self(State::Complete)),
            Some(length) => Ok(Self(State::Sized(length))),
            None => Err(invalid("bad Content-Length")),
        }
    }

    /// Takes the next piece of the body from `input`. Returns `None` when the input is used up or the body is complete.
    ///
    /// # Errors
    /// The chunked encoding is invalid.
    pub fn next_piece<'a>(&mut self, input: &mut &'a [u8]) -> io::Result<Option<&'a [u8]>> {
        while let Some((&byte, rest)) = input.split_first() {
            let (left, more, end): (u64, fn(u64) -> State, State) = match self.0 {
                State::Complete => break,
                State::UntilClose => return Ok(Some(std::mem::take(input))),
                State::Sized(left) => (left, State::Sized, State::Complete),
                State::Chunk(left) => (left, State::Chunk, State::ChunkEnd(b'\r')),
                State::ChunkSize(_) | State::ChunkExtension { .. } | State::ChunkEnd(_) => {
                    let next = self.0.after(byte);
                    self.0 = next.ok_or_else(|| invalid("malformed chunked encoding"))?;
                    *input = rest;
                    continue;
                }
            };
            let length = usize::try_from(left).unwrap_or(usize::MAX).min(input.len());
            self.0 = if left > length as u64 { more(left - length as u64) } else { end };
            return Ok(input.split_off(..length));
        }
        Ok(None)
    }

    /// Returns whether the last byte of the body was decoded.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.0 == State::Complete
    }

    /// Returns whether the server may close the connection here without cutting the body off.
    #[must_use]
    pub fn may_end(&self) -> bool {
        matches!(self.0, State::Complete | State::UntilClose)
    }
}

impl State {
    /// Returns the state after a byte between chunks, or `None` if the byte is invalid there.
    fn after(self, byte: u8) -> Option<Self> {
        Some(match (self, byte) {
            (Self::ChunkSize(Some(size)), b'\r' | b';' | b' ' | b'\t') => {
                Self::ChunkExtension { size, length: 0 }
            }
            (Self::ChunkSize(size), _) => {
                let digit = u64::from(char::from(byte).to_digit(16)?);
                Self::ChunkSize(Some(size.unwrap_or(0).checked_mul(16)? + digit))
            }
            (Self::ChunkExtension { size: 0, .. }, b'\n') => Self::Complete,
            (Self::ChunkExtension { size, .. }, b'\n') => Self::Chunk(size),
            (Self::ChunkExtension { size, length }, _) if length < EXTENSION_BYTES_MAX => {
                Self::ChunkExtension { size, length: length + 1 }
            }
            (Self::ChunkEnd(b'\r'), b'\r') => Self::ChunkEnd(b'\n'),
            (Self::ChunkEnd(b'\n'), b'\n') => Self::ChunkSize(None),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

    /// Returns the body, and whether it may end there. The socket delivers `step` bytes at a time.
    async fn read(response: &str, step: usize) -> io::Result<(String, bool)> {
        let (mut client, mut server) = tokio::io::duplex(step);
        let response = response.to_owned();
        tokio::spawn(async move {
            let expected = b"GET /a HTTP/1.1\r\nX-Raft-To: 7\r\n\r\n";
            let mut request = vec![0; expected.len()];
            server.read_exact(&mut request).await.unwrap();
            assert_eq!(request, expected);
            server.write_all(response.as_bytes()).await
        });
        let request = Request::get("/a").header("x-raft-to", "7").body(()).unwrap();
        let BodyStart { mut decoder, mut arrived } = open(&mut client, request).await?.into_body();
        client.read_to_end(&mut arrived).await?;
        let mut body = Vec::new();
        for mut input in arrived.chunks(step) {
            while let Some(piece) = decoder.next_piece(&mut input)? {
                body.extend(piece);
            }
        }
        Ok((String::from_utf8(body).unwrap(), decoder.may_end()))
    }

    #[tokio::test]
    async fn streaming_body_is_the_same_however_it_arrives() {
        for (response, body, may_end) in [
            (
                format!("{CHUNKED}2\r\nab\r\n0A;x=y\r\n0123456789\r\n0\r\nT: 1\r\n\r\n"),
                "ab0123456789",
                true,
            ),
            (format!("HTTP/1.1 100 Continue\r\n\r\n{CHUNKED}3 \r\nab"), "ab", false),
            ("HTTP/1.0 200 OK\r\n\r\n2\r\nab".to_owned(), "2\r\nab", true),
            ("HTTP/1.1 412 No\r\nContent-Length: 3\r\n\r\nabcd".to_owned(), "abc", true),
            ("HTTP/1.1 412 No\r\nContent-Length: 3\r\n\r\nab".to_owned(), "ab", false),
        ] {
            for step in [1, 2, 7, 4096] {
                assert_eq!(read(&response, step).await.unwrap(), (body.to_owned(), may_end));
            }
        }
    }

    #[tokio::test]
    async fn streaming_response_with_bad_framing_is_an_error() {
        let long = "a".repeat(3 * HEAD_BYTES_MAX);
        for (response, text) in [
            (format!("{CHUNKED}\r\n"), "chunked"),
            (format!("{CHUNKED}-1\r\n"), "chunked"),
            (format!("{CHUNKED}10000000000000000\r\n"), "chunked"),
            (format!("{CHUNKED}1\r\nab\r\n"), "chunked"),
            (format!("{CHUNKED}1;{long}"), "chunked"),
            (format!("HTTP/1.1 200 OK\r\nA: {long}"), "too large"),
            ("HTTP/1.1 100 Continue\r\n\r\n".repeat(10_000), "too large"),
            ("HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n".to_owned(), "Content-Length"),
            ("SSH-2.0\r\n".to_owned(), "malformed HTTP response"),
            ("HTTP/1.1 200".to_owned(), "EOF"),
        ] {
            let error = read(&response, 4096).await.unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }
}
