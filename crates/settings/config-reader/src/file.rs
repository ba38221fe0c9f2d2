//! The configuration file: YAML or JSON, one key for each flag.
//!
//! [`read`] turns the file's bytes into [`Values`], like those of the command line. As in etcd, the letter case of keys does
//! not matter, durations are nanoseconds, a list of URLs is one string with commas, null leaves the default, and an unknown key
//! is no error; here it gets a warning. A key that the emulated version does not have takes effect all the same, unless its
//! value is invalid or may contradict another key: then it is treated as unknown. `go_fields` has the keys that belong to no flag.

use config::version::Version;

use super::go_fields::Field;
use super::parse::{Given, Source, Values};
use super::table::{ALIASES, FLAGS, Flag, KEY_ALIASES, Kind, OLD_NAMES, Support, find};
use super::yaml::{self, Node, Scalar};
use super::{Notice, Stop, go, suggest};

/// Reads a file's bytes. `version` is the version to emulate, unless the file has one.
///
/// # Errors
/// The text to log. If a value has the wrong type for its flag, the text is etcd's.
pub(crate) fn read(bytes: &[u8], version: Option<Version>) -> Result<(Values, Vec<Notice>), Stop> {
    let text = textfile::decode(bytes)
        .map_err(|why| format!("error converting YAML to JSON: yaml: {why}"))?;
    let (root, has_more) = yaml::parse(&text)?;
    let version = own_version(&root).or(version);
    let mut reader =
        Reader { version, values: Values::new(), fields: Vec::new(), notices: Vec::new() };
    match &root {
        Node::Mapping(entries) => reader.mapping("", entries)?,
        Node::Scalar { .. } if root.resolve() == Some(Scalar::Null) => {}
        node @ (Node::Scalar { .. } | Node::Sequence(_)) => {
            return Err(Stop::refused(format!(
                "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {} into Go value of type \
                 embed.configYAML",
                node.json_type()
            )));
        }
    }
    drop_old_gates(&mut reader);
    for (field, key, node) in &reader.fields {
        field.read(key, node, &mut reader.values)?;
    }
    if has_more {
        reader.notices.push(Notice::Warning(
            "the configuration file holds more than one document; only the first is read"
                .to_owned(),
        ));
    }
    Ok((reader.values, reader.notices))
}

/// Returns the version to emulate if the file has one. An invalid one is refused later.
fn own_version(root: &Node) -> Option<Version> {
    let Node::Mapping(entries) = root else { return None };
    let (_, node) =
        entries.iter().rev().find(|(key, _)| key.eq_ignore_ascii_case("emulated-version"))?;
    config::version::parse_emulated(&version_text(node)?).ok()
}

/// A version such as `3.6` looks like a number, but stays the text that was written.
fn version_text(node: &Node) -> Option<String> {
    match node {
        Node::Scalar { text, .. } => Some(text.clone()),
        Node::Sequence(_) | Node::Mapping(_) => None,
    }
}

struct Reader {
    /// The version to emulate, if it is known.
    version: Option<Version>,
    values: Values,
    /// Keys that belong to no flag, which are read last.
    fields: Vec<(Field, String, Node)>,
    notices: Vec<Notice>,
}

impl Reader {
    /// Reads the entries of a mapping. `path` has the keys that lead to it, each followed by a dot.
    fn mapping(&mut self, path: &str, entries: &[(String, Node)]) -> Result<(), Stop> {
        // etcd sorts the keys, which decides between two that differ only in case.
        let mut entries: Vec<_> = entries.iter().collect();
        entries.sort_by_key(|&(key, _)| key);
        for (key, node) in entries {
            // Go also takes the long s for an s.
            let full = format!("{path}{}", key.to_lowercase().replace('\u{17f}', "s"));
            let group = format!("{full}.");
            let is_group =
                FLAGS.iter().any(|flag| flag.key.is_some_and(|key| key.starts_with(&group)));
            if node.resolve() == Some(Scalar::Null) {
                // Null leaves the default.
            } else if is_group {
                let Node::Mapping(entries) = node else {
                    return Err(mismatch(&full, node, "embed.securityConfig").into());
                };
                self.mapping(&group, entries)?;
            } else if let Some((flag, as_name)) = flag_of(&full) {
                match self.value(flag, as_name, &full, node) {
                    Ok(()) => {}
                    // The emulated version would not know this key and would ignore it.
                    Err(_) if self.is_unknown(flag, as_name) => {
                        self.notices.push(Notice::KeyUnknown { key: full });
                    }
                    Err(why) => return Err(why),
                }
            } else if let Some(field) = Field::find(&full) {
                self.fields.push((field, full, node.clone()));
            } else {
                self.notices.push(Notice::KeyUnknown { key: full });
            }
        }
        Ok(())
    }

    fn value(
        &mut self,
        flag: &'static Flag,
        as_name: &str,
        key: &str,
        node: &Node,
    ) -> Result<(), Stop> {
        // Templates from before these keys were lists have an empty string.
        if key.contains(".allowed-") && text(node).is_some_and(|name| name.is_empty()) {
            return Ok(());
        }
        let value = text_of(flag, node).ok_or_else(|| {
            mismatch(key, node, flag.go_type()) + &suggest::in_file(flag, key, node)
        })?;
        let items = match node {
            Node::Sequence(items) => items.iter().map(text).collect::<Option<Vec<_>>>(),
            Node::Scalar { .. } | Node::Mapping(_) => None,
        };
        // A list of allowed names with an empty item is a restriction.
        let has_names =
            key.contains(".allowed-") && items.as_ref().is_some_and(|items| !items.is_empty());
        if means_default(flag, &value) && !has_names {
            return Ok(());
        }
        if self.is_unknown(flag, as_name) && self.must_be_ignored(flag, as_name) {
            return Err(format!("{key} is unknown").into());
        }
        // From 3.6 on, etcd ignores the stage of a file.
        let is_ignored = flag.support == Support::Ignored
            || flag.name == "v2-deprecation"
                && self.version.is_some_and(|version| !version.has_v2());
        super::parse::check(flag, &value)
            .or_else(|why| if is_ignored { Ok(()) } else { Err(why) })
            .map_err(|why| match (flag.name, flag.kind) {
                ("feature-gates", _) => why.into(),
                ("initial-cluster-state", _) => format!("unexpected clusterState {value:?}").into(),
                (_, Kind::Urls) => super::lookup::invalid_urls(key, why),
                _ => format!("invalid value {value:?} for {key}: {why}").into(),
            })?;
        self.notices.extend(suggest::nanoseconds_warning(flag, key, &value));
        let given = Given { items, ..Given::new(as_name, value, Source::File) };
        if let Some(before) = self.values.get(flag.name)
            && before.as_name != given.as_name
            && self.is_unknown(flag, &before.as_name)
        {
            let key = before.as_name.clone();
            self.notices.push(Notice::KeyUnknown { key });
            self.values.remove(flag.name);
        }
        super::parse::insert(&mut self.values, flag, given);
        Ok(())
    }

    /// Whether the emulated version does not have the flag, or not under that name.
    fn is_unknown(&self, flag: &Flag, as_name: &str) -> bool {
        let is_alias = as_name != flag.name;
        let versions = if is_alias { OLD_NAMES } else { flag.key_versions() };
        self.version.is_some_and(|version| !versions.contains(version))
    }

    /// Whether a flag that the emulated version does not have must be ignored: it would be refused, or it
    /// may contradict another flag. Otherwise it takes effect.
    fn must_be_ignored(&self, flag: &Flag, as_name: &str) -> bool {
        matches!(flag.name, "enable-v2" | "proxy")
            || flag.key_versions() != flag.versions
            || flag.key.is_some_and(|key| key.starts_with("discovery-config."))
            || self.values.get(flag.name).is_some_and(|before| before.as_name != as_name)
            || super::gates::of_flag(flag.name)
                .is_some_and(|_| self.values.contains_key("feature-gates"))
    }
}

/// From 3.7 on, drops the old flags of feature gates if `feature-gates` is given too. 3.7 does not know the old ones.
fn drop_old_gates(reader: &mut Reader) {
    if reader.version.is_none_or(|version| OLD_NAMES.contains(version))
        || !reader.values.contains_key("feature-gates")
    {
        return;
    }
    let old: Vec<&'static str> = reader
        .values
        .keys()
        .copied()
        .filter(|name| super::gates::of_flag(name).is_some())
        .collect();
    for name in old {
        reader.values.remove(name);
        reader.notices.push(Notice::KeyUnknown { key: name.to_owned() });
    }
}

/// Finds the flag that a key sets, and the name of the flag that the key stands for, which may be an old one.
fn flag_of(key: &str) -> Option<(&'static Flag, &str)> {
    if let Some(flag) = FLAGS.iter().find(|flag| flag.key == Some(key)) {
        return Some((flag, flag.name));
    }
    if let Some((_, old)) = KEY_ALIASES.iter().find(|(alias, _)| *alias == key) {
        return Some((find(old)?, old));
    }
    let alias = ALIASES.iter().find(|alias| alias.old == key)?;
    Some((find(alias.old)?, alias.old))
}

/// The value in the form of the command line; `None` if it has another type than the flag.
pub(crate) fn text_of(flag: &Flag, node: &Node) -> Option<String> {
    let scalar = node.resolve();
    match flag.kind {
        Kind::Text if matches!(flag.name, "emulated-version" | "initial-cluster-version") => {
            version_text(node)
        }
        // Hours, revisions, bytes and counts. etcd refuses a number without quotes.
        Kind::Text if flag.takes_number => {
            text(node).or_else(|| whole(&scalar?).map(|n| n.to_string()))
        }
        Kind::Text | Kind::Urls | Kind::OneOf(_) => text(node),
        Kind::Bool => match scalar? {
            Scalar::Bool(value) => Some(value.to_string()),
            Scalar::Null | Scalar::Integer(_) | Scalar::Float(_) | Scalar::Text => None,
        },
        Kind::Unsigned(_) => whole(&scalar?).filter(|n| *n >= 0).map(|n| n.to_string()),
        Kind::Signed => whole(&scalar?).map(|n| n.to_string()),
        Kind::Duration => whole(&scalar?).map(|n| format!("{n}ns")),
        Kind::List => match node {
            Node::Sequence(items) => {
                let items: Option<Vec<String>> = items.iter().map(text).collect();
                Some(items?.join(","))
            }
            Node::Scalar { .. } if flag.is_retcd_only => text(node),
            Node::Scalar { .. } | Node::Mapping(_) => None,
        },
    }
}

/// The value as a string. Without quotes, something that looks like a number or a boolean is not a string.
pub(crate) fn text(node: &Node) -> Option<String> {
    let Node::Scalar { text, .. } = node else { return None };
    match node.resolve()? {
        Scalar::Null => Some(String::new()),
        Scalar::Text => Some(text.clone()),
        Scalar::Bool(_) | Scalar::Integer(_) | Scalar::Float(_) => None,
    }
}

/// The scalar as an integer, if it is one.
fn whole(scalar: &Scalar) -> Option<i128> {
    match scalar {
        Scalar::Integer(number) => Some(*number),
        Scalar::Float(number) => go::integer(&format!("{number:.0}"))
            .filter(|_| number.fract() == 0.0 && number.abs() < 1e15),
        Scalar::Null | Scalar::Bool(_) | Scalar::Text => None,
    }
}

/// Whether etcd takes this value in a file for the default.
fn means_default(flag: &Flag, value: &str) -> bool {
    match flag.kind {
        Kind::Urls | Kind::OneOf(_) => value.is_empty(),
        Kind::Text => value.is_empty() && matches!(flag.name, "cors" | "host-whitelist"),
        Kind::Unsigned(_) => flag.name == "self-signed-cert-validity" && value == "0",
        Kind::List => value.is_empty(),
        Kind::Bool | Kind::Signed | Kind::Duration => false,
    }
}

fn mismatch(key: &str, node: &Node, go_type: &str) -> String {
    // etcd's texts contain the names of its Go structs.
    let is_json = key.contains("urls") && key != "listen-metrics-urls"
        || matches!(key, "cors" | "host-whitelist" | "feature-gates");
    let of = match key {
        _ if key.contains("transport-security.") => "securityConfig.configJSON",
        _ if is_json || key.contains("transport-security") => "configYAML.configJSON",
        _ => "configYAML.Config",
    };
    // Go leaves out the number itself if the field is a string.
    let found = match node.json_type() {
        found if found.starts_with("number") && go_type.ends_with("string") => "number".to_owned(),
        found => found,
    };
    format!(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {found} into Go struct field {of}.{key} of type \
         {go_type}"
    )
}
