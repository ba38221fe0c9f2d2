//! Plain HTTP requests to a member.

use std::io::{Read, Write};

/// Sends a GET request and returns head and body of the response.
pub(crate) fn get(address: &str, path: &str) -> (String, String) {
    get_on(testenv::connect(address).unwrap(), path)
}

/// Sends a POST request and returns the head of the response.
pub(crate) fn post(address: &str, path: &str, headers: &str, body: &str) -> String {
    let mut socket = testenv::connect(address).unwrap();
    let length = body.len();
    write!(
        socket,
        "POST {path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    )
    .unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    answer.split_once("\r\n\r\n").unwrap().0.to_owned()
}

/// Sends a request such as `PUT /v2/keys/a`. Returns the status code and the body.
pub(crate) fn send(address: &str, request: &str, headers: &str, body: &str) -> (u16, String) {
    let mut socket = testenv::connect(address).unwrap();
    let head =
        format!("{request} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}\r\n", body.len());
    socket.write_all(format!("{head}{headers}\r\n{body}").as_bytes()).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    let code = response.split(' ').nth(1).unwrap().parse().unwrap();
    (code, response.split_once("\r\n\r\n").unwrap().1.to_owned())
}

/// Like [`get`], over any connection.
pub(crate) fn get_on(mut socket: impl Read + Write, path: &str) -> (String, String) {
    // With HTTP/1.0 the body comes in one piece, and ends with the connection.
    write!(socket, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}
