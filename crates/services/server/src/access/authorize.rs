//! The permission checks of requests that do not go through the raft log.

use auth::Caller;

use super::{Access, Credentials, Identity};

impl Access {
    /// Refuses calls without credentials, if authentication is on.
    pub(crate) async fn require_identity(
        &self,
        credentials: &Credentials,
    ) -> Result<(), auth::Error> {
        if !self.is_enabled() {
            return Ok(());
        }
        self.identify(credentials).await?.map(drop).ok_or(auth::Error::UserEmpty)
    }

    /// Refuses calls of users without the root role, if authentication is on.
    pub(crate) async fn require_admin(&self, credentials: &Credentials) -> Result<(), auth::Error> {
        if !self.is_enabled() {
            return Ok(());
        }
        let identity = self.identify(credentials).await?;
        self.rights().check_admin(Identity::caller(identity.as_ref()))
    }

    /// Repeats a request that was refused as outdated only because users or roles changed while it ran. Such a request had no effect. It is
    /// for the requests that a member makes on behalf of a client, which cannot repeat them itself. A token that was outdated before the
    /// request began stays refused.
    pub(crate) async fn through_changes<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        is_outdated: impl Fn(&E) -> bool,
        request: impl Fn() -> F,
    ) -> Result<T, E> {
        loop {
            let revision = self.rights().revision();
            match request().await {
                Err(error) if is_outdated(&error) && self.rights().revision() != revision => {}
                result => return result,
            }
        }
    }

    /// Runs `read` after a permission check, and fails if users or roles have changed since then. So the caller gets nothing
    /// that it may no longer read. A token from before the last change of users or roles is refused too.
    pub(crate) async fn read<T>(
        &self,
        credentials: &Credentials,
        check: impl FnOnce(&auth::Snapshot, Caller<'_>) -> Result<(), auth::Error>,
        read: impl Future<Output = T>,
    ) -> Result<T, auth::Error> {
        if !self.is_enabled() {
            let found = read.await;
            return self.recheck(None).map(|()| found);
        }
        let identity = self.identify(credentials).await?;
        let rights = self.rights();
        check(&rights, Identity::caller(identity.as_ref()))?;
        let found = read.await;
        if let Some(identity) = identity
            && identity.revision != 0
        {
            self.recheck(Some(identity.revision))?;
        }
        Ok(found)
    }
}
