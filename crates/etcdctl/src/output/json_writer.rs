//! Writes JSON as Go's `encoding/json` does: bytes are base64, and `<`, `>` and `&` in strings are escaped.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;
use serde_json::ser::Formatter;

/// A value that can be written.
pub(crate) trait Json {
    fn write(&self, out: &mut Vec<u8>);

    /// Returns the value as a line of output.
    fn json_line(&self) -> String {
        let mut out = Vec::new();
        self.write(&mut out);
        out.push(b'\n');
        String::from_utf8(out).unwrap_or_default()
    }
}

/// A value that is written as an object.
pub(super) trait Fields {
    fn fields(&self, object: &mut Object<'_>);
}

/// An object that is being written.
pub(super) struct Object<'a>(&'a mut Vec<u8>);

impl Object<'_> {
    pub(super) fn field(&mut self, name: &str, value: &dyn Json) {
        self.name(name);
        value.write(self.0);
    }

    /// Writes a field unless it has a zero value, like Go's `omitempty`.
    pub(super) fn omit_empty(&mut self, name: &str, value: &dyn Json) {
        let field_start = self.0.len();
        self.name(name);
        let value_start = self.0.len();
        value.write(self.0);
        if matches!(&self.0[value_start..], b"0" | b"false" | b"\"\"" | b"[]" | b"null") {
            self.0.truncate(field_start);
        }
    }

    fn name(&mut self, name: &str) {
        let separator = if self.0.ends_with(b"{") { "" } else { "," };
        for part in [separator, "\"", name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
    }
}

impl<T: Fields> Json for T {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(b'{');
        self.fields(&mut Object(out));
        out.push(b'}');
    }
}

impl<T: Json> Json for &[T] {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(b'[');
        for (index, item) in self.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            item.write(out);
        }
        out.push(b']');
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.as_slice().write(out);
    }
}

impl<T: Json> Json for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.write(out),
            None => out.extend_from_slice(b"null"),
        }
    }
}

impl Json for Bytes {
    fn write(&self, out: &mut Vec<u8>) {
        // base64 has no character that needs an escape.
        out.push(b'"');
        out.extend_from_slice(STANDARD.encode(self).as_bytes());
        out.push(b'"');
    }
}

/// A value that serde writes.
pub(crate) struct Serialized<T>(pub(crate) T);

impl<T: Serialize> Json for Serialized<T> {
    fn write(&self, out: &mut Vec<u8>) {
        // serde_json only fails for maps whose keys are not strings, and for failing writers. There are neither.
        let _ = self.0.serialize(&mut serde_json::Serializer::with_formatter(out, GoFormatter));
    }
}

macro_rules! scalars {
    ($($scalar:ty),+) => {
        $(impl Json for $scalar {
            fn write(&self, out: &mut Vec<u8>) {
                Serialized(self).write(out);
            }
        })+
    };
}

scalars!(bool, i32, i64, u32, u64, String);

/// Escapes strings like Go's JSON encoder.
struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + std::io::Write>(
        &mut self,
        writer: &mut W,
        text: &str,
    ) -> std::io::Result<()> {
        let mut plain = 0;
        for (place, c) in text.char_indices() {
            if matches!(c, '<' | '>' | '&' | '\u{2028}' | '\u{2029}') {
                writer.write_all(text.get(plain..place).unwrap_or_default().as_bytes())?;
                write!(writer, "\\u{:04x}", u32::from(c))?;
                plain = place + c.len_utf8();
            }
        }
        writer.write_all(text.get(plain..).unwrap_or_default().as_bytes())
    }
}
