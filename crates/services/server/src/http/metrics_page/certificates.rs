//! Metrics of the certificates, CAs and CRLs in use.

use std::collections::BTreeMap;

use tls::Validity;

use super::Scrape;
use super::metric::{Metric, family, flag};
use crate::observe::metrics::text::Kind;

const WITH_TLS: &[&str] = &["with TLS"];
const LABELS: &[&str] = &["flag", "serial", "subject"];

pub(super) const CERTIFICATES: &[Metric] = &[
    family(
        Kind::Gauge,
        "retcd_tls_expiry_timestamp_seconds",
        LABELS,
        "Unix time at which a certificate or CA in use expires, or a CRL is due for its update.",
        |s, out| in_use(s).iter().for_each(|([a, b, c], validity)| out.value(&[a, b, c], validity.not_after as f64)),
    )
    .appears(WITH_TLS),
    family(Kind::Gauge, "retcd_tls_start_timestamp_seconds", LABELS, "Unix time from which it is valid.", |s, out| {
        in_use(s).iter().for_each(|([a, b, c], validity)| out.value(&[a, b, c], validity.not_before as f64));
    })
    .appears(WITH_TLS),
    family(
        Kind::Gauge,
        "retcd_tls_file_unusable",
        &["flag"],
        "1 while the file of this flag, or its key, cannot be loaded. The last good content stays in use.",
        |s, out| s.server.certificates.last().files.iter().for_each(|(name, file)| out.value(&[name], flag(file.error.is_some()))),
    )
    .appears(WITH_TLS),
];

/// Returns the validities by their labels. Of a CA that is in its file twice, the one that is valid longer counts.
fn in_use(scrape: &Scrape<'_>) -> BTreeMap<[String; 3], Validity> {
    let files = scrape.server.certificates.last().files.clone();
    let mut all: Vec<_> = files
        .into_iter()
        .flat_map(|(flag, file)| {
            file.in_use
                .into_iter()
                .map(move |one| ([flag.clone(), one.serial, one.subject], one.validity))
        })
        .collect();
    all.sort_by_key(|(_, validity)| validity.not_after);
    all.into_iter().collect()
}
