//! Decides whether an unreadable record in the store's write-ahead log is damage, or the torn tail of an unfinished
//! write.
//!
//! Space is preallocated as zeros and disks write whole sectors, so a torn write leaves zeros: in whole sectors, or
//! from some byte on.
//!
//! The record length has no checksum of its own, because a new format would prevent a rollback to the previous version.
//! The record's checksum suffices: if it matches with another length, the record was written completely and its length
//! is damaged. The same holds for one flipped bit elsewhere. The cost is two extra bytes where a record would end in a
//! byte with fewer than two bits set (`record::put`).
//!
//! Invariant: a record made unreadable by one flipped bit is classified as damaged. A torn record is not, except with a
//! probability of one in 2³² per bit. A sector that lost its only set bit is ambiguous and counts as damage, which
//! loses nothing. These odds hold for every value only if entries are scrambled (see `scramble`).

use bytes::Bytes;

use super::record::{
    self, ALIGN, HEADER_LEN, Header, Kind, PAYLOAD_LEN_MAX, checksum, padded_len, parse,
};

/// The unit of atomic disk writes, in bytes.
const SECTOR: usize = 512;
/// A generous limit on the payload size in bytes of WAL records other than log entries. A larger length means damage.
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
    // The length field lies within one sector, so a torn write cannot leave an impossible length.
    let is_small = Kind::from_byte(header.kind).is_some_and(|kind| !kind.is_entry());
    if header.len > PAYLOAD_LEN_MAX || is_small && header.len > SMALL_LEN_MAX {
        return true;
    }
    if has_wrong_length(data, at, chain, &header) {
        return true;
    }
    let end = at + HEADER_LEN + header.len;
    let rest = data.get(end - 1..).unwrap_or_default();
    if is_zero(rest) {
        // The data is all zeros from the record's last byte on, and no complete record ends in a zero byte. So either
        // the write was torn within this record, or its length field is damaged in a way that cannot be guessed. It
        // counts as damage if valid records follow its start.
        return has_later_records(data, at);
    }
    let first = (at / SECTOR + 1) * SECTOR;
    let mut parts = std::iter::once(at).chain((first..end).step_by(SECTOR));
    let is_missing = |from: usize| {
        let to = ((from / SECTOR + 1) * SECTOR).min(end);
        is_zero(&data[from..to])
    };
    // A record without a sector of zeros was written completely, so it is damaged. A sector of zeros suggests a torn
    // write. Unless the record is scrambled, it may also be real content, so the record still counts as damaged if a
    // single wrong bit explains its checksum.
    let may_hold_zeros = header.kind != Kind::ScrambledEntry as u8;
    !parts.any(is_missing) || may_hold_zeros && has_wrong_bit(data, at, chain, &header)
}

fn is_zero(data: &[u8]) -> bool {
    data.iter().all(|byte| *byte == 0)
}

/// Whether the record at `at` matches its checksum with another length than its header gives. The lengths tried are
/// those that differ in a single bit, and the length that reaches the end of the written data.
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

/// The CRC32C polynomial in reversed bit order (lowest bit first).
const CRC32C: u32 = 0x82f6_3b78;

/// Whether a single flipped bit in the checksum, kind or payload of the WAL record at `at` explains why its checksum
/// does not match. This can be computed, because a flipped bit changes the CRC by a value that depends only on the
/// bit's distance from the end, and that is unique within a record.
fn has_wrong_bit(data: &Bytes, at: usize, chain: u32, header: &Header) -> bool {
    let Some(body) = record::body(data, at, header.len) else {
        return false;
    };
    let difference = checksum(chain, body) ^ header.crc;
    let before = |bit: &u32| Some((bit >> 1) ^ (CRC32C & (bit & 1).wrapping_neg()));
    let mut of_bits = std::iter::successors(Some(CRC32C), before).take(body.len() * 8);
    difference.is_power_of_two() || of_bits.any(|bit| bit == difference)
}

/// The most bytes that are hashed while searching a WAL segment for valid records after an unreadable record. Without a
/// limit, content that looks like record headers could make the search take hours. Reaching the limit shows that much
/// data follows the unreadable record, so the segment is then reported as damaged.
const SEARCH_BYTES_MAX: usize = 256 << 20;

/// Whether the data after offset `at` contains two adjacent records whose checksums chain. Also true if the search
/// reaches `SEARCH_BYTES_MAX`.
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

/// Returns the length and checksum from the header at `at`, if the bytes there look like a record: a known kind, a
/// payload within `data`, and zero padding.
fn plausible(data: &Bytes, at: usize) -> Option<(usize, u32)> {
    let Header { len, crc, kind } = record::header(data, at)?;
    Kind::from_byte(kind)?;
    if len > PAYLOAD_LEN_MAX {
        return None;
    }
    let padding = data.get(at + HEADER_LEN + len..at + padded_len(len))?;
    padding.iter().all(|byte| *byte == 0).then_some((len, crc))
}
