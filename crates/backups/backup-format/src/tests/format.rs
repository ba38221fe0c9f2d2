use std::fs;
use std::path::Path;

use ids::{ClusterId, MemberId};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// The golden archive has a snapshot of etcd 3.5.16 with the key `a`, and a log that puts `b` and `c`. It must never change.
#[test]
fn golden_archive_of_format_1_is_read_and_written_unchanged() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/format-1");
    let chain: ChainId = "20261226T030000Z-0123456789abcdef".parse().unwrap();
    let snapshot = fs::read(folder.join(format!("{chain}.db"))).unwrap();
    let manifest = Manifest {
        chain,
        cluster_id: ClusterId(14_085_192_507_259_794_569),
        member_id: MemberId(4_945_767_490_830_457_590),
        member_name: "golden".to_owned(),
        version: "3.5.16".to_owned(),
        term: 2,
        point: point(5, 2, 0),
        empty_at: None,
        origin: None,
        stored: None,
        base: None,
        writer: None,
        history_ids: HistoryIds::default(),
        size_bytes: snapshot.len() as u64,
        sha256: *snapshot.last_chunk().unwrap(),
    };
    let entries = [
        entry(6, b"\x22\x06\x0a\x01b\x12\x012\xa2\x06\x02\x08\x06"),
        entry(7, b""),
        entry(8, b"\x22\x06\x0a\x01c\x12\x013\xa2\x06\x02\x08\x08"),
    ];
    let mut builder = SegmentBuilder::new(chain, manifest.point);
    builder.push(&entries[0]).unwrap();
    builder.mark(point(6, 3, 1));
    builder.push(&entries[1]).unwrap();
    builder.push(&entries[2]).unwrap();
    let (name, segment) = builder.finish(at(10), 4).unwrap();
    let file = "00000000000000000006-00000000000000000008-4-1798254010000.seg";
    assert_eq!(name.to_string(), format!("{chain}.log/{file}"));

    let mut archive = Archive::default();
    archive.put(Name::Snapshot(chain, Encoding::Plain), snapshot.clone());
    for (name, bytes) in
        [(format!("{chain}.json"), manifest.encode().into()), (name.to_string(), segment)]
    {
        let stored = Bytes::from(fs::read(folder.join(&name)).unwrap());
        assert_eq!(stored, bytes, "{name}");
        archive.put(name, stored);
    }
    let plan = archive.catalog().plan(Target::Latest, None).unwrap();
    assert_eq!((&plan.manifest, &plan.segments), (&manifest, &vec![name]));
    assert_eq!(archive.segment(&name).entries, entries);
    assert_eq!(archive.segment(&name).marks, [point(6, 3, 1), point(8, 4, 10)]);
    assert_eq!(check(&manifest, &snapshot, 1000), Ok(()));
}

fn check(manifest: &Manifest, snapshot: &[u8], piece_bytes: usize) -> Result<(), FormatError> {
    let mut check = manifest.check();
    snapshot.chunks(piece_bytes).for_each(|piece| check.update(piece));
    check.finish()
}

fn sample() -> (SegmentName, Bytes) {
    let mut archive = Archive::default();
    archive.chain(1, point(5, 2, 0), 1);
    let name = archive.catalog().chains[0].segments[0];
    (name, archive.0[&name.to_string()].clone())
}

fn with_checksum(body: &[u8]) -> Bytes {
    [body, &crc32c::crc32c(body).to_le_bytes()].concat().into()
}

fn flipped(bytes: &[u8], bit: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[bit / 8] ^= 1 << (bit % 8);
    bytes
}

#[test]
fn every_flipped_bit_and_truncation_of_a_segment_or_snapshot_is_detected() {
    let (name, segment) = sample();
    for bit in 0..segment.len() * 8 {
        assert!(Segment::decode(&name, flipped(&segment, bit).into()).is_err());
        assert!(Segment::decode(&name, segment.slice(..bit / 8)).is_err());
    }
    let (manifest, snapshot) = backup(1, point(5, 2, 0));
    for bit in 0..snapshot.len() * 8 {
        assert_eq!(check(&manifest, &snapshot, bit + 1), Ok(()));
        assert_eq!(check(&manifest, &flipped(&snapshot, bit), 7), Err(FormatError::Checksum));
        assert!(check(&manifest, &snapshot[..bit / 8], 7).is_err());
    }
    assert!(check(&manifest, &snapshot.repeat(3), 7).is_err());
}

#[test]
fn flipped_bit_in_a_manifest_never_changes_a_number() {
    let (manifest, _) = backup(1, point(5, 2, 0));
    let origin =
        Some(MemberState::restored_from(&manifest, 7, &Archive::default().catalog()).origin);
    let stored =
        Some(Stored { size_bytes: 9, sha256: "ab".into(), recipients: vec!["age1".into()] });
    let manifest = Manifest { origin, stored, ..manifest };
    let json = manifest.encode();
    assert_eq!(Manifest::decode(&json).as_ref(), Ok(&manifest));
    for found in (0..json.len() * 8).filter_map(|bit| Manifest::decode(&flipped(&json, bit)).ok()) {
        let (member_name, version) = (manifest.member_name.clone(), manifest.version.clone());
        assert_eq!(Manifest { member_name, version, ..found }, manifest);
    }
}

#[test]
fn history_ids_do_not_change_the_checksum_that_earlier_releases_compute() {
    let (plain, _) = backup(1, point(5, 2, 0));
    let manifest = Manifest { history_ids: HistoryIds::new(0xab), ..plain.clone() };
    assert_eq!(Manifest::decode(&manifest.encode()), Ok(manifest.clone()));
    let mut json: serde_json::Value = serde_json::from_slice(&manifest.encode()).unwrap();
    assert_eq!(json["history_ids"], serde_json::json!(["ab"]));
    json.as_object_mut().unwrap().remove("history_ids");
    assert_eq!(Manifest::decode(json.to_string().as_bytes()), Ok(plain));
}

#[test]
fn damaged_or_surplus_history_ids_are_ignored() {
    let (plain, _) = backup(1, point(5, 2, 0));
    let mut json: serde_json::Value = serde_json::from_slice(&plain.encode()).unwrap();
    let mut read = |ids: serde_json::Value| {
        json["history_ids"] = ids;
        Vec::from(Manifest::decode(json.to_string().as_bytes()).unwrap().history_ids)
    };
    assert_eq!(read(serde_json::json!(["ar", "ab"])), ["ab"]);
    let hex = |id: u64| format!("{id:x}");
    assert_eq!(read((0..100).rev().map(hex).collect()), Vec::from_iter((0..16).map(hex)));
}

#[test]
fn newer_formats_and_oversized_manifests_are_refused_and_new_fields_are_ignored() {
    assert_eq!(Manifest::decode(br#"{"format": 5}"#), Err(FormatError::Version(5)));
    let large = vec![b' '; MANIFEST_BYTES_MAX + 1];
    assert_eq!(Manifest::decode(&large), Err(FormatError::TooLarge(MANIFEST_BYTES_MAX)));
    let (manifest, _) = backup(1, point(5, 2, 0));
    let json = [br#"{"new": [],"#, &manifest.encode()[1..]].concat();
    assert_eq!(Manifest::decode(&json), Ok(manifest));

    let (name, segment) = sample();
    let mut body = segment[..segment.len() - 4].to_vec();
    body[8] = 2;
    assert_eq!(Segment::decode(&name, with_checksum(&body)), Err(FormatError::Version(2)));
}

#[test]
fn only_objects_with_v2_data_have_format_4() {
    for (has_v2_data, format) in [(false, 1_u8), (true, 4)] {
        let writer = Some(Writer { has_v2_data, ..Writer::default() });
        let manifest = Manifest { writer, ..backup(1, point(5, 2, 0)).0 };
        let json = String::from_utf8(manifest.encode()).unwrap();
        assert!(json.contains(&format!("\"format\": {format},")), "{json}");
        assert_eq!(json.contains("has_v2_data"), has_v2_data);
        assert_eq!(Manifest::decode(json.as_bytes()).as_ref(), Ok(&manifest));

        let mut builder = SegmentBuilder::new(manifest.chain, manifest.point);
        builder.push(&entry(6, b"")).unwrap();
        if has_v2_data {
            builder.mark_v2_write();
        }
        let (name, segment) = builder.finish(at(10), 2).unwrap();
        assert_eq!(segment[8], format);
        assert_eq!(Segment::decode(&name, segment).unwrap().entries.len(), 1);
    }
}

#[test]
fn segment_under_another_name_is_refused() {
    let (name, bytes) = sample();
    for other in [
        SegmentName { chain: ChainId::new(at(0), 0), ..name },
        SegmentName { first_index: 7, ..name },
        SegmentName { end: Point { revision: 99, ..name.end }, ..name },
    ] {
        assert_eq!(Segment::decode(&other, bytes.clone()), Err(FormatError::WrongName));
    }
}

#[test]
fn builder_refuses_holes_archives_nothing_while_idle_and_keeps_times_ascending() {
    let mut builder = SegmentBuilder::new(ChainId::new(at(0), 1), point(5, 2, 100));
    builder.mark(point(5, 2, 101));
    assert_eq!(builder.finish(at(102), 2), None);
    let hole = FormatError::NotConsecutive { expected: 6, found: 7 };
    assert_eq!(builder.push(&entry(7, b"")), Err(hole));
    builder.push(&entry(6, b"")).unwrap();
    assert_eq!(builder.finish(at(50), 3).unwrap().0.end, point(6, 3, 100));
}

#[test]
fn similar_names_are_foreign() {
    let chain = "20261226T030000Z-0123456789abcdef";
    for name in [
        "snapshot.db".to_owned(),
        format!("{chain}.db.bak"),
        format!("old/{chain}.db"),
        format!("{}.db", chain.to_uppercase()),
        format!("{chain}.log/6-8-4-1798254010000.seg"),
        format!("{chain}.log/{:020}-{:020}-4-1.seg", 8, 6),
        "20260231T030000Z-0123456789abcdef.db".to_owned(),
    ] {
        assert_eq!(Name::parse(&name), None, "{name}");
    }
}

proptest! {
    #[test]
    fn names_round_trip(time: u64, random: u64, first_index in 1..u64::MAX, revision in 0..i64::MAX) {
        let chain = ChainId::new(Time(time >> (random % 40)), random);
        let end = Point { index: first_index + 1, revision, time: Time(time) };
        let segment = Name::Segment(SegmentName { chain, first_index, end });
        for name in [Name::Snapshot(chain, Encoding::Plain), Name::Manifest(chain), segment] {
            prop_assert_eq!(Name::parse(&name.to_string()), Some(name));
        }
    }

    #[test]
    fn segments_round_trip(records in vec((0..3_usize, vec(any::<u8>(), 0..40), any::<bool>()), 1..30)) {
        let kinds = [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2];
        let mut builder = SegmentBuilder::new(ChainId::new(at(0), 1), point(0, 1, 0));
        let (mut entries, mut marks) = (Vec::new(), Vec::new());
        for (index, (kind, data, is_marked)) in (1..).zip(records) {
            entries.push(Entry { kind: kinds[kind], ..entry(index, &data) });
            builder.push(entries.last().unwrap()).unwrap();
            if is_marked {
                marks.push(point(index, 1, index));
                builder.mark(point(index, 1, index));
            }
        }
        let (name, bytes) = builder.finish(at(99), 1).unwrap();
        marks.push(name.end);
        prop_assert_eq!(Segment::decode(&name, bytes), Ok(Segment { name, entries, marks }));
    }

    #[test]
    fn damaged_segment_with_a_valid_checksum_is_refused_or_matches_its_name(
        changes in vec((0..400_usize, any::<u8>()), 1..4),
        len in 0..800_usize,
    ) {
        let (name, segment) = sample();
        let mut body = segment[..segment.len() - 4].to_vec();
        for (offset, byte) in changes {
            body[offset % (segment.len() - 4)] = byte;
        }
        body.truncate(len);
        if let Ok(segment) = Segment::decode(&name, with_checksum(&body)) {
            let indexes = segment.entries.iter().map(|entry| entry.index.0);
            prop_assert!(indexes.eq(name.first_index..=name.end.index));
        }
    }

    #[test]
    fn random_input_is_refused(text in "[0-9TZé.-]{0,30}", bytes in vec(any::<u8>(), 0..100)) {
        prop_assert_eq!(Name::parse(&text), None);
        prop_assert!(Manifest::decode(&bytes).is_err());
    }
}
