//! The URLs of a peer. After a failure, the next URL is used.

use std::collections::VecDeque;

use locks::Mutex;

use super::{Url, UrlError};

/// URLs of a peer, shared by its channels.
#[derive(Debug)]
pub(crate) struct Urls {
    /// The URL in use, then the others in the order in which they are tried. Locked to read or change them.
    rotation: Mutex<(Url, VecDeque<Url>)>,
}

impl Urls {
    /// Creates the list from a member's peer URLs.
    ///
    /// # Errors
    /// A URL is invalid, or the list is empty.
    pub(crate) fn parse(urls: &[String]) -> Result<Self, UrlError> {
        Ok(Self { rotation: Mutex::new(parse(urls)?) })
    }

    /// Replaces all URLs.
    ///
    /// # Errors
    /// A URL is invalid, or the list is empty. The old URLs stay.
    pub(crate) fn update(&self, urls: &[String]) -> Result<(), UrlError> {
        *self.rotation.lock() = parse(urls)?;
        Ok(())
    }

    /// Returns the URL in use.
    pub(crate) fn pick(&self) -> Url {
        self.rotation.lock().0.clone()
    }

    /// Reports a failure at `url`. If that URL is still in use, the next one replaces it.
    pub(crate) fn failed(&self, url: &Url) {
        let mut rotation = self.rotation.lock();
        let (current, others) = &mut *rotation;
        if current == url
            && let Some(next) = others.pop_front()
        {
            others.push_back(std::mem::replace(current, next));
        }
    }
}

fn parse(urls: &[String]) -> Result<(Url, VecDeque<Url>), UrlError> {
    let mut urls =
        urls.iter().map(|url| Url::parse(url)).collect::<Result<VecDeque<Url>, UrlError>>()?;
    match urls.pop_front() {
        Some(first) => Ok((first, urls)),
        None => Err(UrlError::HostPort(String::new())),
    }
}
