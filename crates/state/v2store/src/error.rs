//! Errors of the v2 API, with etcd's numbers and texts.

use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

/// The kind of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// There is no node at the path.
    KeyNotFound,
    /// The previous value or index is another one.
    CompareFailed,
    /// The node is a directory.
    NotFile,
    /// A part of the path is a key.
    NotDirectory,
    /// There is a node at the path already.
    KeyExists,
    /// The directory belongs to the store itself.
    ReadOnly,
    /// The directory has children.
    DirectoryNotEmpty,
    /// The caller lacks the rights.
    Unauthorized,
    /// The parameter `prevValue` is empty.
    PreviousValueRequired,
    /// The TTL is not a number.
    TtlNotANumber,
    /// An index is not a number.
    IndexNotANumber,
    /// A parameter has a wrong value.
    InvalidField,
    /// The form cannot be read.
    InvalidForm,
    /// A refresh has a value.
    ValueOnRefresh,
    /// A refresh has no TTL.
    RefreshWithoutTtl,
    /// The request was not applied, or not in time.
    RaftInternal,
    /// The history no longer has the event at which a watch should begin.
    EventIndexCleared,
}

impl Code {
    /// Returns etcd's number.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::KeyNotFound => 100,
            Self::CompareFailed => 101,
            Self::NotFile => 102,
            Self::NotDirectory => 104,
            Self::KeyExists => 105,
            Self::ReadOnly => 107,
            Self::DirectoryNotEmpty => 108,
            Self::Unauthorized => 110,
            Self::PreviousValueRequired => 201,
            Self::TtlNotANumber => 202,
            Self::IndexNotANumber => 203,
            Self::InvalidField => 209,
            Self::InvalidForm => 210,
            Self::ValueOnRefresh => 211,
            Self::RefreshWithoutTtl => 212,
            Self::RaftInternal => 300,
            Self::EventIndexCleared => 401,
        }
    }

    /// Returns etcd's text.
    #[must_use]
    pub const fn message(self) -> &'static str {
        match self {
            Self::KeyNotFound => "Key not found",
            Self::CompareFailed => "Compare failed",
            Self::NotFile => "Not a file",
            Self::NotDirectory => "Not a directory",
            Self::KeyExists => "Key already exists",
            Self::ReadOnly => "Root is read only",
            Self::DirectoryNotEmpty => "Directory not empty",
            Self::Unauthorized => "The request requires user authentication",
            Self::PreviousValueRequired => "PrevValue is Required in POST form",
            Self::TtlNotANumber => "The given TTL in POST form is not a number",
            Self::IndexNotANumber => "The given index in POST form is not a number",
            Self::InvalidField => "Invalid field",
            Self::InvalidForm => "Invalid POST form",
            Self::ValueOnRefresh => "Value provided on refresh",
            Self::RefreshWithoutTtl => "A TTL must be provided on refresh",
            Self::RaftInternal => "Raft Internal Error",
            Self::EventIndexCleared => "The event in requested index is outdated and cleared",
        }
    }

    /// Returns the status of an HTTP response with this error.
    #[must_use]
    pub const fn http_status(self) -> u16 {
        match self {
            Self::KeyNotFound => 404,
            Self::NotFile | Self::DirectoryNotEmpty => 403,
            Self::Unauthorized => 401,
            Self::CompareFailed | Self::KeyExists => 412,
            Self::RaftInternal => 500,
            Self::NotDirectory
            | Self::ReadOnly
            | Self::PreviousValueRequired
            | Self::TtlNotANumber
            | Self::IndexNotANumber
            | Self::InvalidField
            | Self::InvalidForm
            | Self::ValueOnRefresh
            | Self::RefreshWithoutTtl
            | Self::EventIndexCleared => 400,
        }
    }
}

/// A refused request. Serializes to the body of etcd's response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} ({cause})", code.message())]
pub struct Error {
    /// The kind.
    pub code: Code,
    /// The path or the values that the error is about.
    pub cause: String,
    /// The index of the store; 0 if the request did not reach it.
    pub index: u64,
}

impl Error {
    /// Creates an error.
    pub fn new(code: Code, cause: impl Into<String>, index: u64) -> Self {
        Self { code, cause: cause.into(), index }
    }

    /// Removes this directory from the beginning of the cause.
    #[must_use]
    pub fn below(mut self, directory: &str) -> Self {
        if let Some(rest) = self.cause.strip_prefix(directory) {
            self.cause = rest.to_owned();
        }
        self
    }
}

impl Serialize for Error {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Error", 4)?;
        fields.serialize_field("errorCode", &self.code.number())?;
        fields.serialize_field("message", self.code.message())?;
        if !self.cause.is_empty() {
            fields.serialize_field("cause", &self.cause)?;
        }
        fields.serialize_field("index", &self.index)?;
        fields.end()
    }
}
