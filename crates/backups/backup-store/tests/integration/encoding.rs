//! Compressed and encrypted chains.

use std::fs;

use age::secrecy::ExposeSecret as _;
use backup_format::{Scope, Target};
use backup_store::{BlockingStore, Codec, Error, Identities};

use crate::support::{backup, download, failure, open_folder, publish_chain};

/// Returns a private key and its public key.
#[expect(deprecated, reason = "see `codec`")]
fn key() -> (Identities, String) {
    let (key, mut identities) = (age::x25519::Identity::generate(), Identities::default());
    identities
        .read(format!("# a comment\n{}\n", key.to_string().expose_secret()).as_bytes())
        .unwrap();
    (identities, key.to_public().to_string())
}

#[test]
fn encoded_chain_needs_a_fitting_key_and_shows_any_damage() {
    for count in [0, 2] {
        let (dir, (private, public)) = (tempfile::tempdir().unwrap(), key());
        let codec = Codec::new(true, &[key().1, public][..count]).unwrap();
        let open = |identities| {
            BlockingStore::new(open_folder(dir.path()).with_codec(codec.clone()), identities)
                .unwrap()
        };
        let store = open(private);
        let manifest = store.run(|store| publish_chain(store, 1, 3 << 20));
        let plan = store
            .run(|store| store.catalog(Scope::All))
            .unwrap()
            .plan(Target::Latest, None)
            .unwrap();
        assert!(plan.manifest == manifest && manifest.stored_bytes() < 10_000);
        assert!(download(&store, &manifest).unwrap() == backup(1, 3 << 20).1.into_inner());
        assert_eq!(store.segment(&manifest, &plan.segments[0]).unwrap().entries[0].data, "put");
        if count > 0 {
            assert!(
                failure(download(&open(Identities::default()), &manifest))
                    .contains("no private key")
            );
            assert!(failure(download(&open(key().0), &manifest)).contains("does not fit"));
        }

        for name in [manifest.snapshot_name().to_string(), plan.segments[0].to_string()] {
            let path = dir.path().join(name);
            let good = fs::read(&path).unwrap();
            let mut flipped = good.clone();
            flipped[20] ^= 0xff;
            for damaged in [&flipped[..], &good[..good.len() - 1], &[]] {
                fs::write(&path, damaged).unwrap();
                let read = download(&store, &manifest)
                    .and_then(|_| store.segment(&manifest, &plan.segments[0]));
                assert!(matches!(read, Err(Error::Damaged { .. })), "{read:?}");
            }
            fs::write(&path, good).unwrap();
        }
    }
}
