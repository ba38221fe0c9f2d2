//! Searches for a valid chain from a leaf to a trusted certificate. Every rule applies to the trusted certificate too.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

use super::{Certificate, Purpose, bad_certificate, name_constraints, policies};

/// Most possible issuers that one search tries, as in Go. It also bounds the recursion.
const ATTEMPTS_MAX: usize = 100;

/// Verifies a leaf. `intermediates` may be in any order, and may include unrelated certificates.
pub(crate) fn verify(
    leaf: &Certificate,
    intermediates: &[Certificate],
    trusted: &[Certificate],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let mut search =
        Search { intermediates, trusted, purpose, now, chain: vec![leaf], attempts: 0 };
    search.check_alone(leaf)?;
    if trusted.iter().any(|certificate| certificate.der == leaf.der) {
        search.check_complete()
    } else {
        search.extend(leaf)
    }
}

struct Search<'c> {
    intermediates: &'c [Certificate],
    trusted: &'c [Certificate],
    purpose: Purpose,
    now: UnixTime,
    /// The chain so far, from the leaf.
    chain: Vec<&'c Certificate>,
    attempts: usize,
}

impl Search<'_> {
    /// Completes the chain, which ends with `child`. On failure, returns the first reason that is more than an unknown issuer.
    fn extend(&mut self, child: &Certificate) -> Result<(), CertificateError> {
        let trusted = self.trusted.iter().map(|issuer| (issuer, true));
        let all = trusted.chain(self.intermediates.iter().map(|issuer| (issuer, false)));
        let mut failure = CertificateError::UnknownIssuer;
        for (issuer, is_trusted) in all.filter(|(issuer, _)| issuer.raw_subject == child.raw_issuer)
        {
            self.attempts += 1;
            if self.attempts > ATTEMPTS_MAX {
                return Err(bad_certificate(
                    "signature check attempts limit reached while verifying certificate chain",
                ));
            }
            let result = self.check_issuer(child, issuer, is_trusted).and_then(|()| {
                self.chain.push(issuer);
                let result = if is_trusted { self.check_complete() } else { self.extend(issuer) };
                self.chain.pop();
                result
            });
            match result {
                Ok(()) => return Ok(()),
                Err(error) if failure == CertificateError::UnknownIssuer => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }

    fn check_issuer(
        &self,
        child: &Certificate,
        issuer: &Certificate,
        is_trusted: bool,
    ) -> Result<(), CertificateError> {
        let unusable = |reason: &str| {
            Err(bad_certificate(format!(
                "certificate signed by unknown authority (possibly because of \"x509: {reason}\" while trying to verify candidate \
                 authority certificate {:?})",
                issuer.common_name
            )))
        };
        let extensions = &issuer.extensions;
        if self
            .chain
            .iter()
            .any(|known| known.is_same_holder(issuer) && known.extensions.names == extensions.names)
        {
            return Err(CertificateError::UnknownIssuer);
        }
        if !child.signature.is_supported() {
            return unusable("cannot verify signature: insecure or unsupported algorithm");
        }
        check_key(issuer)?;
        if !child.signature.is_by(&issuer.key) {
            return Err(CertificateError::UnknownIssuer);
        }
        self.check_alone(issuer)?;
        // A certificate before X.509 v3 cannot say that it is a CA, so only the CA file can.
        let is_ca = if issuer.is_v3 { extensions.is_ca } else { is_trusted };
        if !is_ca || extensions.forbids_signing {
            return unusable(
                "invalid signature: parent certificate cannot sign this kind of certificate",
            );
        }
        if extensions.path_len_max.is_some_and(|max| self.chain.len() - 1 > max as usize) {
            return Err(bad_certificate("too many intermediates for path length constraint"));
        }
        Ok(())
    }

    fn check_alone(&self, certificate: &Certificate) -> Result<(), CertificateError> {
        let unix = |seconds: i64| {
            UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or_default()))
        };
        let (time, not_before, not_after) =
            (self.now, unix(certificate.validity.not_before), unix(certificate.validity.not_after));
        check_key(certificate)?;
        if certificate.extensions.has_unhandled_critical {
            Err(CertificateError::UnhandledCriticalExtension)
        } else if time < not_before {
            Err(CertificateError::NotValidYetContext { time, not_before })
        } else if time > not_after {
            Err(CertificateError::ExpiredContext { time, not_after })
        } else {
            Ok(())
        }
    }

    /// Checks the rules that concern a whole chain. They cost more, and run only on certificates that a trusted CA stands behind.
    fn check_complete(&self) -> Result<(), CertificateError> {
        let mut limits =
            self.chain.iter().filter_map(|certificate| certificate.extensions.purposes.as_ref());
        if !limits.all(|allowed| allowed.contains(&self.purpose)) {
            return Err(CertificateError::InvalidPurpose);
        }
        if !policies::are_satisfied(&self.chain) {
            return Err(bad_certificate(
                "no valid chains built: candidate chains with invalid policies",
            ));
        }
        name_constraints::check(&self.chain).map_err(|reason| {
            bad_certificate(format!("a root or intermediate certificate is not authorized to sign for this name: {reason}"))
        })
    }
}

fn check_key(certificate: &Certificate) -> Result<(), CertificateError> {
    let Some(key) = &certificate.key.unsupported else { return Ok(()) };
    Err(bad_certificate(format!("the {key} of {:?} is not supported", certificate.subject)))
}
