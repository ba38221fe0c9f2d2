//! The permission check of the status page and the Operations service. They matter most during an outage, when a login cannot be committed, so
//! they also accept a password, which this member checks against its own state.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, header};

use super::{Access, Credentials};

/// Reads name and password from an `Authorization` header of the Basic scheme.
pub(crate) fn basic_auth(header: &str) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let text = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Like [`basic_auth`], for all headers of a request.
pub(crate) fn basic_login(headers: &HeaderMap) -> Option<(String, String)> {
    basic_auth(headers.get(header::AUTHORIZATION)?.to_str().ok()?)
}

impl Access {
    /// Like [`Access::require_admin`], but also accepts a name and a password in the headers.
    pub(crate) async fn require_operator(
        &self,
        headers: &HeaderMap,
        credentials: &Credentials,
    ) -> Result<(), auth::Error> {
        let Some((user, password)) = basic_login(headers).filter(|_| self.is_enabled()) else {
            return self.require_admin(credentials).await;
        };
        let login = self.rights().login(&user)?;
        if !self.passwords.verify(&user, password, &login).await {
            return Err(auth::Error::AuthFailed);
        }
        if let Some(given) = credentials.given() {
            given.user.get_or_init(|| user.as_str().into());
        }
        // With the revision of the hash, the check fails if users or roles have changed since.
        self.recheck(Some(login.revision))?;
        self.rights().check_admin(auth::Caller { user: &user, revision: login.revision })
    }
}
