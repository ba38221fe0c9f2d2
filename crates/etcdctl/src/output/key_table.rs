//! `get -w table`, which etcd's etcdctl does not have.

use prost::Message as _;
use proto::etcdserverpb::RangeResponse;
use proto::mvccpb::KeyValue;

use super::shown;

const COLUMNS: [&str; 7] = ["key", "created", "changed", "version", "lease", "size", "value"];
/// The columns of the key and the value.
const LEFT_ALIGNED: [usize; 2] = [0, 6];
/// Most characters of a value that are shown.
const VALUE_CHARACTERS: usize = 40;

/// Without `has_values`, the size and the value are left out.
pub(crate) fn render(response: &RangeResponse, has_values: bool) -> String {
    let count = if has_values { COLUMNS.len() } else { COLUMNS.len() - 2 };
    let rows: Vec<_> = response.kvs.iter().map(|kv| row(kv)[..count].to_vec()).collect();
    gotext::format_table_with_left(&COLUMNS[..count], &rows, &LEFT_ALIGNED)
}

fn row(kv: &KeyValue) -> [String; 7] {
    [
        shown::key(&kv.key).into_owned(),
        kv.create_revision.to_string(),
        kv.mod_revision.to_string(),
        kv.version.to_string(),
        if kv.lease == 0 { String::new() } else { format!("{:016x}", kv.lease) },
        gotext::format_bytes(kv.value.len() as u64),
        match kubernetes_type(&kv.value) {
            Some(Type { api_version, kind }) => start(format!("{kind} ({api_version})").as_bytes()),
            None => start(&kv.value),
        },
    ]
}

/// Returns the start of a value, on one line.
fn start(value: &[u8]) -> String {
    // A character has at most four bytes.
    let begin = &value[..value.len().min(4 * (VALUE_CHARACTERS + 1))];
    let text = shown::without_controls(begin);
    let text = text.replace('\n', r"\n").replace('\r', r"\r").replace('\t', r"\t");
    match text.char_indices().nth(VALUE_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// The type of a Kubernetes object. Custom resources are stored as JSON, and the others as protobuf.
#[derive(prost::Message, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Type {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

/// The wrapper of an object in protobuf, after the bytes `k8s\0`.
#[derive(prost::Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    object_type: Option<Type>,
}

fn kubernetes_type(value: &[u8]) -> Option<Type> {
    match value.strip_prefix(b"k8s\0") {
        Some(envelope) => Envelope::decode(envelope).ok()?.object_type,
        None if value.starts_with(b"{") => serde_json::from_slice(value).ok(),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_the_kind_or_the_start_of_a_value() {
        let shown = |value: &[u8]| {
            let [.., shown] =
                row(&KeyValue { value: value.to_vec().into(), ..KeyValue::default() });
            shown
        };
        assert_eq!(shown(b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x01x"), "Pod (v1)");
        assert_eq!(shown(br#"{"apiVersion":"a.io/v2","kind":"Cat","spec":{}}"#), "Cat (a.io/v2)");
        assert_eq!(shown(br#"{"kind":"Cat"}"#), r#"{"kind":"Cat"}"#);
        assert_eq!(shown(b"a\n\x1b[2J\xff"), r"a\n\u001b[2J\xff");
        assert_eq!(shown("ä".repeat(1000).as_bytes()), "ä".repeat(40) + "…");
    }
}
