//! The layout of HTTP/2 frames (RFC 9113), for the code that looks at them before the HTTP/2 library does.
//!
//! That library has no setting or hook for what this code changes.

/// The first bytes of every HTTP/2 connection.
pub(super) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const HEAD_BYTES: usize = 9;
/// The default limit for a frame's payload, which members don't raise.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16_384;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

pub(super) const END_STREAM: u8 = 0x1;
pub(super) const END_HEADERS: u8 = 0x4;
pub(super) const PADDED: u8 = 0x8;
pub(super) const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

#[derive(Clone, Copy)]
pub(super) struct FrameHead {
    /// The length of the payload.
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: [u8; 4],
}

impl FrameHead {
    /// Returns `None` if there are too few bytes.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let &[a, b, c, kind, flags, stream @ ..] = bytes.first_chunk::<HEAD_BYTES>()?;
        Some(Self {
            length: usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c),
            kind,
            flags,
            stream,
        })
    }

    /// The stream, without the reserved bit.
    pub(super) fn stream_id(self) -> u32 {
        u32::from_be_bytes(self.stream) & 0x7fff_ffff
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        let [.., a, b, c] = self.length.to_be_bytes();
        out.extend([a, b, c, self.kind, self.flags]);
        out.extend(self.stream);
    }

    /// The payload of the frame that `bytes` begins with, if all of it is there.
    pub(super) fn payload(self, bytes: &[u8]) -> Option<&[u8]> {
        bytes.get(HEAD_BYTES..HEAD_BYTES + self.length)
    }

    /// The part of a header block in a HEADERS or CONTINUATION frame, without padding and priority.
    pub(super) fn fragment(self, bytes: &[u8]) -> Option<&[u8]> {
        let mut payload = self.payload(bytes)?;
        if self.kind == HEADERS && self.flags & PADDED != 0 {
            let (&padding, rest) = payload.split_first()?;
            payload = rest.get(..rest.len().checked_sub(padding.into())?)?;
        }
        if self.kind == HEADERS && self.flags & PRIORITY != 0 {
            payload = payload.get(PRIORITY_BYTES..)?;
        }
        Some(payload)
    }
}

/// Whether the frame that `bytes` begins with, or one soon after it, ends this stream.
pub(super) fn ends_soon(stream: [u8; 4], mut bytes: &[u8]) -> bool {
    const LOOKAHEAD_FRAMES: usize = 64;
    let heads = std::iter::from_fn(|| {
        let head = FrameHead::parse(bytes)?;
        take(&mut bytes, HEAD_BYTES + head.length);
        Some(head)
    });
    heads.take(LOOKAHEAD_FRAMES).any(|head| {
        head.stream == stream && matches!(head.kind, DATA | HEADERS) && head.flags & END_STREAM != 0
    })
}

pub(super) fn take<'a>(bytes: &mut &'a [u8], most: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(most.min(bytes.len()));
    *bytes = rest;
    taken
}
