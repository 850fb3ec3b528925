//! The TLS presentation language with the variable-length vectors of RFC 9420 section 2.1.
//!
//! `tls_codec` copies every vector that it reads. This reader borrows them.

use crate::error::{Malformed, ensure};

/// The largest length that a vector header can express.
pub(crate) const VECTOR_BYTES_MAX: usize = (1 << 30) - 1;

/// Tree nodes or proposals that any message may have. A group of 8192 may shrink to its outermost two members.
const LARGE_PARTS_FREE: usize = 16 * 1024;
/// Each further one needs this many bytes. The shortest real leaf has 160, for itself and one parent.
const BYTES_PER_LARGE_PART: usize = 64;

/// The number of tree nodes, proposals or Welcome secrets that an encoding of `bytes` bytes may have. A blank node is one byte on the
/// wire and costs a hash, and the other parts cost memory, so their number must be proportional to the input.
pub(crate) fn parts_limit(bytes: usize) -> usize {
    LARGE_PARTS_FREE + bytes / BYTES_PER_LARGE_PART
}

pub(crate) fn at_most(count: usize, limit: usize, parts: &'static str) -> Result<(), Malformed> {
    ensure(count <= limit, Malformed::TooMany { parts, limit })
}

/// The unread part of an input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The bytes that were read since `start`, an earlier copy of this reader.
    pub(crate) fn since(&self, start: Self) -> &'a [u8] {
        &start.0[..start.0.len() - self.0.len()]
    }

    pub(crate) fn end(&self) -> Result<(), Malformed> {
        ensure(self.is_empty(), Malformed::Field("trailing bytes"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, rest) = self.0.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.0 = rest;
        Ok(*array)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    /// The presence octet of an `optional<T>`.
    pub(crate) fn is_present(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed::Field("an optional value that is neither present nor absent")),
        }
    }

    /// The content of a vector.
    pub(crate) fn vector(&mut self) -> Result<&'a [u8], Malformed> {
        let (length, least) = match self.0.first().ok_or(Malformed::Truncated)? >> 6 {
            0 => (usize::from(self.u8()?), 0),
            1 => (usize::from(self.u16()? & 0x3fff), 1 << 6),
            2 => ((self.u32()? & 0x3fff_ffff) as usize, 1 << 14),
            _ => return Err(Malformed::Field("a length of more than four bytes")),
        };
        ensure(length >= least, Malformed::Field("a length that is not in its shortest form"))?;
        self.0.split_off(..length).ok_or(Malformed::Truncated)
    }

    /// A vector of big-endian numbers of `N` bytes each.
    pub(crate) fn numbers<const N: usize>(&mut self) -> Result<&'a [[u8; N]], Malformed> {
        match self.vector()?.as_chunks() {
            (numbers, []) => Ok(numbers),
            _ => Err(Malformed::Truncated),
        }
    }

    /// Skips `count` vectors.
    pub(crate) fn skip(&mut self, count: usize) -> Result<(), Malformed> {
        (0..count).try_for_each(|_| self.vector().map(drop))
    }
}

/// Decodes the items of a list one by one. The first error ends the iteration.
pub(crate) fn items<'a, T>(
    list: &'a [u8],
    mut read: impl FnMut(&mut Reader<'a>) -> Result<T, Malformed>,
) -> impl Iterator<Item = Result<T, Malformed>> {
    let mut rest = Reader(list);
    std::iter::from_fn(move || {
        (!rest.is_empty()).then(|| read(&mut rest).inspect_err(|_| rest = Reader(&[])))
    })
}

/// Checks that a list consists of at most `limit` well-formed items, and returns their number.
pub(crate) fn count<'a, T>(
    list: &'a [u8],
    (limit, parts): (usize, &'static str),
    read: impl FnMut(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<usize, Malformed> {
    items(list, read).try_fold(0, |count, item| {
        item?;
        at_most(count + 1, limit, parts).map(|()| count + 1)
    })
}

/// The size of the header of a vector with `length` bytes.
pub(crate) fn header_bytes(length: usize) -> usize {
    match length {
        0..64 => 1,
        64..16_384 => 2,
        _ => 4,
    }
}

/// A destination for encoded bytes: a buffer or a hash function.
pub(crate) trait Sink {
    fn put(&mut self, bytes: &[u8]);

    /// Writes a vector header. `length` is at most [`VECTOR_BYTES_MAX`].
    fn put_length(&mut self, length: usize) {
        match header_bytes(length) {
            1 => self.put(&[length as u8]),
            2 => self.put(&(length as u16 | 0x4000).to_be_bytes()),
            _ => self.put(&(length as u32 | 0x8000_0000).to_be_bytes()),
        }
    }

    fn put_vector(&mut self, content: &[u8]) {
        self.put_length(content.len());
        self.put(content);
    }
}

impl Sink for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_2_1_2_a_length_is_read_in_its_shortest_form_only() {
        let read = |header: &[u8]| Reader(&[header, &[0; 20_000]].concat()).vector().map(<[u8]>::len);
        for length in [0, 63, 64, 16_383, 16_384] {
            let mut header = Vec::new();
            header.put_length(length);
            assert_eq!((read(&header), header.len()), (Ok(length), header_bytes(length)));
        }
        for wrong in [&[0x40, 63][..], &[0x80, 0, 0x3f, 0xff], &[0xc0], &[0xbf, 0xff, 0xff, 0xff]] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn section_2_1_1_a_presence_octet_is_zero_or_one() {
        let read = |octet| Reader(&[octet]).is_present().ok();
        assert_eq!([0, 1, 2, 255].map(read), [Some(false), Some(true), None, None]);
    }
}
