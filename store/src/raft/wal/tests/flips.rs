//! Tests of the write-ahead log with bit flips and torn writes on a simulated disk. A flip in synced data must be
//! detected or harmless, and a torn write must never be reported as damage.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::simulated::SimDisk;

const SEGMENT_BYTES: u64 = 2048;

fn prepare(disk: &SimDisk) -> Result<(Wal, Flusher), WalError> {
    Wal::prepare(WalOptions {
        disk: Arc::new(disk.clone()),
        segment_bytes: SEGMENT_BYTES,
        ..WalOptions::new("/wal")
    })
}

/// The observable contents of a log.
type LogContents = (
    Option<Vote>,
    Option<LogId>,
    (Option<LogId>, Option<LogId>),
    Vec<Entry>,
);

fn log_contents(wal: &Wal) -> LogContents {
    (wal.vote(), wal.committed(), wal.bounds(), all(wal))
}

/// Appends one log entry for each of `values`, without waiting for a sync.
fn add(wal: &Wal, values: &[Vec<u8>]) {
    let next = wal.bounds().1.map_or(0, |last| last.index + 1);
    let entries = (next..).zip(values).map(|(index, value)| Entry {
        log_id: id(1, index),
        payload: EntryPayload::Normal(Command(Bytes::copy_from_slice(value))),
    });
    wal.append(entries, Box::new(|_| {})).expect("accepted");
}

/// How reopening the log treated a flipped bit: reported as damage, or ignored as harmless.
#[derive(Debug, PartialEq, Eq)]
enum Taken {
    ForDamage,
    ForNothing,
}

/// A test fixture that flips bits in the last segment of a write-ahead log, and compares the reopened log with the
/// original.
struct Flips {
    disk: SimDisk,
    before: LogContents,
    /// The length of the last segment up to its last nonzero byte.
    written: usize,
}

impl Flips {
    /// Creates the fixture from a disk that holds a log whose writes are all synced.
    fn new(disk: SimDisk) -> Flips {
        let (wal, _) = prepare(&disk).expect("a good log");
        let before = log_contents(&wal);
        let mut written = 0;
        let _ = disk.changed(|data| written = super::damage::end_of_records(data));
        Flips {
            disk,
            before,
            written,
        }
    }

    fn flip(&self, byte: usize, bit: usize) -> Taken {
        let changed = self.disk.changed(|data| data[byte] ^= 1 << bit);
        match prepare(&changed) {
            Err(WalError::Corrupt { .. }) => Taken::ForDamage,
            Err(error) => panic!("bit {bit} of byte {byte}: {error}"),
            Ok((wal, _)) => {
                let end = self.written;
                assert_eq!(
                    log_contents(&wal),
                    self.before,
                    "bit {bit} of {byte}, end {end}"
                );
                Taken::ForNothing
            }
        }
    }
}

/// Writes `values` to a WAL, syncing each, then flips one bit of the last segment and reopens the log. If `number` is
/// even, the bit is near the end of the written data; otherwise it can be anywhere in that data.
pub(crate) fn write_and_flip(values: &[Vec<u8>], number: usize) {
    let disk = SimDisk::new(0);
    let (wal, mut flusher) = prepare(&disk).expect("an empty directory");
    for value in values {
        add(&wal, std::slice::from_ref(value));
        flusher.turn();
    }
    drop(wal);
    let flips = Flips::new(disk);
    let near = if number.is_multiple_of(2) {
        40
    } else {
        usize::MAX
    };
    let byte = number / 16;
    let bit = number / 2 % 8;
    flips.flip(flips.written - 1 - byte % flips.written.min(near), bit);
}

#[test]
fn a_flipped_bit_is_not_mistaken_for_a_torn_tail() {
    let zeros = [vec![0; 1100], vec![9; 30]].concat();
    // The payloads have endings that resemble a torn write after losing one bit, or contain whole sectors of zeros.
    let ends = [vec![0; 5], vec![1], vec![7, 128], vec![0; 700], zeros];
    let ends = ends.iter().map(|end| (end.clone(), None));
    let votes = [1, 256].map(|term| (vec![2], Some(term)));
    let both_formats = |case: (Vec<u8>, Option<u64>)| [(case.clone(), false), (case, true)];
    for ((end, vote), is_scrambled) in ends.chain(votes).flat_map(both_formats) {
        let disk = SimDisk::new(0);
        let (wal, mut flusher) = prepare(&disk).expect("an empty directory");
        if is_scrambled {
            wal.scramble_entries();
        }
        add(&wal, &[vec![3; 20], end]);
        flusher.turn();
        if let Some(term) = vote {
            let vote = Vote::new(term, MemberId(1));
            wal.save_vote(vote, Box::new(|_| {})).expect("accepted");
            flusher.turn();
        }
        drop(wal);
        let flips = Flips::new(disk);
        let bits = (0..flips.written).flat_map(|byte| (0..8).map(move |bit| (byte, bit)));
        let found = bits.filter(|(byte, bit)| flips.flip(*byte, *bit) == Taken::ForDamage);
        // Every flip must be reported as damage, except for flips in the padding between records.
        assert!(found.count() >= (flips.written - 3 * 7) * 8);
        for byte in flips.written..SEGMENT_BYTES as usize {
            flips.flip(byte, byte % 8);
        }
    }
}

#[test]
fn a_length_flipped_into_preallocated_space_is_damage() {
    let disk = SimDisk::new(0);
    let (wal, mut flusher) = prepare(&disk).expect("an empty directory");
    let mut starts = Vec::new();
    for number in 1..5 {
        let mut end = 0;
        let _ = disk.changed(|data| end = super::damage::end_of_records(data));
        starts.push(end.next_multiple_of(8));
        add(&wal, &[vec![number; 40]]);
        flusher.turn();
    }
    drop(wal);
    for start in [starts[1], starts[3]] {
        for len in (0..u16::MAX).step_by(37) {
            let changed = disk.changed(|data| {
                data[start..start + 2].copy_from_slice(&len.to_le_bytes());
            });
            let refused = prepare(&changed).map(drop);
            assert!(
                matches!(refused, Err(WalError::Corrupt { .. })),
                "{len} at {start}: {refused:?}"
            );
        }
    }
}

/// Generates a random payload that makes torn writes and damage hard to tell apart: it may have long runs of zeros, and
/// a last byte with few bits set.
fn value(rng: &mut StdRng) -> Vec<u8> {
    let mut value: Vec<u8> = (0..rng.random_range(0..60)).map(|_| rng.random()).collect();
    if rng.random_bool(0.3) {
        value.resize(rng.random_range(60..1500), 0);
        value.extend([0xff; 4]);
    }
    value.extend([0_u8, 1, 16, 128, 255].get(rng.random_range(0..8)));
    value
}

#[test]
fn a_torn_write_is_never_reported_as_damage() {
    let mut torn = 0;
    for seed in 0..4000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut values = |most| -> Vec<_> {
            let count = rng.random_range(1..=most);
            (0..count).map(|_| value(&mut rng)).collect()
        };
        let disk = SimDisk::new(seed);
        let (wal, mut flusher) = prepare(&disk).expect("an empty directory");
        // In a third of the runs each, scrambling begins before the torn write, with it, or not at all.
        if seed % 3 == 0 {
            wal.scramble_entries();
        }
        add(&wal, &values(3));
        flusher.turn();
        let synced = all(&wal);
        if seed % 3 == 1 {
            wal.scramble_entries();
        }
        add(&wal, &values(6));
        let whole = all(&wal);
        // Power is lost at any operation of this write, including a segment rotation.
        let steps = rng.random_range(0..12);
        disk.fault(|faults| faults.fuse = Some(steps));
        flusher.turn();
        drop((wal, flusher));
        disk.restart(false);
        let (wal, _) = prepare(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let found = all(&wal);
        assert!(found.starts_with(&synced), "seed {seed}");
        assert!(whole.starts_with(&found), "seed {seed}");
        torn += usize::from(found.len() < whole.len());
    }
    assert!(torn > 1000, "{torn} lost anything");
}
