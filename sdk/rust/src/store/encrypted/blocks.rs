//! The stored format: a file as a row of sealed blocks.
//!
//! Each write of a block draws a seed, and seals with ChaCha20-Poly1305 under a key of its own: HKDF-SHA-256 of the app's key, the file's
//! salt, the kind of file, the block's number and that seed. So no nonce can repeat, however often a file is written or restored.
//!
//! A power loss can take the whole sector that is being written, so no two blocks share a sector, and the header has one of its own. A page
//! fits into one because SQLite keeps its last bytes free. A frame of the write-ahead log is larger than a sector, and takes two.
//!
//! Formats 1 and 2 have a rollback journal in place of the log. In format 1 blocks follow one another without regard to sectors.

use std::{fs::File, io, os::unix::fs::FileExt};

use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce},
    hkdf::{HKDF_SHA256, Prk, Salt},
    rand::{SecureRandom, SystemRandom},
};
use zeroize::Zeroizing;

/// Begins an encrypted state. One byte with the version of the format follows.
pub(super) const MAGIC: &[u8; 15] = b"Concordat state";
pub(super) const FORMAT: u8 = 3;
const SALT_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
/// The magic, the version, the salt, and a tag over them that only the right key makes.
pub(super) const HEADER_BYTES: usize = MAGIC.len() + 1 + SALT_BYTES + TAG_BYTES;
/// One page of SQLite, and the largest sector that is expected of a disk.
pub(super) const BLOCK_BYTES: usize = 4096;
const SEED_BYTES: usize = 24;
/// A block on disk is its seed, the ciphertext and the tag.
pub(super) const OVERHEAD_BYTES: usize = SEED_BYTES + TAG_BYTES;
const SEALED_BYTES: usize = BLOCK_BYTES + OVERHEAD_BYTES;
/// A frame of SQLite's write-ahead log: a header and a page.
pub(super) const FRAME_BYTES: usize = 24 + BLOCK_BYTES;
/// Where SQLite's first page selects the journal, in two bytes: 1 for a rollback journal, 2 for a write-ahead log.
const JOURNAL_KIND_AT: usize = 18;
/// Where SQLite's first page says how many bytes it keeps free in each.
const RESERVED_AT: usize = 20;

/// A block in plain form.
pub(super) type Block = Zeroizing<Vec<u8>>;

/// What all keys of one state are derived from.
#[derive(Clone)]
pub(super) struct Keys(Prk);

impl Keys {
    /// For a new file, with its header.
    pub(super) fn new(key: &[u8; 32]) -> io::Result<(Vec<u8>, Keys)> {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).map_err(failed)?;
        let keys = Keys(Salt::new(HKDF_SHA256, &salt).extract(key));
        let mut header = [&MAGIC[..], &[FORMAT], &salt].concat();
        let check = keys.derive(&[b"header"])?;
        let tag = check.seal_in_place_separate_tag(only_nonce(), Aad::from(&header), &mut []);
        header.extend(tag.map_err(failed)?.as_ref());
        Ok((header, keys))
    }

    /// For the file with this header, if `key` is its key.
    pub(super) fn of(key: &[u8; 32], header: &[u8; HEADER_BYTES]) -> Option<Keys> {
        let (signed, tag) = header.split_at(HEADER_BYTES - TAG_BYTES);
        let keys = Keys(Salt::new(HKDF_SHA256, &signed[MAGIC.len() + 1..]).extract(key));
        let check = keys.derive(&[b"header"]).ok()?;
        check.open_in_place(only_nonce(), Aad::from(signed), &mut tag.to_vec()).ok()?;
        Some(keys)
    }

    fn derive(&self, purpose: &[&[u8]]) -> io::Result<LessSafeKey> {
        Ok(LessSafeKey::new(self.0.expand(purpose, &CHACHA20_POLY1305).map_err(failed)?.into()))
    }
}

/// Every derived key seals once.
fn only_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn failed(_: ring::error::Unspecified) -> io::Error {
    io::Error::other("encryption failed, or the system's random number generator is unavailable")
}

/// A file of sealed blocks.
pub(super) struct Blocks {
    file: File,
    keys: Keys,
    kind: &'static [u8; 4],
    /// Where the first block is.
    start: u64,
    /// From one block to the next.
    stride: usize,
    /// The size of a block in plain form.
    pub(super) size: usize,
    /// What is stored of a block. The rest of it is zeros.
    kept: usize,
}

impl Blocks {
    /// The state file itself and its journal or log.
    pub(super) fn open(format: u8, [pages, journal]: [File; 2], keys: &Keys) -> [Blocks; 2] {
        let blocks = |file, kind, start: usize, stride, kept: usize| Blocks {
            file,
            keys: keys.clone(),
            kind,
            start: start as u64,
            stride,
            size: kept.max(BLOCK_BYTES),
            kept,
        };
        if format == 1 {
            return [
                blocks(pages, b"page", HEADER_BYTES, SEALED_BYTES, BLOCK_BYTES),
                blocks(journal, b"undo", 0, SEALED_BYTES, BLOCK_BYTES),
            ];
        }
        [
            blocks(pages, b"page", BLOCK_BYTES, BLOCK_BYTES, BLOCK_BYTES - OVERHEAD_BYTES),
            match format {
                2 => blocks(journal, b"undo", 0, 2 * BLOCK_BYTES, BLOCK_BYTES),
                _ => blocks(journal, b"redo", 0, 2 * BLOCK_BYTES, FRAME_BYTES),
            },
        ]
    }

    pub(super) fn try_clone(&self) -> io::Result<Blocks> {
        Ok(Blocks { file: self.file.try_clone()?, keys: self.keys.clone(), ..*self })
    }

    /// Marks a closed database as one with a write-ahead log. SQLite itself would need a rollback journal for that.
    pub(super) fn select_write_ahead_log(&self) -> io::Result<()> {
        let mut first = self.read(0)?.ok_or_else(|| io::Error::other("the first page was altered"))?;
        first[JOURNAL_KIND_AT..][..2].fill(2);
        self.write(0, &first)
    }

    pub(super) fn zeros(&self) -> Block {
        Zeroizing::new(vec![0; self.size])
    }

    pub(super) fn is_empty(&self) -> bool {
        self.file.metadata().is_ok_and(|file| file.len() == 0)
    }

    /// How many whole blocks there are.
    pub(super) fn count(&self) -> io::Result<u64> {
        let gap = (self.stride - self.kept - OVERHEAD_BYTES) as u64;
        Ok((self.file.metadata()?.len().saturating_sub(self.start) + gap) / self.stride as u64)
    }

    /// Nothing if it is not what was written there.
    pub(super) fn read(&self, number: u64) -> io::Result<Option<Block>> {
        let mut room = Zeroizing::new([0; FRAME_BYTES + OVERHEAD_BYTES]);
        let sealed = &mut room[..self.kept + OVERHEAD_BYTES];
        self.file.read_exact_at(sealed, self.offset(number))?;
        let (seed, rest) = sealed.split_at_mut(SEED_BYTES);
        let Ok(plain) = self.key(number, seed)?.open_in_place(only_nonce(), Aad::empty(), rest) else {
            return Ok(None);
        };
        let mut block = self.zeros();
        block[..self.kept].copy_from_slice(plain);
        Ok(Some(block))
    }

    pub(super) fn write(&self, number: u64, block: &[u8]) -> io::Result<()> {
        // The first page is all zeros where it only fills a hole.
        if number == 0 && block[0] != 0 && self.kept + usize::from(block[RESERVED_AT]) < BLOCK_BYTES {
            return Err(io::Error::other("SQLite does not reserve space in its pages for encryption"));
        }
        let mut room = [0; 2 * BLOCK_BYTES];
        let sealed = &mut room[..self.kept + OVERHEAD_BYTES];
        let (seed, rest) = sealed.split_at_mut(SEED_BYTES);
        let (text, tag) = rest.split_at_mut(self.kept);
        SystemRandom::new().fill(seed).map_err(failed)?;
        let key = self.key(number, seed)?;
        text.copy_from_slice(&block[..self.kept]);
        let made = key.seal_in_place_separate_tag(only_nonce(), Aad::empty(), text).map_err(failed)?;
        tag.copy_from_slice(made.as_ref());
        // With the gap, so that appending the next block does not have to fill the last sector of this one.
        self.file.write_all_at(&room[..self.stride], self.offset(number))
    }

    /// Keeps no more than the first `count` blocks.
    pub(super) fn truncate(&self, count: u64) -> io::Result<()> {
        self.file.set_len(self.offset(count.min(self.count()?)))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn key(&self, number: u64, seed: &[u8]) -> io::Result<LessSafeKey> {
        self.keys.derive(&[self.kind, &number.to_be_bytes(), seed])
    }

    fn offset(&self, number: u64) -> u64 {
        self.start + number * self.stride as u64
    }
}
