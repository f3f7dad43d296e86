//! The encoding of a WAL record: `[len u32][crc u32][kind u8][payload]`, padded to eight bytes.
//!
//! Invariant: the checksum is chained from the previous record, so stale bytes in a file are never accepted. The last
//! byte of a record has at least two bits set, so a torn write cannot look like a single bit flip (see `torn_tail`).

use bytes::{BufMut, Bytes, BytesMut};

use super::scramble::{SALT_LEN, scramble, unscramble};

/// The size in bytes of a WAL record's header: the length (4), the checksum (4) and the kind (1).
pub(super) const HEADER_LEN: usize = 9;
/// WAL records start at multiples of this many bytes.
pub(super) const ALIGN: usize = 8;
/// The maximum payload of a WAL record in bytes, far more than any request that the client API admits. A header with a
/// larger length is garbage.
pub(super) const PAYLOAD_LEN_MAX: usize = 256 << 20;
/// Two bytes that are appended to a WAL payload whose last byte has fewer than two bits set. Recovery takes a record
/// that ends in a zero byte for a torn write, and with these bytes no single bit flip can produce such an ending. They
/// encode protobuf field 15 with the value 127, which all versions skip when decoding.
const CLOSING: [u8; 2] = [15 << 3, 127];

/// The type of a WAL record, which determines what its payload is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// First record of a segment: the state carried over from earlier segments.
    Head = 1,
    /// One log entry (`LogEntry`).
    Entry = 2,
    /// The member's vote (`Vote`).
    Vote = 3,
    /// The commit position known to this member (`LogId`).
    Committed = 4,
    /// A truncation: the entries after the log id in the payload (`Matched`) were removed.
    Truncate = 5,
    /// A purge: the entries up to and including the log id in the payload (`LogId`) were removed.
    Purge = 6,
    /// Last record of a segment that has a successor.
    End = 7,
    /// One log entry (`LogEntry`) as `scramble` writes it. Only segments of the format `FORMAT_SCRAMBLED` have these.
    ScrambledEntry = 8,
}

impl Kind {
    pub(super) fn is_entry(self) -> bool {
        matches!(self, Kind::Entry | Kind::ScrambledEntry)
    }

    pub(super) fn from_byte(byte: u8) -> Option<Kind> {
        Some(match byte {
            1 => Kind::Head,
            2 => Kind::Entry,
            3 => Kind::Vote,
            4 => Kind::Committed,
            5 => Kind::Truncate,
            6 => Kind::Purge,
            7 => Kind::End,
            8 => Kind::ScrambledEntry,
            _ => return None,
        })
    }
}

/// Bytes that a record with this payload length takes in the file.
pub(super) fn padded_len(payload_len: usize) -> usize {
    (HEADER_LEN + payload_len).next_multiple_of(ALIGN)
}

/// The most bytes that a record takes in the file for a protobuf message of `message_len` bytes, including the optional
/// salt or `CLOSING` bytes.
pub(super) fn padded_len_max(message_len: usize) -> usize {
    padded_len(message_len + SALT_LEN.max(CLOSING.len()))
}

/// Appends one WAL record to `out`, and updates the chained checksum `chain`. Returns the record's padded size in
/// bytes.
///
/// `fill` must write a protobuf message of exactly `message_len` bytes.
pub(super) fn put(
    out: &mut BytesMut,
    chain: &mut u32,
    kind: Kind,
    message_len: usize,
    fill: impl FnOnce(&mut BytesMut),
) -> usize {
    let start = out.len();
    let body = start + HEADER_LEN - 1;
    out.reserve(padded_len_max(message_len));
    out.put_bytes(0, HEADER_LEN - 1);
    out.put_u8(kind as u8);
    fill(out);
    assert_eq!(
        out.len() - body,
        1 + message_len,
        "record payload of announced length"
    );
    if kind == Kind::ScrambledEntry {
        scramble(out, body + 1);
    } else if out[out.len() - 1].count_ones() < 2 {
        out.extend_from_slice(&CLOSING);
    }
    let payload_len = out.len() - body - 1;
    let crc = checksum(*chain, &out[body..]);
    out[start..start + 4].copy_from_slice(&u32_of(payload_len).to_le_bytes());
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    let padded = padded_len(payload_len);
    out.resize(start + padded, 0);
    *chain = crc;
    padded
}

/// A record header, not yet validated.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) len: usize,
    pub(super) crc: u32,
    pub(super) kind: u8,
}

/// Reads the header at `at` without validating it.
pub(super) fn header(data: &Bytes, at: usize) -> Option<Header> {
    let header = data.get(at..at + HEADER_LEN)?;
    let word = |from| u32::from_le_bytes(header[from..from + 4].try_into().expect("four bytes"));
    Some(Header {
        len: word(0) as usize,
        crc: word(4),
        kind: header[8],
    })
}

/// Returns the bytes that the checksum covers (the kind and the payload) of the record at `at`, assuming a payload of
/// `payload_len` bytes. `None` if that length is impossible or reaches beyond `data`.
pub(super) fn body(data: &Bytes, at: usize, payload_len: usize) -> Option<&[u8]> {
    if payload_len > PAYLOAD_LEN_MAX {
        return None;
    }
    data.get(at + HEADER_LEN - 1..at + HEADER_LEN + payload_len)
}

/// A WAL record that matched its checksum, and the offset at which it ends.
#[derive(Debug)]
pub(super) struct Parsed {
    pub(super) kind: Kind,
    /// The protobuf message, which is no longer scrambled.
    pub(super) payload: Bytes,
    pub(super) crc: u32,
    /// Offset of the byte after the padding.
    pub(super) end: usize,
}

/// Reads the record at `at`, or `None` when there is no whole, matching record.
pub(super) fn parse(data: &Bytes, at: usize, chain: u32) -> Option<Parsed> {
    let Header { len, crc, kind } = header(data, at)?;
    let kind = Kind::from_byte(kind)?;
    if checksum(chain, body(data, at, len)?) != crc {
        return None;
    }
    let payload = data.slice(at + HEADER_LEN..at + HEADER_LEN + len);
    let payload = match kind {
        Kind::ScrambledEntry => unscramble(&payload)?,
        _ => payload,
    };
    Some(Parsed {
        kind,
        payload,
        crc,
        end: at + padded_len(len),
    })
}

/// Validates the single record in `data` and returns its payload, or `None` if it is invalid. `chain` is the previous
/// record's checksum, taken from the in-memory index.
pub(super) fn parse_lone(data: &Bytes, chain: u32) -> Option<Bytes> {
    parse(data, 0, chain).map(|parsed| parsed.payload)
}

/// Computes the CRC32C of a record's kind byte and payload, chained from the previous record's checksum. The length is
/// mixed in so that a zeroed header never matches.
pub(super) fn checksum(chain: u32, body: &[u8]) -> u32 {
    let seed = crc32c::crc32c_append(chain, &u32_of(body.len() - 1).to_le_bytes());
    crc32c::crc32c_append(seed, body)
}

fn u32_of(payload_len: usize) -> u32 {
    u32::try_from(payload_len).expect("payloads are bounded far below 4 GiB")
}
