//! Body of the fuzz target `certificates` (`fuzz/`), as a plain function, so that an ordinary test can replay the corpus.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use x509_parser::asn1_rs::{Any, FromDer as _};

use crate::verify::{Trusted, Verifier};
use crate::x509::Purpose;
use crate::{Certificate, pem};

/// The time of the checks: 2028-01-01. The certificates of the corpus are valid then.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_830_297_600));

/// The sides that accept a certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Accepted {
    /// A server, from a client.
    pub by_server: bool,
    /// A client, from the server `localhost`.
    pub by_client: bool,
}

/// Checks a certificate as both sides of a connection do. The bytes are the certificate and the trusted one, in DER, without
/// anything in between.
///
/// # Panics
/// If a certificate is accepted whose signature was changed.
pub fn certificates(bytes: &[u8]) -> Accepted {
    let _ = pem::is_trusted(bytes, Purpose::Client);
    let trusted = Any::from_der(bytes).map_or(&[][..], |(rest, _)| rest);
    let (leaf, _) = bytes.split_at(bytes.len() - trusted.len());
    let _ = (pem::blocks(bytes), Certificate::parse(leaf));
    let accepted = check(leaf, trusted);
    // The signature is at the end.
    let mut changed = leaf.to_vec();
    if let Some(last) = changed.last_mut() {
        *last ^= 1;
    }
    // The signature of a certificate that is trusted itself is not checked.
    if accepted != Accepted::default() && leaf != trusted && changed != trusted {
        assert_eq!(check(&changed, trusted), Accepted::default(), "the signature is wrong");
    }
    accepted
}

fn check(leaf: &[u8], trusted: &[u8]) -> Accepted {
    let trusted = Arc::new(Trusted::new(Vec::from_iter(Certificate::parse(trusted))));
    let accepts = |host: Option<&str>| {
        let verifier = Verifier {
            trusted: Some(Arc::clone(&trusted)),
            rules: Arc::default(),
            host: host.map(str::to_owned),
        };
        verifier.verify(leaf, &[], NOW).is_ok()
    };
    Accepted { by_server: accepts(None), by_client: accepts(Some("localhost")) }
}
