//! Helpers for this crate's binary formats: fixed fields and the variable-length vectors of RFC 9420 section
//! 2.1.2.

use super::secret::SecretBuffer;

/// The input is not a valid encoding.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} cannot be decoded: {reason}")]
pub struct DecodeError {
    /// The type being decoded.
    pub what: &'static str,
    /// The problem, with the expected and the actual value.
    pub reason: String,
}

impl DecodeError {
    /// Creates an error from the type being decoded and the problem.
    pub fn new(what: &'static str, reason: impl Into<String>) -> Self {
        DecodeError { what, reason: reason.into() }
    }
}

/// Largest length that a variable-length vector can have: 2^30 - 1.
const MAX_VECTOR_BYTES: usize = (1 << 30) - 1;

impl SecretBuffer {
    /// Writes a variable-length integer (RFC 9420 section 2.1.2). The maximum is 2^30 - 1, which no length in
    /// this crate reaches.
    pub fn number(&mut self, value: usize) {
        assert!(value <= MAX_VECTOR_BYTES, "lengths in these formats are bounded far below 2^30");
        match value {
            0..=0x3f => self.push(value as u8),
            0x40..=0x3fff => self.extend(&(value as u16 | 0x4000).to_be_bytes()),
            _ => self.extend(&(value as u32 | 0x8000_0000).to_be_bytes()),
        }
    }

    /// Writes `opaque bytes<V>`.
    pub fn vector(&mut self, bytes: &[u8]) {
        self.number(bytes.len());
        self.extend(bytes);
    }

    /// Writes `optional<opaque<V>>`.
    pub fn optional(&mut self, bytes: Option<&[u8]>) {
        self.push(bytes.is_some() as u8);
        if let Some(bytes) = bytes {
            self.vector(bytes);
        }
    }
}

/// Reads fields from the front of a byte string. Every error names the type being decoded.
pub struct Reader<'a> {
    what: &'static str,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader for `bytes`. `what` names their type in errors.
    pub fn new(what: &'static str, bytes: &'a [u8]) -> Self {
        Reader { what, rest: bytes }
    }

    /// Creates an error that names the type being decoded.
    pub fn error(&self, reason: impl Into<String>) -> DecodeError {
        DecodeError::new(self.what, reason)
    }

    /// Reads this many bytes.
    pub fn take(&mut self, bytes: usize) -> Result<&'a [u8], DecodeError> {
        if bytes > self.rest.len() {
            return Err(self.error(format!("expected {bytes} more bytes, got {}", self.rest.len())));
        }
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        Ok(taken)
    }

    /// Reads one byte.
    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        Ok(self.take(1)?[0])
    }

    /// Reads a variable-length integer (RFC 9420 section 2.1.2). Only the shortest encoding is accepted.
    pub fn number(&mut self) -> Result<usize, DecodeError> {
        let first = self.byte()?;
        let (length, smallest) = match first >> 6 {
            0 => (1, 0),
            1 => (2, 0x40),
            2 => (4, 0x4000),
            _ => return Err(self.error("a length that starts with the bits 11, which RFC 9420 does not use")),
        };
        let mut value = usize::from(first & 0x3f);
        for byte in self.take(length - 1)? {
            value = value << 8 | usize::from(*byte);
        }
        if value < smallest {
            return Err(self.error(format!("the length {value} is not in its shortest form")));
        }
        Ok(value)
    }

    /// Reads `opaque bytes<V>`.
    pub fn vector(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.number()?;
        self.take(length)
    }

    /// Reads `optional<opaque<V>>`.
    pub fn optional(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        match self.byte()? {
            0 => Ok(None),
            1 => self.vector().map(Some),
            other => Err(self.error(format!("expected 0 or 1 for an optional field, got {other}"))),
        }
    }

    /// Returns `true` if no input remains.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Fails if any input remains.
    pub fn finish(self) -> Result<(), DecodeError> {
        match self.rest.len() {
            0 => Ok(()),
            extra => Err(self.error(format!("expected the end, got {extra} more bytes"))),
        }
    }
}
