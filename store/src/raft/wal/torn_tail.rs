//! Tells damage to the log from the end that an unfinished write leaves.
//!
//! Not what a good record is (`record`). Space is reserved as zeros and disks write whole sectors, so what an unfinished
//! write lacks is zero: in whole sectors, or from some byte on.
//!
//! The length of a record has no checksum of its own: that would take a new format of the files, which the version before could
//! not read when it is gone back to. The record's checksum covers it, and that suffices: a record that is whole once another
//! length is taken was written whole, and its length is wrong. The same goes for one wrong bit anywhere else. All that it costs
//! is two more bytes where a record would end in a zero or a single bit, since then a write that lacked its last byte alone
//! would look the same (`record::put`).
//!
//! Invariant: a record that one flipped bit made unreadable is damaged. One that an unfinished write left is not, but by a chance
//! of one in 2³² for each of its bits. (Where a sector had one bit set and now has none, it may have been either: that counts as
//! damage, which loses nothing.)

use bytes::Bytes;

use super::record::{
    self, ALIGN, HEADER_LEN, Header, Kind, PAYLOAD_LEN_MAX, checksum, padded_len, parse,
};

/// What a disk writes whole or not at all.
const SECTOR: usize = 512;
/// No record but an entry is larger, by far.
const SMALL_LEN_MAX: usize = 512;

/// Whether the unreadable record at `at`, which follows one with the checksum `chain`, was damaged after it was written, and
/// is not the torn end of the log.
pub(super) fn is_damaged(data: &Bytes, at: usize, chain: u32) -> bool {
    let Some(header) = record::header(data, at) else {
        return false;
    };
    if header == Header::default() {
        return false;
    }
    // A length lies within one sector: an unfinished write leaves none that the record cannot have.
    let is_small = Kind::from_byte(header.kind).is_some_and(|kind| kind != Kind::Entry);
    if header.len > PAYLOAD_LEN_MAX || is_small && header.len > SMALL_LEN_MAX {
        return true;
    }
    if has_wrong_length(data, at, chain, &header) {
        return true;
    }
    let end = at + HEADER_LEN + header.len;
    let rest = data.get(end - 1..).unwrap_or_default();
    if is_zero(rest) {
        // No record ends in a zero: the write ended within it. Or its length is wrong in a way that cannot be guessed.
        return has_later_records(data, at);
    }
    let first = (at / SECTOR + 1) * SECTOR;
    let mut parts = std::iter::once(at).chain((first..end).step_by(SECTOR));
    let is_missing = |from: usize| {
        let to = ((from / SECTOR + 1) * SECTOR).min(end);
        is_zero(&data[from..to])
    };
    // Zeros may be what was written there.
    !parts.any(is_missing) || has_wrong_bit(data, at, chain, &header)
}

fn is_zero(data: &[u8]) -> bool {
    data.iter().all(|byte| *byte == 0)
}

/// Whether the record is whole with another length: one that differs in a bit, or the one with which it ends the log, whatever
/// became of the length.
fn has_wrong_length(data: &Bytes, at: usize, chain: u32, header: &Header) -> bool {
    let written = data.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
    let to_the_end = written.saturating_sub(at + HEADER_LEN);
    let flipped = (0..u32::BITS).map(|bit| header.len ^ (1 << bit));
    flipped
        .chain([to_the_end])
        .filter(|len| *len != header.len)
        .any(|len| {
            record::body(data, at, len).is_some_and(|body| checksum(chain, body) == header.crc)
        })
}

/// The polynomial of the checksum, its lowest bit first.
const CRC32C: u32 = 0x82f6_3b78;

/// Whether the record is whole but for one bit of its checksum, its kind or its payload. What a bit does to a checksum depends on
/// its distance from the end alone, and no two of a record do the same.
fn has_wrong_bit(data: &Bytes, at: usize, chain: u32, header: &Header) -> bool {
    let Some(body) = record::body(data, at, header.len) else {
        return false;
    };
    let difference = checksum(chain, body) ^ header.crc;
    let before = |bit: &u32| Some((bit >> 1) ^ (CRC32C & (bit & 1).wrapping_neg()));
    let mut of_bits = std::iter::successors(Some(CRC32C), before).take(body.len() * 8);
    difference.is_power_of_two() || of_bits.any(|bit| bit == difference)
}

/// Bytes that the search below may hash. Content that looks like headers everywhere would make it take hours; by then it has
/// been shown that much was written, and a member that refuses to start is the safe answer.
const SEARCH_BYTES_MAX: usize = 256 << 20;

/// Whether somewhere behind `at` a record follows another by its chained checksum.
fn has_later_records(data: &Bytes, at: usize) -> bool {
    let mut budget = SEARCH_BYTES_MAX;
    for start in (at + ALIGN..data.len().saturating_sub(HEADER_LEN)).step_by(ALIGN) {
        let Some((len, crc)) = plausible(data, start) else {
            continue;
        };
        let next = start + padded_len(len);
        let Some((next_len, _)) = plausible(data, next) else {
            continue;
        };
        if next_len > budget || parse(data, next, crc).is_some() {
            return true;
        }
        budget -= next_len;
    }
    false
}

/// Length and checksum of what may be a record: a known kind, a payload within the data, and zeros up to the next.
fn plausible(data: &Bytes, at: usize) -> Option<(usize, u32)> {
    let Header { len, crc, kind } = record::header(data, at)?;
    Kind::from_byte(kind)?;
    if len > PAYLOAD_LEN_MAX {
        return None;
    }
    let padding = data.get(at + HEADER_LEN + len..at + padded_len(len))?;
    padding.iter().all(|byte| *byte == 0).then_some((len, crc))
}
