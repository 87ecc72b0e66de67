//! Reads one direction of an HTTP/2 connection (RFC 9113), without taking part in it. A proxy that spoke HTTP/2 itself would
//! answer the program's pings, and so hide a silent member.

use anyhow::{Context as _, Result, anyhow};
use bytes::{Buf as _, Bytes, BytesMut};
use loona_hpack::Decoder;

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADER_BYTES: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;

const ACK: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
const REFUSED_STREAM: u32 = 7;
const STREAM_MASK: u32 = u32::MAX >> 1;

#[derive(Debug)]
pub(super) enum Frame {
    Headers(u32, Fields),
    Data(u32, Bytes),
    Reset {
        stream: u32,
        is_refused: bool,
    },
    Ping,
    /// The streams after this one were not processed.
    GoAway(u32),
}

#[derive(Debug)]
pub(super) struct Fields(Vec<(Vec<u8>, Vec<u8>)>);

impl Fields {
    pub(super) fn get(&self, name: &str) -> Option<&[u8]> {
        let found = self.0.iter().find(|it| it.0 == name.as_bytes());
        found.map(|it| it.1.as_slice())
    }
}

pub(super) struct Frames {
    unread: BytesMut,
    /// The parts of a block of headers that isn't complete yet.
    block: Vec<u8>,
    decoder: Decoder<'static>,
}

impl Frames {
    pub(super) fn new() -> Self {
        Self {
            unread: BytesMut::new(),
            block: Vec::new(),
            decoder: Decoder::new(),
        }
    }

    /// Returns the frames of interest that these bytes complete.
    pub(super) fn read(&mut self, bytes: &[u8]) -> Result<Vec<Frame>> {
        self.unread.extend_from_slice(bytes);
        let mut frames = Vec::new();
        while let Some(mut header) = self.unread.get(..HEADER_BYTES) {
            let length = usize::try_from(header.get_uint(3))?;
            let (kind, flags) = (header.get_u8(), header.get_u8());
            let stream = header.get_u32() & STREAM_MASK;
            if self.unread.len() < HEADER_BYTES + length {
                break;
            }
            self.unread.advance(HEADER_BYTES);
            let payload = self.unread.split_to(length).freeze();
            frames.extend(self.frame(kind, flags, stream, payload)?);
        }
        Ok(frames)
    }

    fn frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        mut payload: Bytes,
    ) -> Result<Option<Frame>> {
        if matches!(kind, DATA | HEADERS) && flags & PADDED != 0 {
            let padding = usize::from(payload.try_get_u8()?);
            payload.truncate(
                payload
                    .len()
                    .checked_sub(padding)
                    .context("too much padding")?,
            );
        }
        Ok(match kind {
            DATA => Some(Frame::Data(stream, payload)),
            HEADERS | CONTINUATION => {
                let has_priority = kind == HEADERS && flags & PRIORITY != 0;
                let part = payload.get(PRIORITY_BYTES * usize::from(has_priority)..);
                self.block.extend(part.context("a short frame")?);
                if flags & END_HEADERS == 0 {
                    return Ok(None);
                }
                let fields = self.decoder.decode(&std::mem::take(&mut self.block));
                let fields = fields.map_err(|error| anyhow!("{error}"))?;
                Some(Frame::Headers(stream, Fields(fields)))
            }
            RST_STREAM => {
                let is_refused = payload.try_get_u32()? == REFUSED_STREAM;
                Some(Frame::Reset { stream, is_refused })
            }
            PING => (flags & ACK == 0).then_some(Frame::Ping),
            GOAWAY => Some(Frame::GoAway(payload.try_get_u32()? & STREAM_MASK)),
            _ => None,
        })
    }
}
