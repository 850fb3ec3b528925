//! Finds the boundaries of HTTP/2 frames (RFC 9113 section 4.1) in one direction of a connection.

pub(crate) const PREFACE_BYTES: usize = 24;
pub(crate) const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0are you?";
pub(crate) const ACK: &[u8] = b"\0\0\x08\x06\x01\0\0\0\0are you?";
pub(crate) const TYPE_OFFSET: usize = 3;
/// Receivers ignore frames of unknown types (RFC 9113 section 5.5).
pub(crate) const UNKNOWN_TYPE: u8 = 0xf0;

const HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
/// An empty gRPC message, also in the base64 of gRPC-Web.
const HEARTBEAT_BYTES_MAX: usize = 8;

/// What a frame means for pings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Frame {
    Heartbeat,
    /// A part of a request or a response.
    Content,
    Control,
}

#[derive(Debug, Default)]
pub(crate) struct Frames {
    header: [u8; HEADER_BYTES],
    filled: usize,
    payload_left: usize,
    /// False before the first SETTINGS frame, and inside a block of headers.
    allows_others: bool,
}

impl Frames {
    pub(crate) fn after_preface(bytes: usize) -> Self {
        Frames { payload_left: bytes, ..Frames::default() }
    }

    /// Whether another frame can be inserted here.
    pub(crate) fn is_at_boundary(&self) -> bool {
        self.filled == 0 && self.payload_left == 0 && self.allows_others
    }

    /// The payload of the frame whose header was just completed, if it is DATA. Otherwise 0.
    pub(crate) fn data_bytes(&self) -> usize {
        if self.header[TYPE_OFFSET] == DATA { self.payload_left } else { 0 }
    }

    /// Consumes bytes up to the end of a header or a payload. Returns their number, and the frame if its header is complete.
    pub(crate) fn advance(&mut self, bytes: &[u8]) -> (usize, Option<Frame>) {
        if self.payload_left > 0 {
            let taken = self.payload_left.min(bytes.len());
            self.payload_left -= taken;
            return (taken, None);
        }
        let taken = (HEADER_BYTES - self.filled).min(bytes.len());
        self.header[self.filled..][..taken].copy_from_slice(&bytes[..taken]);
        self.filled += taken;
        if self.filled < HEADER_BYTES {
            return (taken, None);
        }
        let [high, middle, low, kind, flags, ..] = self.header;
        (self.filled, self.payload_left) = (0, u32::from_be_bytes([0, high, middle, low]) as usize);
        self.allows_others = !matches!(kind, HEADERS | CONTINUATION) || flags & END_HEADERS != 0;
        let frame = match kind {
            DATA if self.payload_left <= HEARTBEAT_BYTES_MAX => Frame::Heartbeat,
            DATA | HEADERS => Frame::Content,
            _ => Frame::Control,
        };
        (taken, Some(frame))
    }
}
