//! The properties of a flag. [`crate::table`] declares them.

use Kind::{Bool, Duration, List, OneOf, Signed, Text, Unsigned, Urls};

use crate::Config;
use crate::versions::Versions;

/// The type of a flag's value. It determines how the value is parsed, and the error for an invalid one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// A boolean.
    Bool,
    /// Unsigned, at most this many bits.
    Unsigned(u32),
    /// An integer of 64 bits.
    Signed,
    /// Text as Go writes it on the command line, nanoseconds in the configuration file.
    Duration,
    /// A list of URLs, checked when read; in the configuration file it is one text with commas.
    Urls,
    /// A list of words: with commas on the command line, a sequence in the configuration file.
    List,
    /// Exactly one of these words.
    OneOf(&'static [&'static str]),
}

/// Whether retcd supports a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// Supported.
    Full,
    /// Without effect here: accepted, with a warning for any value but the default.
    Ignored,
}

/// The reaction of `etcdctl doctor` if members have different values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agreement {
    /// It warns: the difference affects access, the safety of the data, or the responses to clients. This is the default.
    Expected,
    /// It lists the difference, which does no harm.
    Optional,
    /// Nothing.
    Unchecked,
}

/// The part of a value that must stay private.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Secret {
    /// All of it.
    Password,
    /// The password in `user:password`.
    Login,
    /// All of it, except in the member's own log, where etcd has it too.
    Token,
    /// Any credentials in the URL of a backup store.
    StoreUrl,
    /// Names of users or keys. Operators see them, but the peer port gives only their hash.
    Names,
}

/// The effect of giving a flag again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// The last value counts.
    Replaces,
    /// The items of all values count. Dropping one would show only when it is needed.
    Adds,
    /// The same, but an empty value removes the earlier items.
    AddsOrClears,
}

/// A flag of the member.
#[derive(Debug)]
pub struct Flag {
    /// Its name, without dashes in front.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// Its default, as on the command line.
    pub default: &'static str,
    /// Whether it has an effect.
    pub support: Support,
    /// Its description in `--help` and in the manual.
    pub help: &'static str,
    /// Its key in the configuration file, with a dot between a mapping and a key in it. `None` if the file cannot set it.
    pub key: Option<&'static str>,
    /// The versions that have the flag. The command line accepts nearly all flags whatever version is emulated, since the
    /// cluster decides on the version.
    pub versions: Versions,
    /// The last minor version that reads the key, if the flag itself lived longer.
    key_until: Option<u32>,
    /// No version of etcd has the flag.
    pub is_retcd_only: bool,
    /// The flag without which this one has no effect.
    pub needs: Option<&'static str>,
    /// Whether `--runtime-config-file` can set it.
    pub is_reloadable: bool,
    /// Whether an invalid variable stops the start, although only retcd has the flag. The operator would rely on a protection that is off.
    pub is_safeguard: bool,
    /// Whether a configuration file may give this text as a number without quotes.
    pub takes_number: bool,
    /// Whether it names a file or a directory.
    pub is_path: bool,
    /// The effect of giving it again.
    pub repeat: Repeat,
    /// The private part of its value.
    pub secret: Option<Secret>,
    /// Whether members should have the same value.
    pub agreement: Agreement,
    /// Returns the value that members compare; `None` for the value as it was given.
    pub compared: Option<fn(&Config) -> String>,
}

impl Flag {
    pub(crate) const fn new(
        name: &'static str,
        kind: Kind,
        default: &'static str,
        help: &'static str,
    ) -> Self {
        Self {
            name,
            kind,
            default,
            support: Support::Full,
            help,
            key: Some(name),
            versions: Versions::ALL,
            key_until: None,
            is_retcd_only: false,
            needs: None,
            is_reloadable: false,
            is_safeguard: false,
            takes_number: false,
            is_path: false,
            repeat: Repeat::Replaces,
            secret: None,
            agreement: Agreement::Expected,
            compared: None,
        }
    }

    pub(crate) const fn needs(self, flag: &'static str) -> Self {
        Self { needs: Some(flag), ..self }
    }

    pub(crate) const fn reloads(self) -> Self {
        Self { is_reloadable: true, ..self }
    }

    pub(crate) const fn safeguard(self) -> Self {
        Self { is_safeguard: true, ..self }
    }

    pub(crate) const fn takes_number(self) -> Self {
        Self { takes_number: true, ..self }
    }

    pub(crate) const fn repeat(self, repeat: Repeat) -> Self {
        Self { repeat, ..self }
    }

    pub(crate) const fn secret(self, secret: Secret) -> Self {
        Self { secret: Some(secret), ..self }
    }

    pub(crate) const fn ignored(self) -> Self {
        Self { support: Support::Ignored, agreement: Agreement::Unchecked, ..self }
    }

    /// Paths are not compared. The server compares the content of CA files and CRLs.
    pub(crate) const fn path(self) -> Self {
        Self { is_path: true, agreement: Agreement::Unchecked, ..self }
    }

    /// For names, addresses, credentials, and settings that count only at the first start.
    pub(crate) const fn per_member(self) -> Self {
        Self { agreement: Agreement::Unchecked, ..self }
    }

    /// For a flag whose effect is part of another flag's compared value.
    pub(crate) const fn compared_elsewhere(self) -> Self {
        Self { agreement: Agreement::Unchecked, ..self }
    }

    pub(crate) const fn may_differ(self) -> Self {
        Self { agreement: Agreement::Optional, ..self }
    }

    /// Members of all releases compare the result, so its format must not change.
    pub(crate) const fn compared_as(self, value: fn(&Config) -> String) -> Self {
        Self { compared: Some(value), ..self }
    }

    pub(crate) const fn key(mut self, key: &'static str) -> Self {
        self.key = Some(key);
        self
    }

    pub(crate) const fn no_key(mut self) -> Self {
        self.key = None;
        self
    }

    pub(crate) const fn since(mut self, minor: u32) -> Self {
        self.versions = self.versions.since(minor);
        self
    }

    pub(crate) const fn until(mut self, minor: u32) -> Self {
        self.versions = self.versions.until(minor);
        self
    }

    pub(crate) const fn key_until(mut self, minor: u32) -> Self {
        self.key_until = Some(minor);
        self
    }

    pub(crate) const fn retcd_only(mut self) -> Self {
        self.is_retcd_only = true;
        self
    }

    /// Returns the versions that read the flag's key in the configuration file.
    pub fn key_versions(&self) -> Versions {
        self.key_until.map_or(self.versions, |minor| self.versions.until(minor))
    }

    /// The Go type of the flag's field in etcd, for error texts.
    pub fn go_type(&self) -> &'static str {
        match (self.kind, self.name) {
            (Text | Urls | OneOf(_), _) => "string",
            (Bool, _) => "bool",
            (List, _) => "[]string",
            (Duration, _) => "time.Duration",
            (Signed, "quota-backend-bytes") => "int64",
            (Signed, _) => "int",
            (Unsigned(_), "snapshot-count" | "snapshot-catchup-entries") => "uint64",
            (Unsigned(_), "max-concurrent-streams") => "uint32",
            (Unsigned(_), _) => "uint",
        }
    }
}
