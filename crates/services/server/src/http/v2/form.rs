//! Parameters of a request: from its body, if that is a form, and from its URL.
//!
//! Upstream: `ParseForm` and `url.ParseQuery` of Go.

use address::percent;
use axum::extract::Request;
use axum::http::{Method, header};
use bytes::Bytes;
use gotext::strconv;

use super::{Api, BodyError};

/// The parameters of `/v2/keys`. Others are checked and dropped, since a body can have millions of them.
const NAMES: [&str; 14] = [
    "dir",
    "noValueOnSuccess",
    "prevExist",
    "prevIndex",
    "prevValue",
    "quorum",
    "recursive",
    "refresh",
    "sorted",
    "stream",
    "ttl",
    "value",
    "wait",
    "waitIndex",
];

/// The first value of each known parameter; those of the body come first.
#[derive(Debug, Default)]
pub(super) struct Form {
    /// In the order of [`NAMES`].
    values: [Option<String>; NAMES.len()],
    /// Keeps the memory reservation of a large body, which covers the values too.
    body: Bytes,
}

impl Form {
    /// Reads the parameters of a request.
    pub(super) async fn read(api: Api<'_>, request: Request) -> Result<Self, BodyError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let kind = request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let kind = kind.and_then(|kind| kind.split(';').next()).unwrap_or_default().trim();
        let has_form = matches!(*request.method(), Method::POST | Method::PUT | Method::PATCH)
            && kind.eq_ignore_ascii_case("application/x-www-form-urlencoded");
        let mut form = Self::default();
        if has_form {
            form.body = api.read_body(request).await?;
        }
        for text in [&form.body.clone(), query.as_bytes()] {
            form.add(text).map_err(BodyError::Invalid)?;
        }
        Ok(form)
    }

    fn add(&mut self, text: &[u8]) -> Result<(), String> {
        for part in text.split(|byte| *byte == b'&').filter(|part| !part.is_empty()) {
            if part.contains(&b';') {
                return Err("invalid semicolon separator in query".to_owned());
            }
            let mut halves = part.splitn(2, |byte| *byte == b'=');
            let mut decode_next = || {
                let half = halves.next().unwrap_or_default();
                percent::decode_query(half).map_err(|error| error.to_string())
            };
            let (name, value) = (decode_next()?, decode_next()?);
            if let Some(place) = NAMES.iter().position(|known| known.as_bytes() == &*name) {
                self.values[place]
                    .get_or_insert_with(|| String::from_utf8_lossy(&value).into_owned());
            }
        }
        Ok(())
    }

    /// Returns the first value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values[place_of(name)].as_deref()
    }

    /// Takes the first value of a parameter; empty if it is missing.
    pub(super) fn take(&mut self, name: &str) -> String {
        self.values[place_of(name)].take().unwrap_or_default()
    }

    /// Returns a number; 0 if the parameter is missing, `None` if it is malformed.
    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.get(name).map_or(Some(0), |text| strconv::parse_uint(text, 10).ok())
    }

    /// Returns a boolean; false if the parameter is missing, `None` if it is malformed.
    pub(super) fn boolean(&self, name: &str) -> Option<bool> {
        self.get(name).map_or(Some(false), |text| strconv::parse_bool(text).ok())
    }
}

fn place_of(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).expect("handlers only ask for listed parameters")
}

/// Whether the path of a request is UTF-8 after unescaping. The handlers get it with U+FFFD in place of other bytes.
pub(super) fn has_utf8_path(request: &Request) -> bool {
    percent::decode(request.uri().path().as_bytes()).is_ok_and(|path| str::from_utf8(&path).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Form, String> {
        let mut form = Form::default();
        form.add(text.as_bytes()).map(|()| form)
    }

    #[test]
    fn v2_form_keeps_only_the_first_value_of_known_parameters() {
        let form = parse(&format!("value=first&{}", "a&value=later&".repeat(1000))).unwrap();
        assert_eq!(form.values.iter().flatten().collect::<Vec<_>>(), ["first"]);
    }

    #[test]
    fn v2_form_is_read_as_in_go() {
        let form = parse("value=1+2&dir&&%74tl=%3d=%C3%a9").unwrap();
        let values = ["value", "dir", "ttl", "wait"].map(|name| form.get(name));
        assert_eq!(values, [Some("1 2"), Some(""), Some("==\u{e9}"), None]);
        assert_eq!(parse("a=%zz1").unwrap_err(), "invalid URL escape \"%zz\"");
        assert_eq!(parse("a=%1").unwrap_err(), "invalid URL escape \"%1\"");
        assert_eq!(parse("a;b").unwrap_err(), "invalid semicolon separator in query");
    }
}
