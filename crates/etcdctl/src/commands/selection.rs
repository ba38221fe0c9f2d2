//! The keys that `changes`, `revert`, `export` and `diff` work on.

use bytes::Bytes;
use cmdline::Flags;
use gotext::strconv;

use crate::Failure;
use crate::command_line::Invocation;

/// The default of kube-apiserver's `--etcd-prefix`.
pub(crate) const KUBERNETES_PREFIX: &str = "/registry";

#[derive(Clone, Debug, Default)]
pub(crate) enum Selection {
    #[default]
    All,
    /// At least one prefix. They are sorted, and none begins with another.
    Prefixes(Vec<String>),
    Namespace(Namespace),
}

/// A Kubernetes namespace: its own key, and the keys of its objects.
///
/// An object's key is `ROOT/RESOURCE/NAMESPACE/NAME`. The resource has two segments if the first is `services` or an API group, which
/// has a dot. Otherwise it has one. Wildcards cannot express this: for the namespace `nodes`, `/registry/*/nodes/` would also match
/// `/registry/longhorn.io/nodes/other/a`, which is in the namespace `other`.
#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    /// The API server's prefix, with a final slash.
    root: String,
    pub(super) name: String,
}

/// Refuses the value of a flag that would select other keys than the user means.
///
/// In a script, `--prefix "$UNSET"` would select all keys, and `--prefix $UNSET --dry-run` would take the next flag for the prefix.
pub(super) fn check_prefix(flag: &str, prefix: &str) -> Result<(), Failure> {
    let fault = if prefix.is_empty() || prefix.starts_with("--") {
        "is missing or empty"
    } else if prefix.contains(char::REPLACEMENT_CHARACTER) {
        // The parser has replaced the bytes.
        "must be valid UTF-8"
    } else {
        return Ok(());
    };
    Err(Failure::arguments(format!("--{flag} {fault}")))
}

impl Selection {
    /// Like [`Selection::read`], but the prefix may also be the command's argument.
    pub(super) fn read_with_argument(invocation: &Invocation<'_>) -> Result<Self, Failure> {
        let flags = &invocation.flags;
        let has_flag = ["prefix", "all-keys", "kubernetes-namespace", "kubernetes-prefix"]
            .iter()
            .any(|name| flags.is_given(name));
        match &invocation.arguments[..] {
            [] => Self::read(flags),
            [prefix] if !has_flag => {
                Self::of_prefixes(vec![String::from_utf8_lossy(prefix).into()])
            }
            _ => Err(Failure::arguments("give one prefix as the argument, or each with --prefix")),
        }
    }

    pub(super) fn read(flags: &Flags) -> Result<Self, Failure> {
        let has_namespace = flags.is_given("kubernetes-namespace");
        let choices = [flags.is_given("prefix"), flags.bool("all-keys"), has_namespace];
        if choices.iter().filter(|is_given| **is_given).count() > 1 {
            return Err(Failure::arguments(
                "--prefix, --all-keys and --kubernetes-namespace cannot be used together",
            ));
        }
        if has_namespace {
            return Ok(Self::Namespace(Namespace::read(flags)?));
        }
        if flags.is_given("kubernetes-prefix") {
            return Err(Failure::arguments("--kubernetes-prefix needs --kubernetes-namespace"));
        }
        if flags.bool("all-keys") {
            return Ok(Self::All);
        }
        Self::of_prefixes(flags.texts("prefix"))
    }

    fn of_prefixes(mut prefixes: Vec<String>) -> Result<Self, Failure> {
        if prefixes.is_empty() || prefixes.iter().any(String::is_empty) {
            return Err(Failure::arguments(
                "--prefix is missing or empty; for all keys, use --all-keys",
            ));
        }
        prefixes.iter().try_for_each(|prefix| check_prefix("prefix", prefix))?;
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        Ok(Self::Prefixes(prefixes))
    }

    /// Returns the prefixes under which the selected keys are: at least one, in order, and without overlap.
    pub(super) fn prefixes(&self) -> Vec<&str> {
        match self {
            Self::All => vec![""],
            Self::Prefixes(prefixes) => prefixes.iter().map(String::as_str).collect(),
            Self::Namespace(namespace) => vec![&namespace.root],
        }
    }

    /// Returns the key and the range end of each of [`Selection::prefixes`].
    pub(super) fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        let range = |prefix: &str| client::range_of_prefix(prefix.to_owned().into());
        self.prefixes().into_iter().map(range).collect()
    }

    pub(super) fn namespace(&self) -> Option<&Namespace> {
        if let Self::Namespace(namespace) = self { Some(namespace) } else { None }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Prefixes(prefixes) => {
                prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
            }
            Self::Namespace(namespace) => namespace.contains(key),
        }
    }

    /// Returns the key at which a scan continues after `key`. No selected key is between the two.
    pub(super) fn next_after(&self, key: &[u8]) -> Bytes {
        if let Self::Namespace(namespace) = self
            && let Some(next) = namespace.skip_others(key)
        {
            return next;
        }
        [key, &[0]].concat().into()
    }

    /// Returns the flags that select these keys.
    pub(super) fn arguments(&self) -> Vec<&str> {
        match self {
            Self::All => vec!["--all-keys"],
            Self::Prefixes(prefixes) => {
                prefixes.iter().flat_map(|prefix| ["--prefix", prefix]).collect()
            }
            Self::Namespace(Namespace { root, name }) => {
                let mut arguments = vec!["--kubernetes-namespace", name];
                if root.strip_suffix('/') != Some(KUBERNETES_PREFIX) {
                    arguments.extend(["--kubernetes-prefix", root]);
                }
                arguments
            }
        }
    }

    pub(super) fn describe(&self) -> String {
        let quote = |text: &String| strconv::quote(text.as_bytes());
        match self {
            Self::All => "all keys".to_owned(),
            Self::Prefixes(prefixes) => {
                let noun = if prefixes.len() == 1 { "prefix" } else { "prefixes" };
                let quoted: Vec<String> = prefixes.iter().map(quote).collect();
                format!("{noun} {}", quoted.join(", "))
            }
            Self::Namespace(Namespace { root, name }) => {
                format!("namespace {} in {}", quote(name), quote(root))
            }
        }
    }
}

impl Namespace {
    fn read(flags: &Flags) -> Result<Self, Failure> {
        let name = flags.text("kubernetes-namespace");
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let is_valid = !name.is_empty() && name.bytes().all(is_allowed);
        if !is_valid || flags.texts("kubernetes-namespace").len() > 1 {
            return Err(Failure::arguments(
                "--kubernetes-namespace takes one name, of lowercase letters, digits and '-'",
            ));
        }
        let prefix = flags.text("kubernetes-prefix");
        if !prefix.starts_with('/') {
            return Err(Failure::arguments("--kubernetes-prefix must begin with '/'"));
        }
        Ok(Self { root: format!("{}/", prefix.trim_end_matches('/')), name })
    }

    /// Returns the key of the Namespace object.
    pub(super) fn own_key(&self) -> Vec<u8> {
        format!("{}namespaces/{}", self.root, self.name).into_bytes()
    }

    fn contains(&self, key: &[u8]) -> bool {
        let Some(resource) = self.resource_prefix(key) else { return false };
        key.starts_with(&self.objects_prefix(resource)) || key == self.own_key()
    }

    /// Returns the start of a key up to the slash after its resource, such as `/registry/services/specs/`.
    fn resource_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let mut segments = key.strip_prefix(self.root.as_bytes())?.split(|byte| *byte == b'/');
        let first = segments.next()?;
        let mut length = self.root.len() + first.len() + 1;
        if first == b"services" || first.contains(&b'.') {
            length += segments.next()?.len() + 1;
        }
        key.get(..length)
    }

    fn objects_prefix(&self, resource: &[u8]) -> Vec<u8> {
        [resource, self.name.as_bytes(), b"/"].concat()
    }

    /// If `key` is in another namespace, returns the next key that may be in this one. So a scan need not read the whole cluster.
    ///
    /// For `shop`, it continues after `/registry/pods/bank/a` at `/registry/pods/shop`, and after `/registry/pods/zoo/a` behind all pods.
    fn skip_others(&self, key: &[u8]) -> Option<Bytes> {
        let resource = self.resource_prefix(key)?;
        // The namespace's own key has no final slash.
        let bare = [resource, self.name.as_bytes()].concat();
        let objects = self.objects_prefix(resource);
        if key < bare.as_slice() {
            Some(bare.into())
        } else if key < objects.as_slice() {
            Some(objects.into())
        } else if key.starts_with(&objects) {
            None
        } else {
            Some(client::prefix_end(resource))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_has_only_its_own_keys_and_a_scan_skips_none() {
        let owners = [
            ("clusterroles/shop", ""),
            ("health", ""),
            ("longhorn.io/nodes", ""),
            ("longhorn.io/nodes/nodes/a", "nodes"),
            ("longhorn.io/nodes/shop/a", "shop"),
            ("longhorn.io/shop/cluster-scoped", ""),
            ("namespaces/nodes", "nodes"),
            ("namespaces/shop", "shop"),
            ("namespaces/shop-2", "shop-2"),
            ("pods/nodes/shop", "nodes"),
            ("pods/shop-2/a", "shop-2"),
            ("pods/shop/a", "shop"),
            ("pods/shop/b", "shop"),
            ("pods/shop0/a", "shop0"),
            ("podtemplates/shop/a", "shop"),
            ("services/endpoints/specs/a", "specs"),
            ("services/specs/shop/a", "shop"),
        ];
        let keys = owners.map(|(key, owner)| (Bytes::from(format!("/r.io/{key}")), owner));
        for name in ["shop", "shop-2", "nodes", "specs"] {
            let selection =
                Selection::Namespace(Namespace { root: "/r.io/".into(), name: name.into() });
            for (key, owner) in &keys {
                assert_eq!(selection.contains(key), *owner == name, "{name}: {key:?}");
                let next = selection.next_after(key);
                assert!(next > key);
                for (skipped, owner) in
                    keys.iter().filter(|(other, _)| other > key && *other < next)
                {
                    assert_ne!(*owner, name, "{skipped:?} after {key:?}");
                }
            }
        }
    }
}
