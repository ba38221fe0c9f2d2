//! The token of a client, which all its calls and streams share.
//!
//! A caller notes the token's generation before it sends a request. If the server refuses the token, the caller logs in only if that
//! generation is still the latest, and otherwise takes the result of the login that has replaced it.

use std::time::Duration;

use locks::{Mutex, MutexGuard};
use proto::etcdserverpb::AuthenticateRequest;
use tonic::Code;
use tonic::metadata::{Ascii, MetadataValue};

use crate::{Client, Error, EtcdError, Result};

/// Time after which a login moves to another endpoint. All callers wait for it, and the member may be frozen.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Login {
    last: Mutex<Outcome>,
    /// Held during a login.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Outcome {
    generation: u64,
    token: Option<MetadataValue<Ascii>>,
    /// Why the server has refused the last login.
    refusal: Option<Error>,
}

impl Login {
    pub(super) fn set_token(&self, token: Option<MetadataValue<Ascii>>) {
        self.last().token = token;
    }

    fn last(&self) -> MutexGuard<'_, Outcome> {
        self.last.lock()
    }
}

impl Client {
    pub(super) fn token(&self) -> Option<MetadataValue<Ascii>> {
        if self.is_anonymous {
            return None;
        }
        if self.token.is_some() {
            return self.token.clone();
        }
        self.shared.login.last().token.clone()
    }

    pub(crate) fn token_generation(&self) -> u64 {
        self.shared.login.last().generation
    }

    /// Whether the server may accept the call after [`Client::log_in`].
    pub(crate) fn token_is_refused(&self, error: &Error) -> bool {
        use rpc::errors::Error as Etcd;
        let has_user =
            self.shared.options.user.is_some() && self.token.is_none() && !self.is_anonymous;
        match error.etcd() {
            Some(Etcd::UserEmpty | Etcd::InvalidAuthToken) => has_user,
            // Users or rights changed while the call was under way. If a certificate names the user, there is no token to
            // renew, and repeating the call is enough. A token from outside stays as old as it is.
            Some(Etcd::AuthOldRevision) => has_user || self.token().is_none(),
            Some(_) | None => false,
        }
    }

    /// Decides whether another stream may follow one that has failed, and logs in if it needs a new token. Returns the error that is final.
    pub(crate) async fn prepare_reopening(&self, error: Error, generation: u64) -> Result<()> {
        // Another endpoint may be a voter.
        if error.etcd() == Some(EtcdError::NotSupportedForLearner) {
            return if self.has_other_endpoints() { Ok(()) } else { Err(error) };
        }
        let result = if self.token_is_refused(&error) {
            self.without_time_limit().log_in(generation).await
        } else {
            Err(error)
        };
        // After a login that failed for now, the next stream is refused too, and leads here again.
        result.or_else(|error| if error.is_resumable() { Ok(()) } else { Err(error) })
    }

    /// Replaces the token of this generation. Without authentication in the cluster there is no token, and no error.
    pub(super) async fn log_in(&self, generation: u64) -> Result<()> {
        let Some((name, password)) = self.shared.options.user.clone() else { return Ok(()) };
        let login = &self.shared.login;
        let _turn = self.in_time(async { Ok(login.turn.lock().await) }).await?;
        if self.token_generation() == generation {
            let result = self.request_token(AuthenticateRequest { name, password }).await;
            let mut last = login.last();
            match result {
                Ok(token) => (last.token, last.refusal) = (token, None),
                Err(error) if error.is_resumable() => return Err(error),
                Err(error) => last.refusal = Some(error),
            }
            last.generation += 1;
        }
        login.last().refusal.clone().map_or(Ok(()), Err)
    }

    async fn request_token(
        &self,
        request: AuthenticateRequest,
    ) -> Result<Option<MetadataValue<Ascii>>> {
        // Other calls keep the old token meanwhile. Without one they would fail, or run as the user of the certificate.
        let anonymous = Self { is_anonymous: true, deadline: self.call_deadline(), ..self.clone() };
        let mut limit = if self.has_other_endpoints() { ATTEMPT_TIMEOUT } else { Duration::MAX };
        loop {
            match tokio::time::timeout(limit, anonymous.authenticate(request.clone())).await {
                Ok(Ok(response)) => return parse_token(&response.token).map(Some),
                Ok(Err(error)) if error.etcd() == Some(EtcdError::AuthNotEnabled) => {
                    return Ok(None);
                }
                Ok(Err(error)) => return Err(error),
                Err(_) => limit = limit.saturating_mul(2),
            }
        }
    }
}

pub(super) fn parse_token(token: &str) -> Result<MetadataValue<Ascii>> {
    let invalid = |_| Error::rpc(Code::Unauthenticated, "the token is not a valid header value");
    let mut value: MetadataValue<Ascii> = token.parse().map_err(invalid)?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::retry::{self, Policy};

    #[tokio::test]
    async fn calls_keep_their_token_while_another_call_renews_it() {
        // It never answers, so the authentication does not end.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (user, token) = (Some(("u".to_owned(), "p".to_owned())), Some("old".to_owned()));
        let options = Options { user, token, ..Options::default() };
        let client = Client::start(
            [silent.local_addr().unwrap().to_string()],
            options,
            tls::Pem::default(),
            Default::default(),
        )
        .unwrap();
        tokio::select! {
            biased;
            renewed = client.log_in(client.token_generation()) => panic!("{renewed:?}"),
            () = async {} => {}
        }
        assert_eq!(client.request(()).metadata().get("token").unwrap(), "old");
    }

    #[tokio::test]
    async fn call_or_stream_that_a_learner_refused_tries_the_other_endpoints() {
        let refusal = rpc::errors::Error::NotSupportedForLearner.message();
        let refusal = Error::rpc(Code::FailedPrecondition, refusal);
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for count in [1, 2] {
            let endpoints = vec![silent.local_addr().unwrap().to_string(); count];
            let client = Client::start(
                endpoints,
                Options::default(),
                tls::Pem::default(),
                Default::default(),
            )
            .unwrap();
            assert_eq!(client.prepare_reopening(refusal.clone(), 0).await.is_ok(), count > 1);
            assert_eq!(retry::may_retry(&refusal, Policy::NonRepeatable, count), count > 1);
        }
    }
}
