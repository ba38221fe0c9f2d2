use super::*;

#[test]
fn bucket_list_is_sorted_by_name() {
    assert!(Bucket::ALL.is_sorted_by(|a, b| a.name() < b.name()));
    for (index, bucket) in Bucket::ALL.into_iter().enumerate() {
        assert_eq!(bucket.index(), index);
    }
}

#[test]
fn revision_key_encodes_as_in_etcd_and_rejects_malformed_bytes() {
    let revision = Revision::new(0x0102, 3);
    let put = b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03";
    assert_eq!(RowKey::put(revision).encode().as_ref(), put);
    assert_eq!(revision.encode().as_ref(), put);
    let tombstone = [put.as_slice(), b"t"].concat();
    assert_eq!(RowKey::tombstone(revision).encode().as_ref(), tombstone);
    assert_eq!(RowKey::decode(put), Ok(RowKey::put(revision)));
    assert_eq!(RowKey::decode(&tombstone), Ok(RowKey::tombstone(revision)));
    for bad in [
        &b""[..],
        &put[..16],
        &[put.as_slice(), b"x"].concat(),
        &[put.as_slice(), b"tt"].concat(),
        b"\0\0\0\0\0\0\x01\x02-\0\0\0\0\0\0\0\x03",
        b"\xff\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03",
        b"\0\0\0\0\0\0\x01\x02_\xff\0\0\0\0\0\0\x03",
    ] {
        assert_eq!(RowKey::decode(bad), Err(MalformedRowKey), "{bad:x?}");
    }
}

#[test]
fn revision_key_order_matches_byte_order() {
    let mut keys = Vec::new();
    for main in [0, 1, 255, 256, i64::MAX] {
        for sub in [0, 1, 256, i64::MAX] {
            keys.push(RowKey::put(Revision::new(main, sub)));
            keys.push(RowKey::tombstone(Revision::new(main, sub)));
        }
    }
    assert!(keys.is_sorted_by(|a, b| a < b && a.encode().as_ref() < b.encode().as_ref()));
    for key in keys.iter().take(keys.len() - 1) {
        assert!(key.successor() > *key);
    }
    assert_eq!(
        RowKey::tombstone(Revision::new(1, i64::MAX)).successor(),
        RowKey::put(Revision::new(2, 0))
    );
}

/// etcd 3.5 accepts 7,000 bytes that are not UTF-8 as a name. Escaped, they are too long for a key.
#[test]
fn auth_name_is_storable_if_etcd_can_store_it() {
    use proto::authpb::{Role, User};

    let escaped = |count| proto::text::escape_non_utf8(&vec![0xff; count]).into_owned();
    assert!(!auth::is_storable_name("r".repeat(auth::NAME_BYTES_MAX + 1).as_bytes()));
    assert!(!auth::is_storable_name(escaped(auth::NAME_BYTES_MAX + 1).as_bytes()));
    let disk = vfs::sim::SimDisk::new();
    let options = crate::Options { initial_map_bytes: 0, ..crate::Options::default() };
    let (mut writer, reader) = crate::open(&disk.dir(), &options).unwrap();
    for name in ["r".repeat(auth::NAME_BYTES_MAX), escaped(7_000)].map(bytes::Bytes::from) {
        assert!(auth::is_storable_name(&name));
        auth::put_role(&mut writer, &Role { name: name.clone(), ..Role::default() });
        auth::put_user(&mut writer, &User { name: name.clone(), ..User::default() });
        writer.publish();
        writer.take_commit().unwrap().run().unwrap();
        assert!(auth::roles(&reader.view()).unwrap()[0].name == name);
        assert!(auth::users(&reader.view()).unwrap()[0].name == name);
        auth::delete_role(&mut writer, &name);
        auth::delete_user(&mut writer, &name);
        writer.publish();
        writer.take_commit().unwrap().run().unwrap();
        assert!(auth::roles(&reader.view()).unwrap().is_empty());
        assert!(auth::users(&reader.view()).unwrap().is_empty());
    }
}
