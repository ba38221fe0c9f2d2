//! The destination of `make-mirror`: an endpoint, with flags of its own for TLS and user. No environment variable sets these flags.

use client::{Endpoint, Scheme};
use cmdline::Flags;

use super::{Globals, check_readable};
use crate::Failure;
use crate::password::Prompt;

impl Globals {
    /// The settings for the cluster at `endpoint`, with the flags `--dest-…`. Time limits are the same as for the source.
    pub(crate) fn of_destination(&self, endpoint: &str, flags: &Flags) -> Result<Self, Failure> {
        let endpoint = Endpoint::parse(endpoint);
        for name in ["dest-cert", "dest-key", "dest-cacert"] {
            check_readable(&flags.text(name))?;
        }
        let pair = tls::Pair::of(&flags.text("dest-cert"), &flags.text("dest-key"));
        let pair = pair.map_err(|error| Failure::arguments(error.to_string()))?;
        let trusted_ca = Some(flags.text("dest-cacert")).filter(|path| !path.is_empty());
        let is_silent = pair.is_none() && trusted_ca.is_none();
        // All fields are named, so that a new one cannot send secrets for the source to the destination.
        Ok(Self {
            connections: self.connections.clone(),
            tls_needs_scheme: is_silent
                && flags.bool("dest-insecure-transport")
                && endpoint.scheme != Scheme::Tls,
            tls: tls::Settings {
                pair,
                trusted_ca: trusted_ca.map(Into::into),
                ..tls::Settings::default()
            },
            server_name: None,
            token: None,
            connection: diagnosis::Connection::default(),
            user: user(flags)?.or(endpoint.user),
            endpoints: vec![endpoint.text],
            has_default_endpoint: false,
            style: self.style,
            command_timeout: self.command_timeout,
            has_command_timeout: self.has_command_timeout,
            deadline: self.deadline,
            dial_timeout: self.dial_timeout,
            keepalive_time: self.keepalive_time,
            keepalive_timeout: self.keepalive_timeout,
            // The source may accept larger values than a client sends by default.
            request_bytes_max: self.request_bytes_max.or(Some(usize::MAX)),
            response_bytes_max: self.response_bytes_max,
            debug: self.debug,
        })
    }
}

/// Name and password of the flags. Asks for the password if there is only the name.
fn user(flags: &Flags) -> Result<Option<(String, String)>, Failure> {
    let (user, password) = (flags.text("dest-user"), flags.text("dest-password"));
    crate::password::login(user, password, "Destination Password: ", Prompt::Output)
        .map_err(Failure::error)
}
