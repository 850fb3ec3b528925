//! Finds the boundaries of HTTP/2 frames (RFC 9113 section 4.1) in one direction of a connection.

const HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
/// An empty gRPC message, also in the base64 of gRPC-Web.
const HEARTBEAT_BYTES_MAX: usize = 8;

/// What a frame means for pings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frame {
    Heartbeat,
    /// A part of a request or a response.
    Content,
    Control,
}

#[derive(Debug, Default)]
pub(super) struct Frames {
    header: [u8; HEADER_BYTES],
    filled: usize,
    payload_left: usize,
    /// False before the first SETTINGS frame, and inside a block of headers.
    allows_others: bool,
}

impl Frames {
    pub(super) fn after_preface(bytes: usize) -> Self {
        Frames { payload_left: bytes, ..Frames::default() }
    }

    /// Whether another frame can be inserted here.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.filled == 0 && self.payload_left == 0 && self.allows_others
    }

    /// Consumes bytes up to the end of a header or a payload. Returns their number, and the frame if its header is complete.
    pub(super) fn advance(&mut self, bytes: &[u8]) -> (usize, Option<Frame>) {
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
