//! gzip (RFC 1952) as a stream of parts, of which some were compressed before, apart from the others.
//!
//! A part stands on its own when it was compressed with an empty window and ends with a whole byte; the checksum of the whole follows
//! from those of the parts. Invariant: nothing refers back across the border of a part that was inserted.

use flate2::{Compress, Compression, Crc, FlushCompress};

/// Magic, method deflate, no flags, no time, fastest, unknown system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 4, 255];
/// For parts that are sent many times. Higher ones take longer and save little of what is large.
const PRECOMPRESSION_LEVEL: u32 = 2;

/// Bytes that were compressed to be inserted into any stream.
#[derive(Debug)]
pub struct Deflated {
    bytes: Box<[u8]>,
    sum: Crc,
}

impl Deflated {
    /// As they are inserted.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Compresses bytes apart from others. Worth keeping: it takes a quarter of a MiB.
#[derive(Debug)]
pub struct Deflater(Compress);

impl Default for Deflater {
    fn default() -> Self {
        Self(Compress::new(Compression::new(PRECOMPRESSION_LEVEL), false))
    }
}

impl Deflater {
    /// These bytes, one after the other.
    pub fn deflate(&mut self, parts: &[&[u8]]) -> Deflated {
        let (mut sum, mut bytes) = (Crc::new(), Vec::new());
        self.0.reset();
        for part in parts {
            sum.update(part);
            run(&mut self.0, part, &mut bytes, FlushCompress::None);
        }
        run(&mut self.0, &[], &mut bytes, FlushCompress::Sync);
        Deflated {
            // In a place of its own size: what a grown vector gives back leaves gaps in the heap.
            bytes: bytes.as_slice().into(),
            sum,
        }
    }
}

/// One gzip stream under way.
#[derive(Debug)]
pub struct Stream {
    deflate: Compress,
    /// Whether something was compressed since the last border.
    used: bool,
    sum: Crc,
    out: Vec<u8>,
}

impl Stream {
    /// An empty one.
    pub fn start() -> Self {
        Self {
            deflate: Compress::new(Compression::fast(), false),
            used: false,
            sum: Crc::new(),
            out: HEADER.into(),
        }
    }

    /// Compresses bytes together with those before them.
    pub fn write(&mut self, plain: &[u8]) {
        self.used = true;
        self.sum.update(plain);
        run(&mut self.deflate, plain, &mut self.out, FlushCompress::None);
    }

    /// Adds what was compressed before.
    pub fn insert(&mut self, part: &Deflated) {
        if std::mem::take(&mut self.used) {
            run(&mut self.deflate, &[], &mut self.out, FlushCompress::Sync);
            self.deflate.reset();
        }
        self.sum.combine(&part.sum);
        self.out.extend_from_slice(&part.bytes);
    }

    /// Bytes that are ready.
    pub fn ready(&self) -> usize {
        self.out.len()
    }

    /// Takes the bytes that are ready.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// The rest of the stream.
    pub fn finish(mut self) -> Vec<u8> {
        run(&mut self.deflate, &[], &mut self.out, FlushCompress::Finish);
        self.out.extend_from_slice(&self.sum.sum().to_le_bytes());
        self.out.extend_from_slice(&self.sum.amount().to_le_bytes());
        self.out
    }
}

/// Compresses all of `plain`. With a flush, everything before it is in `out` afterwards.
fn run(deflate: &mut Compress, mut plain: &[u8], out: &mut Vec<u8>, flush: FlushCompress) {
    /// A flush writes some bytes more than once if it finds less room than for its mark.
    const ROOM: usize = 64;
    loop {
        out.reserve(plain.len() / 4 + ROOM);
        let before = deflate.total_in();
        let done = deflate.compress_vec(plain, out, flush);
        done.expect("only a stream that has ended refuses more");
        let taken = usize::try_from(deflate.total_in() - before).unwrap_or(plain.len());
        plain = &plain[taken..];
        // Room that is left means that nothing waits for it.
        if plain.is_empty() && out.len() < out.capacity() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use proptest::prelude::*;

    use super::*;

    fn unpacked(bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut decoder = flate2::read::GzDecoder::new(bytes);
        decoder.read_to_end(&mut out).expect("gzip");
        assert!(
            decoder.into_inner().is_empty(),
            "one member and nothing behind it"
        );
        out
    }

    #[test]
    fn nothing_is_a_stream_too() {
        assert_eq!(unpacked(&Stream::start().finish()), b"");
    }

    proptest! {
        /// Whatever is compressed together, apart, or taken in between: the whole comes out, with the right checksum.
        #[test]
        fn parts_make_the_whole(
            parts in prop::collection::vec((any::<bool>(), any::<bool>(), prop::collection::vec(0_u8..6, 0..2000), 1_usize..60), 0..12),
        ) {
            let (mut stream, mut sent, mut whole) = (Stream::start(), Vec::new(), Vec::new());
            let mut packer = Deflater::default();
            for (apart, taken, bytes, times) in parts {
                let bytes = bytes.repeat(times);
                if apart {
                    let (start, end) = bytes.split_at(bytes.len() / 3);
                    stream.insert(&packer.deflate(&[start, end]));
                } else {
                    stream.write(&bytes);
                }
                whole.extend_from_slice(&bytes);
                if taken {
                    sent.extend(stream.take());
                }
            }
            sent.extend(stream.finish());
            prop_assert_eq!(unpacked(&sent), whole);
        }
    }
}
