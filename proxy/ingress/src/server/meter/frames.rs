//! Counts the HTTP/2 frames in the bytes that a connection receives (RFC 9113, section 4.1). Does no I/O.
//!
//! Invariant: only frame headers are read, and the count does not depend on how the bytes are split.

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADER_BYTES: usize = 9;
/// The frame types that carry a part of a request or response: DATA and HEADERS.
const MESSAGE_TYPES: [u8; 2] = [0x0, 0x1];

/// Where in a connection's bytes the count stands.
pub(in crate::server) enum Frames {
    /// This many bytes of a client have equalled the HTTP/2 preface.
    Preface(usize),
    /// The bytes of a frame header, of which this many have been read.
    Header([u8; HEADER_BYTES], usize),
    /// This many bytes of a frame's payload are still to come.
    Payload(usize),
    NotHttp2,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Count {
    pub(super) all: u64,
    pub(super) of_messages: u64,
}

impl Frames {
    /// The start of a client's connection, which may be HTTP/2 or not.
    pub(in crate::server) const OF_CLIENT: Self = Self::Preface(0);
    /// The start of a frame, with which an HTTP/2 backend's connection begins.
    pub(in crate::server) const AT_FRAME: Self = Self::Header([0; HEADER_BYTES], 0);

    /// Counts the frames whose headers end in the connection's next `bytes`.
    pub(super) fn count(&mut self, mut bytes: &[u8]) -> Count {
        let mut count = Count::default();
        while let Some(&byte) = bytes.first() {
            let mut read = 1;
            match self {
                Self::NotHttp2 => break,
                Self::Preface(at) if PREFACE[*at] != byte => *self = Self::NotHttp2,
                Self::Preface(at) if *at + 1 == PREFACE.len() => *self = Self::AT_FRAME,
                Self::Preface(at) => *at += 1,
                Self::Header(header, at) if *at + 1 < HEADER_BYTES => {
                    header[*at] = byte;
                    *at += 1;
                }
                Self::Header([high, middle, low, kind, ..], _) => {
                    count.all += 1;
                    count.of_messages += u64::from(MESSAGE_TYPES.contains(kind));
                    *self = Self::Payload(u32::from_be_bytes([0, *high, *middle, *low]) as usize);
                }
                Self::Payload(left) => {
                    read = bytes.len().min(*left);
                    *left -= read;
                    if *left == 0 {
                        *self = Self::AT_FRAME;
                    }
                }
            }
            bytes = &bytes[read..];
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_counted_however_the_bytes_are_split() {
        let frame = |kind: u8, length: u8| {
            [
                vec![0, 0, length, kind, 0, 0, 0, 0, 1],
                vec![0; length.into()],
            ]
            .concat()
        };
        let frames = [
            frame(4, 0),
            frame(1, 5),
            frame(0, 200),
            frame(0, 0),
            frame(6, 8),
        ]
        .concat();
        for (start, expected) in [
            (PREFACE, (5, 3)),
            (b"POST / HTTP/1.1\r\n".as_slice(), (0, 0)),
        ] {
            let bytes = [start, frames.as_slice()].concat();
            for size in 1..=bytes.len() {
                let mut position = Frames::OF_CLIENT;
                let counts = bytes.chunks(size).map(|chunk| position.count(chunk));
                let sums = counts.fold((0, 0), |(all, of_messages), count| {
                    (all + count.all, of_messages + count.of_messages)
                });
                assert_eq!(sums, expected, "{size}");
            }
        }
    }
}
