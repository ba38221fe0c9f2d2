//! A server for [h2spec](https://github.com/summerwind/h2spec), the public test suite of HTTP/2. The step `h2spec` of `.ci/run`
//! starts both.
//!
//! The first line of its output is its port. It answers each request as soon as the request is complete.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the example is the shell around the pure crate"
)]

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use bytes::{Buf as _, Bytes, BytesMut};
use http2::{Connection, Event, Settings};

const SETTINGS: Settings = Settings {
    max_streams: 100,
    stream_window: 128 * 1024,
    connection_window: 1024 * 1024,
    headers_max: 16 * 1024,
};

fn main() -> std::io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    writeln!(std::io::stdout(), "{}", listener.local_addr()?.port())?;
    loop {
        let (socket, _) = listener.accept()?;
        // A client that leaves is no error.
        std::thread::spawn(|| serve(socket).ok());
    }
}

fn serve(mut socket: TcpStream) -> std::io::Result<()> {
    let mut connection = Connection::new(SETTINGS);
    let mut input = BytesMut::new();
    let mut part = [0; 4096];
    loop {
        let received = take_events(&mut connection, &mut input);
        // A window may allow more after each frame, so there is more output than the buffer holds at first.
        while connection.output().has_remaining() {
            let output = connection.output();
            socket.write_all(output)?;
            output.clear();
        }
        if !received {
            return socket.shutdown(std::net::Shutdown::Write);
        }
        let length = socket.read(&mut part)?;
        if length == 0 {
            return Ok(());
        }
        input.extend_from_slice(&part[..length]);
    }
}

/// Returns false if the connection must end.
fn take_events(connection: &mut Connection, input: &mut BytesMut) -> bool {
    loop {
        match connection.receive(input) {
            Ok(Some(Event::Request { stream, is_complete: true, .. })) => {
                answer(connection, stream)
            }
            Ok(Some(Event::Data { stream, data, is_complete })) => {
                connection.release(stream, u32::try_from(data.len()).unwrap_or(u32::MAX));
                if is_complete {
                    answer(connection, stream);
                }
            }
            Ok(Some(Event::Request { .. } | Event::Reset { .. } | Event::Ping | Event::Pong)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

fn answer(connection: &mut Connection, stream: u32) {
    connection.respond(stream, false, |headers| {
        headers.field(":status", b"200").field("content-type", b"text/plain");
    });
    connection.send(stream, Bytes::from_static(b"A short body."));
    connection.end(stream);
}
