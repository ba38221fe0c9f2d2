//! The form that requests need on their way through a proxy.

use dial::Route;
use http::{HeaderValue, Request, header};

/// The proxy that reads and forwards the requests of a connection, if there is one. A tunnel does not count.
#[derive(Debug, Default)]
pub struct Forwarding(Option<Route>);

impl Forwarding {
    pub(crate) fn new(route: Route) -> Self {
        Self(route.is_forwarded().then_some(route))
    }

    /// Returns true if a proxy forwards the requests. A response may then be the proxy's own.
    #[must_use]
    pub fn has_proxy(&self) -> bool {
        self.0.is_some()
    }

    /// Gives a request the form that this connection needs. The request may have been prepared for another connection before.
    ///
    /// # Errors
    /// The URL or the proxy's credentials are not valid in HTTP.
    pub fn prepare<B>(&self, request: &mut Request<B>) -> Result<(), http::Error> {
        if self.0.is_none() && request.uri().scheme().is_none() {
            return Ok(());
        }
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let target =
            self.0.as_ref().map_or_else(|| path.to_owned(), |route| route.request_target(path));
        *request.uri_mut() = target.parse()?;
        request.headers_mut().remove(header::PROXY_AUTHORIZATION);
        if let Some(login) = self.0.as_ref().and_then(Route::proxy_authorization) {
            let mut login = HeaderValue::from_str(login)?;
            login.set_sensitive(true);
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, login);
        }
        Ok(())
    }
}
