//! Generates seekable pseudo-random bytes. This crate is optimized even in debug builds, because
//! the end-to-end tests generate gigabytes.

use crate::mutate::Random;

/// Fills `into` with the bytes of stream `seed` from `offset` on, a multiple of 8.
#[inline(never)]
pub fn fill(seed: u64, offset: u64, into: &mut [u8]) {
    for (at, word) in (offset / 8..).zip(into.chunks_mut(8)) {
        let mixed = mix(seed ^ mix(at));
        word.copy_from_slice(&mixed.to_le_bytes()[..word.len()]);
    }
}

/// Hashes a number with the finaliser of SplitMix64.
pub fn mix(number: u64) -> u64 {
    Random(number).number()
}
