//! Replays the corpus of the fuzz target `certificates` (`fuzz/corpus` of the workspace) on stable Rust, and runs the target on
//! changed certificates.

use std::path::Path;

use tls::fuzz::{Accepted, certificates};

const BOTH: Accepted = Accepted { by_server: true, by_client: true };
const SERVER: Accepted = Accepted { by_server: true, by_client: false };
const NEITHER: Accepted = Accepted { by_server: false, by_client: false };

/// The files of the corpus, and who accepts the certificate.
const CORPUS: [(&str, Accepted); 8] = [
    ("v3", BOTH),
    ("v1", SERVER),
    ("authority_as_leaf", BOTH),
    ("self_signed_leaf", BOTH),
    ("self_signed_authority", BOTH),
    ("expired", NEITHER),
    ("of_another_authority", NEITHER),
    ("unknown_critical_extension", NEITHER),
];

fn seed(name: &str) -> Vec<u8> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/corpus/certificates");
    std::fs::read(folder.join(name)).unwrap()
}

#[test]
fn tls_certificates_of_fuzz_corpus_are_accepted_or_rejected_as_in_go() {
    for (name, expected) in CORPUS {
        assert_eq!(certificates(&seed(name)), expected, "{name}");
    }
}

#[test]
fn tls_changed_certificates_break_no_invariant() {
    for (name, _) in CORPUS {
        let seed = seed(name);
        for at in 0..seed.len() {
            for change in [0x01, 0x80] {
                let mut changed = seed.clone();
                changed[at] ^= change;
                let outcome = std::panic::catch_unwind(|| certificates(&changed));
                assert!(outcome.is_ok(), "{name}, byte {at} changed by {change:#x}");
            }
            let outcome = std::panic::catch_unwind(|| certificates(&seed[..at]));
            assert!(outcome.is_ok(), "{name}, cut off after {at} bytes");
        }
    }
}
