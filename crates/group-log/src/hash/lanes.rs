//! SHA-256 (FIPS 180-4) of many messages at a time, one in each lane of a vector register.
//!
//! [`pulp`] compiles this once for each kind of register. That holds only for what is inlined: hence the attributes, and no closures.

use pulp::{Arch, Simd, WithSimd};

const START: [u32; 8] =
    [0x6a09_e667, 0xbb67_ae85, 0x3c6e_f372, 0xa54f_f53a, 0x510e_527f, 0x9b05_688c, 0x1f83_d9ab, 0x5be0_cd19];

#[rustfmt::skip]
const ROUNDS: [u32; 64] = [
    0x428a_2f98, 0x7137_4491, 0xb5c0_fbcf, 0xe9b5_dba5, 0x3956_c25b, 0x59f1_11f1, 0x923f_82a4, 0xab1c_5ed5,
    0xd807_aa98, 0x1283_5b01, 0x2431_85be, 0x550c_7dc3, 0x72be_5d74, 0x80de_b1fe, 0x9bdc_06a7, 0xc19b_f174,
    0xe49b_69c1, 0xefbe_4786, 0x0fc1_9dc6, 0x240c_a1cc, 0x2de9_2c6f, 0x4a74_84aa, 0x5cb0_a9dc, 0x76f9_88da,
    0x983e_5152, 0xa831_c66d, 0xb003_27c8, 0xbf59_7fc7, 0xc6e0_0bf3, 0xd5a7_9147, 0x06ca_6351, 0x1429_2967,
    0x27b7_0a85, 0x2e1b_2138, 0x4d2c_6dfc, 0x5338_0d13, 0x650a_7354, 0x766a_0abb, 0x81c2_c92e, 0x9272_2c85,
    0xa2bf_e8a1, 0xa81a_664b, 0xc24b_8b70, 0xc76c_51a3, 0xd192_e819, 0xd699_0624, 0xf40e_3585, 0x106a_a070,
    0x19a4_c116, 0x1e37_6c08, 0x2748_774c, 0x34b0_bcb5, 0x391c_0cb3, 0x4ed8_aa4a, 0x5b9c_ca4f, 0x682e_6ff3,
    0x748f_82ee, 0x78a5_636f, 0x84c8_7814, 0x8cc7_0208, 0x90be_fffa, 0xa450_6ceb, 0xbef9_a3f7, 0xc671_78f2,
];

const BLOCK: usize = 64;

/// As many words as the widest registers hold.
const LANES_MAX: usize = 16;

/// One word of each message.
#[derive(Clone, Copy)]
struct Word<S: Simd>(S, S::u32s);

impl<S: Simd> Word<S> {
    #[inline(always)]
    fn splat(simd: S, word: u32) -> Self {
        Word(simd, simd.splat_u32s(word))
    }

    #[inline(always)]
    fn plus(self, other: Self) -> Self {
        Word(self.0, self.0.add_u32s(self.1, other.1))
    }

    #[inline(always)]
    fn xor(self, other: Self) -> Self {
        Word(self.0, self.0.xor_u32s(self.1, other.1))
    }

    #[inline(always)]
    fn and(self, other: Self) -> Self {
        Word(self.0, self.0.and_u32s(self.1, other.1))
    }

    #[inline(always)]
    fn right(self, by: u32) -> Self {
        Word(self.0, self.0.wrapping_dyn_shr_u32s(self.1, self.0.splat_u32s(by)))
    }

    #[inline(always)]
    fn rotated(self, by: u32) -> Self {
        let left = self.0.wrapping_dyn_shl_u32s(self.1, self.0.splat_u32s(32 - by));
        Word(self.0, self.0.or_u32s(self.right(by).1, left))
    }

    #[inline(always)]
    fn bytes_swapped(self) -> Self {
        let even = Word::splat(self.0, 0x00ff_00ff);
        self.and(even).rotated(8).xor(self.rotated(24).and(even))
    }
}

/// Takes in the block that is in the first 16 `words`.
#[inline(always)]
fn compress<S: Simd>(simd: S, state: &mut [Word<S>; 8], words: &mut [Word<S>; 64]) {
    for at in 16..64 {
        let (early, late) = (words[at - 15], words[at - 2]);
        let early = early.rotated(7).xor(early.rotated(18)).xor(early.right(3));
        let late = late.rotated(17).xor(late.rotated(19)).xor(late.right(10));
        words[at] = words[at - 16].plus(early).plus(words[at - 7]).plus(late);
    }
    let [mut a, mut b, mut c, mut d, mut e, mut f, mut g, mut h] = *state;
    // Four at a time are unrolled, which saves moving the words from register to register.
    for (words, constants) in words.as_chunks::<4>().0.iter().zip(ROUNDS.as_chunks::<4>().0) {
        for at in 0..4 {
            let mixed = e.rotated(6).xor(e.rotated(11)).xor(e.rotated(25));
            let chosen = e.and(f.xor(g)).xor(g);
            let first = h.plus(words[at]).plus(Word::splat(simd, constants[at])).plus(chosen).plus(mixed);
            let mixed = a.rotated(2).xor(a.rotated(13)).xor(a.rotated(22));
            let majority = a.xor(b).and(b.xor(c)).xor(b);
            (h, g, f, e) = (g, f, e, d.plus(first));
            (d, c, b, a) = (c, b, a, first.plus(mixed).plus(majority));
        }
    }
    for (word, new) in state.iter_mut().zip([a, b, c, d, e, f, g, h]) {
        *word = word.plus(new);
    }
}

/// A padded message, and where its hash belongs.
type Lane<'a> = (&'a [[u8; BLOCK]], &'a mut [u8; 32]);

/// Hashes as many messages as a register has lanes, or fewer. The last is the longest.
#[inline(always)]
fn hash<S: Simd>(simd: S, lanes: &mut [Lane<'_>]) {
    let (mut state, mut words) = ([Word::splat(simd, 0); 8], [Word::splat(simd, 0); 64]);
    for (word, start) in state.iter_mut().zip(START) {
        *word = Word::splat(simd, start);
    }
    let mut by_word = [[0; LANES_MAX]; 16];
    for at in 0..lanes.last().map_or(0, |(blocks, _)| blocks.len()) {
        for (lane, (blocks, _)) in (0..LANES_MAX).zip(&*lanes) {
            let Some(block) = blocks.get(at) else { continue };
            for (word, bytes) in by_word.iter_mut().zip(block.as_chunks().0) {
                word[lane] = u32::from_le_bytes(*bytes);
            }
        }
        for (word, each) in words.iter_mut().zip(by_word) {
            *word = Word(simd, pulp::cast_lossy(each)).bytes_swapped();
        }
        compress(simd, &mut state, &mut words);
        for (lane, (blocks, hash)) in lanes.iter_mut().enumerate() {
            if blocks.len() == at + 1 {
                for (bytes, word) in hash.as_chunks_mut().0.iter_mut().zip(&state) {
                    *bytes = pulp::bytemuck::cast_slice::<_, u32>(&[word.1])[lane].to_be_bytes();
                }
            }
        }
    }
}

struct ByLength<'a>(Vec<Lane<'a>>);

impl WithSimd for ByLength<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(mut self, simd: S) {
        for lanes in self.0.rchunks_mut(S::U32_LANES) {
            hash(simd, lanes);
        }
    }
}

/// Fills the last block, as the standard says.
fn pad(message: &mut Vec<u8>) {
    let bits = message.len() as u64 * 8;
    message.push(0x80);
    message.resize((message.len() + 8).next_multiple_of(BLOCK) - 8, 0);
    message.extend_from_slice(&bits.to_be_bytes());
}

/// The hash of each message, computed in these registers.
pub(super) fn each(registers: Arch, mut messages: Vec<Vec<u8>>) -> Vec<[u8; 32]> {
    messages.iter_mut().for_each(pad);
    let mut hashes = vec![[0; 32]; messages.len()];
    let mut lanes: Vec<_> = messages.iter().map(|message| message.as_chunks().0).zip(&mut hashes).collect();
    // Those of one length end together.
    lanes.sort_unstable_by_key(|(blocks, _)| blocks.len());
    registers.dispatch(ByLength(lanes));
    hashes
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    #[test]
    fn registers_of_every_width_give_the_hash_of_the_standard() {
        // Lengths around the ends of blocks, and messages that end before and after others in the same registers.
        let messages: Vec<Vec<u8>> =
            (0..300_usize).map(|n| (0..n * 7 % 290).map(|at| (at * n) as u8).collect()).collect();
        let expected: Vec<[u8; 32]> = messages.iter().map(|message| Sha256::digest(message).into()).collect();
        let all = [
            Some(Arch::Scalar),
            #[cfg(target_arch = "x86_64")]
            pulp::x86::V3::try_new().map(Arch::V3),
            Some(Arch::new()),
        ];
        for registers in all.into_iter().flatten() {
            for count in [0, 1, 7, 8, 9, 15, 16, 17, messages.len()] {
                assert_eq!(each(registers, messages[..count].to_vec()), expected[..count], "{registers:?}");
            }
        }
    }
}
