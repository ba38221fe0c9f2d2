//! Replays the corpus of the fuzz target `gateway_requests` on stable Rust, and passes random bytes and changed seeds to the
//! same function.

use std::path::Path;

use proptest::prelude::*;
use proptest::sample::Index;
use server::fuzz::gateway_requests;

fn seeds() -> Vec<(String, Vec<u8>)> {
    let folder =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/corpus/gateway_requests");
    let files = std::fs::read_dir(folder).unwrap();
    let mut seeds: Vec<_> = files
        .map(|file| {
            let path = file.unwrap().path();
            (path.display().to_string(), std::fs::read(&path).unwrap())
        })
        .collect();
    seeds.sort();
    seeds
}

#[test]
fn gateway_corpus_breaks_no_promise() {
    let seeds = seeds();
    assert!(seeds.len() >= 5, "the corpus is nearly empty");
    for (file, bytes) in seeds {
        let outcome = std::panic::catch_unwind(|| gateway_requests(&bytes));
        assert!(outcome.is_ok(), "{file}");
    }
}

/// `RETCD_FUZZ_CASES` sets how many, for a longer run where there is no nightly toolchain.
fn cases() -> ProptestConfig {
    let set = std::env::var("RETCD_FUZZ_CASES").ok().and_then(|cases| cases.parse().ok());
    ProptestConfig {
        cases: set.unwrap_or(1000),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn gateway_request_of_random_bytes_breaks_no_promise(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        gateway_requests(&bytes);
    }

    #[test]
    fn gateway_request_with_changed_bytes_breaks_no_promise(
        seed in any::<Index>(),
        cut in any::<Index>(),
        changes in prop::collection::vec((any::<Index>(), any::<u8>()), 0..5),
        is_cut in any::<bool>(),
    ) {
        let mut seeds = seeds();
        let (_, mut bytes) = seeds.swap_remove(seed.index(seeds.len()));
        let len = bytes.len().max(1);
        for (at, byte) in &changes {
            if let Some(changed) = bytes.get_mut(at.index(len)) {
                *changed = *byte;
            }
        }
        if is_cut {
            bytes.truncate(cut.index(len));
        }
        gateway_requests(&bytes);
    }
}
