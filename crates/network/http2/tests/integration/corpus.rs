//! Replays the fuzz corpus (`fuzz/corpus` of the workspace) on stable Rust, and passes changed seeds to the same functions.

use std::path::Path;

use http2::fuzz;
use proptest::prelude::*;
use proptest::sample::Index;

type Target = fn(&[u8]);

const TARGETS: [(&str, Target); 2] =
    [("http2_headers", fuzz::http2_headers), ("http2_connection", fuzz::http2_connection)];

fn seeds(target: &str) -> Vec<(String, Vec<u8>)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/corpus").join(target);
    let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let mut seeds: Vec<_> =
        files.map(|path| (path.display().to_string(), std::fs::read(&path).unwrap())).collect();
    seeds.sort();
    seeds
}

#[test]
fn http2_corpus_breaks_no_invariant() {
    for (name, target) in TARGETS {
        let seeds = seeds(name);
        assert!(seeds.len() >= 5, "the corpus of {name} is nearly empty");
        for (file, bytes) in seeds {
            let outcome = std::panic::catch_unwind(|| target(&bytes));
            assert!(outcome.is_ok(), "{file}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn http2_seeds_with_changed_bytes_break_no_invariant(
        seed in any::<Index>(),
        changes in prop::collection::vec((any::<Index>(), any::<u8>()), 1..5),
        more in prop::collection::vec(any::<u8>(), 0..50),
    ) {
        for (name, target) in TARGETS {
            let seeds = seeds(name);
            let mut bytes = seed.get(&seeds).1.clone();
            for (at, byte) in &changes {
                let at = at.index(bytes.len());
                bytes[at] = *byte;
            }
            bytes.extend_from_slice(&more);
            target(&bytes);
        }
    }
}
