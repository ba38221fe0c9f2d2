//! Settings of the exporter from environment variables: those that etcd's library reads and that etcd's own options
//! do not override.
//!
//! Address and sampling can only be set with etcd's flags. The following variables have an effect in etcd, but are
//! not supported here: compression, the delays and sizes of the queue, and limits of spans.
//!
//! Upstream: `otlptracegrpc` (1.45: `internal/otlpconfig`, `internal/envconfig`), `sdk/resource/env.go`.

use std::fmt;
use std::time::Duration;

use address::percent;
use tonic::metadata::{Ascii, MetadataKey, MetadataMap, MetadataValue};

/// Default timeout for the collector's response.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// Maximum timeout for the collector's response: the limit of etcd's library for a batch.
const ANSWER_LIMIT_MAX: Duration = Duration::from_secs(30);

/// Settings from environment variables.
#[derive(Clone)]
pub struct Environment {
    /// Headers of each request. They may contain API keys, so they are never logged.
    pub(crate) headers: MetadataMap,
    /// Timeout for the collector's response.
    pub(crate) answer_limit: Duration,
    /// Attributes of this process. Those in [`Settings::resource`](crate::Settings::resource) take precedence.
    pub(crate) resource: Vec<(String, String)>,
    /// `None` for a connection without TLS.
    pub(crate) tls: Option<tls::Connector>,
}

impl Default for Environment {
    fn default() -> Self {
        Self {
            headers: MetadataMap::new(),
            answer_limit: ANSWER_LIMIT,
            resource: Vec::new(),
            tls: None,
        }
    }
}

impl fmt::Debug for Environment {
    /// Omits the headers.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment")
            .field("answer_limit", &self.answer_limit)
            .field("resource", &self.resource)
            .finish_non_exhaustive()
    }
}

/// The files in the variables for TLS cannot be used.
#[derive(Debug)]
pub struct EncryptionError(tls::Error);

impl fmt::Display for EncryptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TLS to the trace collector (OTEL_EXPORTER_OTLP_*): {}", self.0)
    }
}

impl std::error::Error for EncryptionError {}

impl Environment {
    /// Reads the variables. An empty variable counts as unset. Invalid parts are ignored, and logged without their value.
    ///
    /// # Errors
    /// A certificate or a key cannot be used. The spans must not be sent in plain text instead.
    pub fn read(get: impl Fn(&str) -> Option<String>) -> Result<Self, EncryptionError> {
        let get = |name: &str| {
            get(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        // If the variable for traces is set, the general one is ignored.
        let of_exporter = |name: &str| {
            get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
                .or_else(|| get(&format!("OTEL_EXPORTER_OTLP_{name}")))
        };
        let timeout = of_exporter("TIMEOUT").and_then(|text| {
            let milliseconds = text.parse::<i64>().ok();
            if milliseconds.is_none() {
                left_out("OTEL_EXPORTER_OTLP_TIMEOUT");
            }
            milliseconds
        });
        let answer_limit = timeout.map_or(ANSWER_LIMIT, |milliseconds| {
            match u64::try_from(milliseconds) {
                Ok(milliseconds @ 1..) => Duration::from_millis(milliseconds).min(ANSWER_LIMIT_MAX),
                // No timeout of its own.
                Ok(0) | Err(_) => ANSWER_LIMIT_MAX,
            }
        });
        let file = |name| of_exporter(name).unwrap_or_default();
        let pair = tls::Pair::of(&file("CLIENT_CERTIFICATE"), &file("CLIENT_KEY"));
        // A key alone has never asked for TLS.
        let client_pair = if file("CLIENT_CERTIFICATE").is_empty() {
            None
        } else {
            pair.map_err(EncryptionError)?
        };
        let settings = tls::Settings {
            trusted_ca: of_exporter("CERTIFICATE").map(Into::into),
            client_pair,
            ..Default::default()
        };
        let has_tls = settings.trusted_ca.is_some() || settings.client_pair.is_some();
        Ok(Self {
            tls: has_tls
                .then(|| tls::Connector::new(&settings, &["h2"]))
                .transpose()
                .map_err(EncryptionError)?,
            headers: of_exporter("HEADERS").map_or_else(MetadataMap::new, |text| headers(&text)),
            answer_limit,
            resource: get("OTEL_RESOURCE_ATTRIBUTES").map_or_else(Vec::new, |text| resource(&text)),
        })
    }

    /// Returns the attributes of this process. Those in `own` take precedence over those of the environment.
    pub(crate) fn resource_with(&self, own: Vec<(&'static str, String)>) -> Vec<(String, String)> {
        let is_own = |key: &str| own.iter().any(|(own, _)| *own == key);
        let mut resource: Vec<_> =
            self.resource.iter().filter(|(key, _)| !is_own(key)).cloned().collect();
        resource.extend(own.into_iter().map(|(key, value)| (key.to_owned(), value)));
        resource.sort();
        resource
    }
}

fn left_out(variable: &str) {
    tracing::warn!(variable, "ignored an invalid part of a tracing variable");
}

/// Parses `name=value,...`. Values may have `%`-escapes. If a name occurs twice, the last value counts.
fn headers(text: &str) -> MetadataMap {
    let mut headers = MetadataMap::new();
    for pair in text.split(',') {
        let read = || {
            let (name, value) = pair.split_once('=')?;
            let name = MetadataKey::<Ascii>::from_bytes(name.trim().as_bytes()).ok()?;
            let value = unescape(value)?;
            Some((name, MetadataValue::<Ascii>::try_from(value.trim()).ok()?))
        };
        match read() {
            Some((name, value)) => drop(headers.insert(name, value)),
            None => left_out("OTEL_EXPORTER_OTLP_HEADERS"),
        }
    }
    headers
}

/// Parses `key=value,...`. Values may have `%`-escapes; a value with invalid ones is used as it is. If a key occurs
/// twice, the last value counts.
fn resource(text: &str) -> Vec<(String, String)> {
    let mut resource: Vec<(String, String)> = Vec::new();
    for pair in text.split(',') {
        let Some((key, value)) = pair.split_once('=') else {
            left_out("OTEL_RESOURCE_ATTRIBUTES");
            continue;
        };
        let (key, value) = (key.trim(), value.trim());
        if key.is_empty() {
            continue;
        }
        resource.retain(|(known, _)| known != key);
        resource.push((key.to_owned(), unescape(value).unwrap_or_else(|| value.to_owned())));
    }
    resource
}

/// Decodes `%`-escapes; `None` if one is malformed, or the result is not UTF-8.
fn unescape(text: &str) -> Option<String> {
    String::from_utf8(percent::decode(text.as_bytes()).ok()?.into_owned()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Environment, EncryptionError> {
        Environment::read(|name| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn headers_variable_is_parsed_with_escapes() {
        let found = read(&[(
            "OTEL_EXPORTER_OTLP_HEADERS",
            "Api-Key = s%3Dcret%20 ,x=1,none,bad name=1,y=%zz,y=%+1,x=2",
        )])
        .unwrap();
        let mut pairs: Vec<_> = found
            .headers
            .as_ref()
            .iter()
            .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
            .collect();
        pairs.sort_unstable();
        assert_eq!(pairs, [("api-key", "s=cret"), ("x", "2")]);
        assert!(!format!("{found:?}").contains("cret"));
        let found = read(&[
            ("OTEL_EXPORTER_OTLP_HEADERS", "a=1"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "b=2"),
        ]);
        assert!(found.unwrap().headers.keys().len() == 1);
    }

    #[test]
    fn timeout_variable_is_in_milliseconds() {
        for (text, expected) in [
            ("250", Duration::from_millis(250)),
            ("60000", ANSWER_LIMIT_MAX),
            ("0", ANSWER_LIMIT_MAX),
            ("-1", ANSWER_LIMIT_MAX),
            ("5s", ANSWER_LIMIT),
            ("", ANSWER_LIMIT),
        ] {
            let found = read(&[("OTEL_EXPORTER_OTLP_TIMEOUT", text)]).unwrap();
            assert_eq!(found.answer_limit, expected, "{text}");
        }
    }

    #[test]
    fn resource_attributes_of_the_program_take_precedence() {
        let found = read(&[(
            "OTEL_RESOURCE_ATTRIBUTES",
            "service.name=other, zone = a%2Fb ,rate=50%,none,zone=c%2Fd",
        )])
        .unwrap();
        let resource = found.resource_with(vec![("service.name", "etcd".to_owned())]);
        let expected = [("rate", "50%"), ("service.name", "etcd"), ("zone", "c/d")];
        assert_eq!(resource, expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }

    #[test]
    fn unusable_certificates_are_refused_instead_of_sending_plain_text() {
        for name in
            ["CERTIFICATE", "TRACES_CERTIFICATE", "CLIENT_CERTIFICATE", "TRACES_CLIENT_CERTIFICATE"]
        {
            let variable = format!("OTEL_EXPORTER_OTLP_{name}");
            assert!(read(&[(&variable, "/missing/ca.pem")]).is_err(), "{name}");
            assert!(read(&[(&variable, "")]).unwrap().tls.is_none());
        }
    }
}
