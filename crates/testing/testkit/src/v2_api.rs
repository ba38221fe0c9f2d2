//! Random requests of etcd's v2 API, and their responses.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::random::Random;

/// Longest wait for a response.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Keys, some of them directories of others, and some hidden.
pub(crate) const KEYS: [&str; 12] = [
    "/a",
    "/b",
    "/d",
    "/d/a",
    "/d/_h",
    "/d/e",
    "/d/e/f",
    "/_x",
    "/_x/a",
    "/q",
    "/q/a",
    "/%3c%26%3e%20",
];

/// A request for a key.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) method: &'static str,
    /// The key, with the query.
    pub(crate) target: String,
    pub(crate) form: String,
}

impl Request {
    /// Reads a key.
    pub(crate) fn get(target: &str) -> Self {
        Self { method: "GET", target: target.to_owned(), form: String::new() }
    }

    /// Returns a request of any kind but a watch. Some are wrong.
    pub(crate) fn random(random: &mut Random) -> Self {
        let key = random.pick(&KEYS);
        let value = random.below(3);
        let index = random.below(60);
        let options =
            random.pick(&["", "&noValueOnSuccess=true", "&ttl=", "&ttl=1000", "&dir=true"]);
        let condition = random.pick(&[
            "",
            "",
            "&prevExist=true",
            "&prevExist=false",
            "&prevValue=v1",
            "&prevValue=",
            "&prevExist=true&ttl=500&refresh=true&value=",
        ]);
        let wrong = ["wait=x", "ttl=x", "prevIndex=-1", "recursive=2", "refresh=true", "a=%zz"];
        let (method, query, form) = match random.below(19) {
            0..8 => ("PUT", String::new(), format!("value=v{value}{options}{condition}")),
            8 if random.one_in(2) => ("PUT", String::new(), "ttl=700&refresh=true".to_owned()),
            8 => ("PUT", format!("?prevIndex={index}"), "value=swapped".to_owned()),
            9 | 10 => ("POST", String::new(), format!("value=v{value}{options}")),
            11 => ("DELETE", String::new(), String::new()),
            12 => ("DELETE", "?recursive=true".to_owned(), String::new()),
            13 => ("DELETE", "?dir=true".to_owned(), String::new()),
            14 => ("DELETE", format!("?prevValue=v{value}"), String::new()),
            15 => ("GET", "?quorum=true&sorted=true".to_owned(), String::new()),
            16 => return Self::get("?recursive=true&sorted=true"),
            17 => ("PUT", String::new(), random.pick(&wrong).to_owned()),
            _ => ("GET", format!("?recursive={}", random.one_in(2)), String::new()),
        };
        Self { method, target: format!("{key}{query}"), form }
    }

    /// Sends the request on a connection of its own.
    pub(crate) fn send(&self, endpoint: &str) -> Result<BufReader<TcpStream>> {
        self.send_below("/v2/keys", endpoint)
    }

    fn send_below(&self, prefix: &str, endpoint: &str) -> Result<BufReader<TcpStream>> {
        let Self { method, target, form } = self;
        let mut stream = TcpStream::connect(endpoint).context("connect")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        let request = format!(
            "{method} {prefix}{target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        );
        stream.write_all(request.as_bytes())?;
        Ok(BufReader::new(stream))
    }
}

/// Returns whether the member has set the cluster version. That is a write to the v2 store, which may come after it is ready.
pub(crate) fn has_cluster_version(endpoint: &str) -> Result<bool> {
    let answer = Answer::read(Request::get("").send_below("/version", endpoint)?)?;
    Ok(answer.body["etcdcluster"].as_str().context("no cluster version")? != "not_decided")
}

/// A response.
#[derive(Debug, Clone)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// X-Etcd-Index.
    pub(crate) index: Option<u64>,
    body: Value,
    is_chunked: bool,
}

impl Answer {
    /// Whether both have the same status, index and body. See [`is_same`].
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (self.status, self.index) == (other.status, other.index) && is_same(&self.body, &other.body)
    }

    /// Reads status and headers.
    pub(crate) fn head(mut stream: BufReader<TcpStream>) -> Result<(Self, BufReader<TcpStream>)> {
        let mut line = String::new();
        stream.read_line(&mut line).context("read a response")?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.with_context(|| format!("no status in {line:?}"))?;
        let mut answer = Self { status, index: None, body: Value::Null, is_chunked: false };
        loop {
            line.clear();
            stream.read_line(&mut line)?;
            let Some((name, value)) = line.trim_end().split_once(": ") else { break };
            match name.to_lowercase().as_str() {
                "x-etcd-index" => answer.index = Some(value.parse()?),
                "transfer-encoding" => answer.is_chunked = true,
                _ => {}
            }
        }
        Ok((answer, stream))
    }

    /// Reads a whole response.
    pub(crate) fn read(stream: BufReader<TcpStream>) -> Result<Self> {
        let (mut answer, mut stream) = Self::head(stream)?;
        let mut body = String::new();
        if answer.is_chunked {
            loop {
                let mut size = String::new();
                stream.read_line(&mut size).context("read the size of a chunk")?;
                let size = u64::from_str_radix(size.trim_end(), 16).context("size of a chunk")?;
                if size == 0 {
                    break;
                }
                stream.by_ref().take(size).read_to_string(&mut body)?;
                stream.read_line(&mut String::new())?;
            }
        } else {
            stream.read_to_string(&mut body)?;
        }
        answer.body = serde_json::from_str(&body).unwrap_or(Value::String(body));
        Ok(answer)
    }

    /// Reads the first line of a stream: an event.
    pub(crate) fn read_line(&mut self, stream: &mut BufReader<TcpStream>) -> Result<()> {
        let mut line = String::new();
        if self.is_chunked {
            stream.read_line(&mut line).context("read the size of an event")?;
            line.clear();
        }
        stream.read_line(&mut line).context("read an event")?;
        self.body = serde_json::from_str(&line).with_context(|| format!("not JSON: {line:?}"))?;
        Ok(())
    }
}

/// Compares two bodies. Directories that are not sorted have any order. TTLs differ by the time between the two requests or, in past
/// events, between the two restarts; the TTLs of different requests are further apart than that.
fn is_same(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Object(left), Value::Object(right)) => {
            left.keys().chain(right.keys().filter(|name| !left.contains_key(*name))).all(|name| {
                match (name.as_str(), left.get(name), right.get(name)) {
                    ("ttl", one, other) if left.contains_key("expiration") => {
                        // A TTL of zero is left out. An event has that if it is replayed just after its expiry.
                        let seconds = |ttl: Option<&Value>| {
                            ttl.map_or(Some(0), Value::as_i64).unwrap_or(i64::MIN)
                        };
                        seconds(one).abs_diff(seconds(other)) <= TIMEOUT.as_secs()
                    }
                    (_, None, _) | (_, _, None) => false,
                    ("expiration", ..) => true,
                    ("nodes", Some(one), Some(other)) => is_same(&sorted(one), &sorted(other)),
                    (_, Some(one), Some(other)) => is_same(one, other),
                }
            })
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len()
                && left.iter().zip(right).all(|(left, right)| is_same(left, right))
        }
        _ => left == right,
    }
}

fn sorted(nodes: &Value) -> Value {
    let mut nodes = nodes.as_array().cloned().unwrap_or_default();
    nodes.sort_by_key(|node| node["key"].to_string());
    Value::Array(nodes)
}
