//! Formats values as in etcd's log.

#[cfg(any(test, feature = "log-capture"))]
pub mod lines;
mod transfer;

pub use transfer::Transfer;

use crate::Url;

/// Formats URLs without their passwords.
#[must_use]
pub fn urls(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::without_password).collect()
}

/// Like [`urls`], for unparsed URLs. Invalid ones become empty.
#[must_use]
pub fn url_texts(urls: &[String]) -> Vec<String> {
    let shown = |text: &String| {
        Url::parse(text).map_or_else(|_| String::new(), |url| url.without_password())
    };
    urls.iter().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_urls_have_no_passwords() {
        let url = Url::parse("http://user:secret@127.0.0.1:1").unwrap();
        assert_eq!(urls(&[url]), ["http://user:***@127.0.0.1:1"]);
        let text = "http://user:secret@127.0.0.1:1".to_owned();
        assert_eq!(url_texts(&[text]), ["http://user:***@127.0.0.1:1"]);
    }
}
