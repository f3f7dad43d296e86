//! Tests that the write-ahead log recovers from torn writes and rejects damaged segments.

use proptest::prelude::*;

use super::*;

/// Copies a WAL directory, applies `change` to the bytes of its last segment, and opens the copy. The copy is deleted
/// when the returned `TempDir` is dropped.
fn reopen_changed(dir: &Path, change: impl FnOnce(&mut Vec<u8>)) -> (Wal, tempfile::TempDir) {
    let copy = tempfile::tempdir().expect("temp dir");
    for name in segments(dir) {
        std::fs::copy(dir.join(&name), copy.path().join(&name)).expect("copy");
    }
    let last = copy.path().join(segments(dir).last().expect("a file"));
    let mut data = std::fs::read(&last).expect("read");
    change(&mut data);
    std::fs::write(&last, data).expect("write");
    let wal = Wal::open(options(copy.path())).expect("a torn end is no damage");
    (wal, copy)
}

/// The offset in a segment's bytes at which the records end and the preallocated zeros begin.
pub(super) fn end_of_records(data: &[u8]) -> usize {
    data.iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |at| at + 1)
}

#[test]
fn a_torn_last_record_is_dropped_and_its_leftovers_never_return() {
    let dir = tempfile::tempdir().expect("temp dir");
    let wal = Wal::open(WalOptions {
        segment_bytes: 1 << 20,
        ..options(dir.path())
    })
    .expect("open");
    append(&wal, (0..10).map(|index| entry(1, index, 40)).collect());
    drop(wal);
    // Simulate an unfinished write in which the disk stored records 8 and 9, but not record 7. The old records 8 and 9
    // must not reappear after a new record 7.
    let path = dir.path().join(segments(dir.path()).remove(0));
    let mut data = std::fs::read(&path).expect("read");
    let (start, end) = record_with(&data, &[7; 40]);
    data[start..end].fill(0);
    std::fs::write(&path, &data).expect("write");
    let wal = Wal::open(WalOptions {
        segment_bytes: 1 << 20,
        ..options(dir.path())
    })
    .expect("reopen");
    assert_eq!(all(&wal).len(), 7);
    append(&wal, vec![entry(1, 7, 40)]);
    drop(wal);
    let wal = Wal::open(WalOptions {
        segment_bytes: 1 << 20,
        ..options(dir.path())
    })
    .expect("reopen");
    assert_eq!(all(&wal).len(), 8);
}

/// Returns the start and end offsets of the WAL record that contains the bytes `payload`.
fn record_with(data: &[u8], payload: &[u8]) -> (usize, usize) {
    let marker = data
        .windows(payload.len())
        .position(|window| window == payload)
        .expect("a record with it");
    let data = bytes::Bytes::copy_from_slice(data);
    let mut at = (0, super::state::first_chain(1));
    while let Some(parsed) = super::record::parse(&data, at.0, at.1) {
        if parsed.end > marker {
            return (at.0, parsed.end);
        }
        at = (parsed.end, parsed.crc);
    }
    panic!("the record is not readable");
}

#[test]
fn damage_within_the_last_file_stops_the_member_instead_of_losing_what_follows() {
    let dir = tempfile::tempdir().expect("temp dir");
    let large = WalOptions {
        segment_bytes: 1 << 20,
        ..options(dir.path())
    };
    let wal = Wal::open(large.clone()).expect("open");
    append(&wal, (0..10).map(|index| entry(1, index, 40)).collect());
    drop(wal);
    let path = dir.path().join(segments(dir.path()).remove(0));
    let good = std::fs::read(&path).expect("read");
    let (start, end) = record_with(&good, &[7; 40]);
    // The cases flip a bit in the payload, the checksum and the kind, and make the length either absurd or merely too
    // large.
    for (at, bit) in [
        (end - 20, 1),
        (start + 4, 1),
        (start + 8, 64),
        (start + 3, 128),
        (start + 2, 64),
    ] {
        let mut data = good.clone();
        data[at] ^= bit;
        std::fs::write(&path, &data).expect("write");
        let error = Wal::open(large.clone()).err();
        let error = error.unwrap_or_else(|| panic!("byte {} of the record", at - start));
        assert!(matches!(error, WalError::Corrupt { .. }), "{error}");
    }
}

#[test]
fn a_damaged_head_is_not_mistaken_for_a_new_segment() {
    let dir = tempfile::tempdir().expect("temp dir");
    {
        let wal = Wal::open(options(dir.path())).expect("open");
        append(&wal, (0..8).map(|index| entry(1, index, 100)).collect());
        // Save votes until a vote lands in a new segment.
        let files = segments(dir.path()).len();
        let mut term = 2;
        while segments(dir.path()).len() == files {
            save_vote(&wal, term);
            term += 1;
        }
        save_vote(&wal, term);
    }
    let last = dir.path().join(segments(dir.path()).pop().expect("a file"));
    let good = std::fs::read(&last).expect("read");
    for at in [0, 4, 8, 20] {
        let mut data = good.clone();
        data[at] ^= 4;
        std::fs::write(&last, &data).expect("write");
        let refused = Wal::open(options(dir.path())).map(drop);
        assert!(
            matches!(refused, Err(WalError::Corrupt { .. })),
            "byte {at}: {refused:?}"
        );
    }
}

#[test]
fn a_vote_of_impossible_length_is_damage() {
    let dir = tempfile::tempdir().expect("temp dir");
    let start = {
        let wal = Wal::open(options(dir.path())).expect("open");
        append(&wal, vec![entry(1, 0, 40)]);
        let path = dir.path().join(segments(dir.path()).remove(0));
        let start = end_of_records(&std::fs::read(path).expect("read")).next_multiple_of(8);
        save_vote(&wal, 5);
        start
    };
    // Flipping these bits of the length makes the record end beyond the file, or exceed the maximum size of any record.
    for (byte, bit) in [(2, 1), (2, 128), (3, 8), (3, 128)] {
        let copy = tempfile::tempdir().expect("temp dir");
        let name = segments(dir.path()).remove(0);
        let mut data = std::fs::read(dir.path().join(&name)).expect("read");
        data[start + byte] ^= bit;
        std::fs::write(copy.path().join(&name), data).expect("write");
        let refused = Wal::open(options(copy.path())).map(drop);
        assert!(
            matches!(refused, Err(WalError::Corrupt { .. })),
            "bit {bit} of byte {byte}: {refused:?}"
        );
    }
}

#[test]
fn cutting_the_last_file_anywhere_gives_a_prefix() {
    let dir = tempfile::tempdir().expect("temp dir");
    let wal = Wal::open(options(dir.path())).expect("open");
    append(&wal, (0..25).map(|index| entry(1, index, 60)).collect());
    let whole = all(&wal);
    drop(wal);
    let last = dir
        .path()
        .join(segments(dir.path()).last().expect("a file"));
    let end = end_of_records(&std::fs::read(last).expect("read"));
    for cut in 0..=end {
        let (wal, _copy) = reopen_changed(dir.path(), |data| data[cut..].fill(0));
        let entries = all(&wal);
        assert_eq!(entries, whole[..entries.len()], "cut at {cut}");
    }
}

#[test]
fn damage_before_the_last_file_stops_the_member() {
    let dir = tempfile::tempdir().expect("temp dir");
    let wal = Wal::open(options(dir.path())).expect("open");
    append(&wal, (0..50).map(|index| entry(1, index, 60)).collect());
    drop(wal);
    let first = dir.path().join(segments(dir.path()).remove(0));
    let mut data = std::fs::read(&first).expect("read");
    data[200] ^= 1;
    std::fs::write(&first, data).expect("write");
    let error = Wal::open(options(dir.path())).err().expect("refused");
    assert!(matches!(error, WalError::Corrupt { .. }), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]
    #[test]
    fn files_of_any_bytes_are_opened_or_refused(
        bytes in prop::collection::vec(any::<u8>(), 0..400),
        flips in prop::collection::vec((0usize..2000, 1u8..), 0..4),
    ) {
        let dir = tempfile::tempdir().expect("temp dir");
        std::fs::write(segment_path(dir.path(), 1), &bytes).expect("write");
        let _ = Wal::open(options(dir.path()));

        let dir = tempfile::tempdir().expect("temp dir");
        let wal = Wal::open(options(dir.path())).expect("open");
        append(&wal, (0..40).map(|index| entry(1, index, 40)).collect());
        drop(wal);
        for name in segments(dir.path()) {
            let path = dir.path().join(name);
            let mut data = std::fs::read(&path).expect("read");
            for (place, flip) in &flips {
                if let Some(byte) = data.get_mut(*place) {
                    *byte ^= flip;
                }
            }
            std::fs::write(path, data).expect("write");
        }
        // If the log still opens, it holds an unchanged prefix of the entries.
        if let Ok(wal) = Wal::open(options(dir.path())) {
            let found = all(&wal);
            for (index, found) in (0..).zip(&found) {
                prop_assert_eq!(found, &entry(1, index, 40));
            }
        }
    }
}

#[test]
fn the_search_through_header_like_content_is_limited() {
    // Every eight bytes look like the header of a record of about a megabyte with zero padding, but no checksum
    // matches.
    let head = [0x03, 0x00, 0x0f, 0x00, 0x00, 0x00, 0x00, 0x00];
    let mut data = vec![0xff, 0xff, 0xff, 0x0f, 0xff, 0xff, 0xff, 0xff];
    data.push(record::Kind::Entry as u8);
    data.resize(16, 0);
    data.extend(head.repeat(512 << 10));
    // The search for later valid records reaches its limit on this data before it can rule them out, so the data is
    // reported as damage.
    assert!(torn_tail::is_damaged(&Bytes::from(data), 0, 0));
}

#[test]
fn a_newer_segment_format_is_not_reported_as_damage() {
    let dir = tempfile::tempdir().expect("temp dir");
    let head = corten_proto::corten::store::v1::SegmentHead {
        format: state::FORMAT_SCRAMBLED + 1,
        segment: 1,
        ..Default::default()
    };
    let mut data = bytes::BytesMut::new();
    let mut chain = state::first_chain(1);
    let len = head.encoded_len();
    record::put(&mut data, &mut chain, record::Kind::Head, len, |out| {
        head.encode(out).expect("room");
    });
    std::fs::write(segment_path(dir.path(), 1), &data).expect("written");
    let error = Wal::open(options(dir.path())).err().expect("refused");
    assert!(
        matches!(error, WalError::Format { format, .. } if format == state::FORMAT_SCRAMBLED + 1),
        "{error}"
    );
}
