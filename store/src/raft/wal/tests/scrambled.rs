//! Tests that no value makes a torn write look like damage once entries are scrambled, and of the change to that format.

use bytes::BytesMut;
use corten_proto::corten::store::v1::SegmentHead;

use super::*;

const SECTOR: usize = 512;

fn large(dir: &Path) -> WalOptions {
    WalOptions {
        segment_bytes: 1 << 16,
        cache_bytes: 0,
        ..WalOptions::new(dir)
    }
}

/// Appends an entry with `value` to a new log, lets `tear` change the last segment, and returns how many entries the
/// log has when it is opened again.
fn after_tear(value: &[u8], is_scrambled: bool, tear: fn(&mut [u8])) -> Result<usize, WalError> {
    let dir = tempfile::tempdir().expect("temp dir");
    let wal = Wal::open(large(dir.path())).expect("open");
    if is_scrambled {
        wal.scramble_entries();
    }
    let torn = Entry {
        log_id: id(1, 1),
        payload: EntryPayload::Normal(Command(Bytes::copy_from_slice(value))),
    };
    append(&wal, vec![entry(1, 0, 10), torn]);
    drop(wal);
    let last = dir.path().join(segments(dir.path()).pop().expect("a file"));
    let mut data = std::fs::read(&last).expect("read");
    tear(&mut data);
    std::fs::write(&last, data).expect("written");
    Ok(all(&Wal::open(large(dir.path()))?).len())
}

#[test]
fn no_value_makes_a_torn_write_look_like_damage() {
    // Each sector of this value has a single set bit, so losing the sector resembles a flipped bit.
    let lone_bits = Vec::from_iter((0..8 * SECTOR).map(|at| u8::from(at % SECTOR == 0)));
    let lose_a_sector: fn(&mut [u8]) = |data| data[2 * SECTOR..3 * SECTOR].fill(0);
    // This value holds valid records at every alignment, as a copy of a log file would.
    let mut records = BytesMut::new();
    for _ in 0..record::ALIGN {
        let mut chain = 0;
        for _ in 0..2 {
            record::put(&mut records, &mut chain, record::Kind::End, 0, |_| {});
        }
        records.extend_from_slice(&[0xff]);
    }
    records.resize(8 * SECTOR, 0xff);
    let lose_the_end: fn(&mut [u8]) = |data| data[4 * SECTOR..].fill(0);
    for (value, tear) in [
        (&lone_bits[..], lose_a_sector),
        (&records[..], lose_the_end),
    ] {
        let plain = after_tear(value, false, tear);
        assert!(matches!(plain, Err(WalError::Corrupt { .. })), "{plain:?}");
        assert_eq!(after_tear(value, true, tear).expect("no damage"), 1);
    }
}

#[test]
fn the_format_changes_only_on_request_and_then_for_good() {
    let dir = tempfile::tempdir().expect("temp dir");
    let files = || {
        let format_and_size = |name: &String| {
            let data = Bytes::from(std::fs::read(dir.path().join(name)).expect("read"));
            let length = record::header(&data, 0).expect("a head").len;
            let head = SegmentHead::decode(&data[record::HEADER_LEN..][..length]);
            (head.expect("a head").format, data.len() >= 1 << 16)
        };
        Vec::from_iter(segments(dir.path()).iter().map(format_and_size))
    };
    let entries = Vec::from_iter((0..4).map(|index| entry(1, index, 25_000)));
    let wal = Wal::open(large(dir.path())).expect("open");
    append(&wal, entries[..1].to_vec());
    assert_eq!(files(), [(1, true)]);
    wal.scramble_entries();
    append(&wal, entries[1..2].to_vec());
    assert_eq!(
        files(),
        [(1, false), (2, true)],
        "the old segment is cut short"
    );
    drop(wal);
    let wal = Wal::open(large(dir.path())).expect("reopen");
    append(&wal, entries[2..].to_vec());
    assert_eq!(files(), [(1, false), (2, true), (2, true)]);
    assert_eq!(all(&wal), entries);
}
