//! The head of a request, checked by the rules of RFC 9113, section 8.

use bytes::Bytes;

use crate::hpack::Field;

/// Headers that belong to one connection, and so have no place in HTTP/2.
const CONNECTION_HEADERS: [&[u8]; 5] =
    [b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"];

/// The head of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// `:method`
    pub method: Bytes,
    /// `:scheme`
    pub scheme: Bytes,
    /// `:authority`, as the client wrote it: many send no valid authority.
    pub authority: Option<Bytes>,
    /// `:path`
    pub path: Bytes,
    /// All other headers, in their order.
    pub headers: Vec<Field>,
    /// `content-length`
    pub(crate) content_length: Option<u64>,
}

impl Request {
    /// Returns the first header with this name, which is in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&Bytes> {
        self.headers.iter().find(|field| field.name == name.as_bytes()).map(|field| &field.value)
    }

    /// Returns `None` if the headers break the rules.
    pub(crate) fn of(mut headers: Vec<Field>) -> Option<Self> {
        let (mut method, mut scheme, mut authority, mut path) = (None, None, None, None);
        let (mut is_valid, mut is_begun) = (true, false);
        headers.retain_mut(|field| {
            let place = match &field.name[..] {
                b":method" => &mut method,
                b":scheme" => &mut scheme,
                b":authority" => &mut authority,
                b":path" => &mut path,
                _ => {
                    is_begun = true;
                    is_valid &= is_header(field);
                    return true;
                }
            };
            is_valid &= place.is_none() && !is_begun && is_value(&field.value);
            *place = Some(std::mem::take(&mut field.value));
            false
        });
        if !is_valid {
            return None;
        }
        let lengths: Vec<&Field> =
            headers.iter().filter(|field| &field.name[..] == b"content-length").collect();
        let content_length = match lengths[..] {
            [] => None,
            [length, ref more @ ..] => {
                let is_clear = more.iter().all(|other| other.value == length.value);
                let digits = std::str::from_utf8(&length.value).ok().filter(|_| is_clear)?;
                Some(digits.bytes().all(|b| b.is_ascii_digit()).then(|| digits.parse().ok())??)
            }
        };
        let path: Bytes = path.filter(|path: &Bytes| !path.is_empty())?;
        Some(Self { method: method?, scheme: scheme?, authority, path, headers, content_length })
    }
}

/// Whether these are valid trailers of a request.
pub(crate) fn are_trailers(fields: &[Field]) -> bool {
    fields.iter().all(is_header)
}

/// Whether the header may be in a request, as none of its first ones.
fn is_header(field: &Field) -> bool {
    let is_name =
        |byte: &u8| byte.is_ascii_graphic() && !byte.is_ascii_uppercase() && *byte != b':';
    !field.name.is_empty()
        && field.name.iter().all(is_name)
        && is_value(&field.value)
        && !CONNECTION_HEADERS.contains(&&field.name[..])
        && (&field.name[..] != b"te" || &field.value[..] == b"trailers")
}

fn is_value(value: &[u8]) -> bool {
    !value.iter().any(|byte| matches!(byte, 0 | b'\r' | b'\n'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(headers: &[(&'static str, &'static str)]) -> Option<Request> {
        let pseudo = [(":method", "POST"), (":scheme", "http"), (":path", "/a")];
        let field = |&(name, value): &(&'static str, &'static str)| Field {
            name: Bytes::from_static(name.as_bytes()),
            value: Bytes::from_static(value.as_bytes()),
        };
        Request::of(pseudo.iter().chain(headers).map(field).collect())
    }

    #[test]
    fn request_authority_is_any_text() {
        for authority in
            ["#initially=[https://a:1]", "http://a:1", "a:2379,b:2379", "tmp%2Fx.sock", ""]
        {
            let found = request(&[(":authority", authority)]).unwrap();
            assert_eq!(found.authority.unwrap(), authority.as_bytes());
        }
    }

    #[test]
    fn request_headers_that_break_the_rules_are_refused() {
        for header in [
            (":path", "/b"),
            (":status", "200"),
            ("Upper", ""),
            ("", ""),
            ("a b", ""),
            ("a", "b\r\nc: d"),
            ("te", "gzip"),
            ("connection", "close"),
            ("content-length", "+1"),
        ] {
            assert_eq!(request(&[header]), None, "{header:?}");
        }
        assert_eq!(request(&[("a", "b"), (":authority", "late")]), None);
        assert_eq!(request(&[("content-length", "1"), ("content-length", "2")]), None);
        let found = request(&[("te", "trailers"), ("content-length", "12")]).unwrap();
        assert_eq!(
            (found.content_length, found.header("te").unwrap()),
            (Some(12), &"trailers"[..].into())
        );
    }
}
