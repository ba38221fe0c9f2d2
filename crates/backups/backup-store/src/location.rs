//! The URL of a store. Errors never quote it, because an invalid URL may contain a secret.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::Error;

/// A folder, or a bucket and a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location(pub(crate) Place);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place {
    Folder(PathBuf),
    /// The prefix is empty or ends with a slash.
    Bucket {
        name: String,
        prefix: String,
    },
}

/// Returns true if the text is meant as the URL of a store, and not as a path.
#[must_use]
pub fn is_url(text: &str) -> bool {
    text.starts_with("s3://") || text.starts_with("file://")
}

impl Location {
    /// Parses `s3://bucket/prefix`, `file:///folder` or a path.
    ///
    /// # Errors
    /// The URL has another form, or contains credentials.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let place = match text.split_once("://") {
            Some(("s3", rest)) => bucket(rest),
            Some(("file", rest)) => folder(rest),
            None if is_path(text) => Ok(Place::Folder(text.into())),
            Some(_) | None => Err("expected s3://BUCKET/PREFIX, file:///FOLDER or a path"),
        };
        place.map(Self).map_err(|reason| Error::Settings(format!("invalid backup URL: {reason}")))
    }

    /// Returns the path, if the store is a folder.
    #[must_use]
    pub fn folder(&self) -> Option<&Path> {
        match &self.0 {
            Place::Folder(path) => Some(path),
            Place::Bucket { .. } => None,
        }
    }

    /// Returns the URL or path of an object, for messages.
    #[must_use]
    pub fn object(&self, name: &str) -> String {
        format!("{}/{name}", self.to_string().trim_end_matches('/'))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Place::Folder(path) => write!(f, "{}", path.display()),
            Place::Bucket { name, prefix } => {
                f.write_str(format!("s3://{name}/{prefix}").trim_end_matches('/'))
            }
        }
    }
}

/// Returns false for an incomplete URL (`s3:/bucket`) and for `host:/path`, which would silently become local folders.
fn is_path(text: &str) -> bool {
    !text.is_empty() && !text.split('/').next().is_some_and(|first| first.contains(':'))
}

fn bucket(rest: &str) -> Result<Place, &'static str> {
    if !cfg!(feature = "s3") {
        return Err(crate::WITHOUT_S3);
    }
    if rest.contains(['@', '?', '#']) {
        return Err("it must not contain credentials or parameters; set AWS_ACCESS_KEY_ID and \
                    AWS_SECRET_ACCESS_KEY instead");
    }
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.len() <= 255;
    if !is_name || !name.chars().all(is_allowed) {
        return Err(
            "expected a bucket name after s3://; the server's address is a separate setting",
        );
    }
    let prefix = prefix.trim_matches('/');
    if prefix.len() > 800 || !crate::s3::is_prefix(prefix) {
        return Err("the prefix is too long, or contains `//`, `.`, `..` or a control character");
    }
    let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
    Ok(Place::Bucket { name: name.to_owned(), prefix })
}

fn folder(rest: &str) -> Result<Place, &'static str> {
    if !rest.starts_with('/') || rest.contains(['?', '#']) {
        return Err("expected file:///FOLDER, with three slashes and without parameters");
    }
    let path = percent_encoding::percent_decode_str(rest).decode_utf8();
    Ok(Place::Folder(path.map_err(|_| "the path is not UTF-8")?.into_owned().into()))
}
