//! Scrambles the log entries in the store's write-ahead log, so that no client can choose the bytes on the disk.
//!
//! `torn_tail` tells a torn write from damage by sectors of zeros and by checksums, and a value could imitate both. A
//! salted CRC would not prevent that, because the change that a lost sector makes to a CRC does not depend on the salt.
//!
//! A scrambled payload is the entry XOR a pseudorandom stream, followed by the stream's random salt. This is no
//! encryption, because whoever reads the file has the salt. Invariant: the last byte has at least two bits set.

use bytes::{BufMut as _, Bytes, BytesMut};

/// The size in bytes of the salt at the end of a scrambled payload.
pub(super) const SALT_LEN: usize = 8;
/// The bits that every salt has set. They lie in its last byte, which must not resemble a torn write.
const SALT_BITS: u64 = 0b11 << 62;

/// Scrambles the bytes of `out` from the offset `start` on, and appends their new salt.
pub(super) fn scramble(out: &mut BytesMut, start: usize) {
    let salt = rand::random::<u64>() | SALT_BITS;
    xor_stream(&mut out[start..], salt);
    out.put_u64_le(salt);
}

/// Restores the bytes that `scramble` has made `payload` from. `None` if the payload is too short to have a salt.
pub(super) fn unscramble(payload: &[u8]) -> Option<Bytes> {
    let (scrambled, salt) = payload.split_last_chunk::<SALT_LEN>()?;
    let mut plain = scrambled.to_vec();
    xor_stream(&mut plain, u64::from_le_bytes(*salt));
    Some(plain.into())
}

/// Combines `data` with the output of the generator SplitMix64, seeded with `salt`. It is part of the file format.
fn xor_stream(data: &mut [u8], salt: u64) {
    let mut state = salt;
    let mut next = || {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    };
    let (chunks, rest) = data.as_chunks_mut::<8>();
    for word in chunks {
        *word = (u64::from_le_bytes(*word) ^ next()).to_le_bytes();
    }
    for (byte, mask) in rest.iter_mut().zip(next().to_le_bytes()) {
        *byte ^= mask;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stream_is_that_of_splitmix64() {
        let mut data = [0; 9];
        xor_stream(&mut data, 0);
        // The generator's first outputs for the seed 0 are 0xe220a8397b1dcdaf and 0x6e789e6aa1b965f4.
        assert_eq!(data, [0xaf, 0xcd, 0x1d, 0x7b, 0x39, 0xa8, 0x20, 0xe2, 0xf4]);
    }
}
