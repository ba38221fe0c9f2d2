//! Settings that the environment can change. The defaults make short runs, for an ordinary `cargo test`.

use std::path::Path;

/// Reads a number from the environment.
pub(crate) fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().map_or(default, |text| text.parse().unwrap())
}

/// The seed: from the environment, or a fixed one, so that an ordinary run never fails by chance.
pub(crate) fn seed() -> u64 {
    let seed = number("RETCD_SEED", 1);
    eprintln!("seed {seed} (RETCD_SEED sets another)");
    seed
}

/// Returns true if tests with clusters are to be skipped, because `testkit cluster` runs separately (`RETCD_CLUSTERS=apart`).
pub(crate) fn skips_clusters() -> bool {
    let is_apart = std::env::var("RETCD_CLUSTERS").as_deref() == Ok("apart");
    if is_apart {
        testenv::skip("clusters", "RETCD_CLUSTERS=apart leaves it to `testkit cluster`");
    }
    is_apart
}

/// A runtime with a single thread, because the servers need the cores.
pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Writes a self-signed certificate for 127.0.0.1 that is valid from 2020 until the start of a year.
pub(crate) fn certificate(folder: &Path, name: &str, end_year: i32) -> tls::Pair {
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(end_year, 1, 1);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let pair = tls::Pair {
        certificate: folder.join(format!("{name}.pem")),
        key: folder.join(format!("{name}.key")),
    };
    std::fs::write(&pair.certificate, params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&pair.key, key.serialize_pem()).unwrap();
    pair
}
