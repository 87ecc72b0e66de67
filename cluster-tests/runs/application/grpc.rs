//! Splits one HTTP/2 connection into gRPC calls and their messages.

use super::frames::{Fields, Frame, Frames};
use super::stream::{CANCELED, CONNECTION_CLOSED, CONNECTION_LOST, Scene, Stream, error_of, reset};
use super::traffic::{Error, Side};
use anyhow::Result;
use bytes::{Buf as _, Bytes, BytesMut};
use lab_judges::report::figures::SECOND;
use percent_encoding::percent_decode;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use tonic::{Code, Status};

const HEALTH: &str = "/grpc.health.";
/// A ping counts as a keep-alive only after this much silence, because libraries also ping right after data arrives, to
/// measure the bandwidth.
const PING_AFTER: u64 = SECOND;

pub(super) struct Grpc {
    frames: [Frames; 2],
    /// Each stream, and the incomplete message from each side.
    streams: BTreeMap<u32, (Stream, [BytesMut; 2])>,
    /// When the member last sent something, or the program began to wait for it.
    quiet_since: u64,
}

impl Grpc {
    pub(super) fn new() -> Self {
        Self {
            frames: [Frames::new(), Frames::new()],
            streams: BTreeMap::new(),
            quiet_since: 0,
        }
    }

    pub(super) fn read(&mut self, side: Side, bytes: &[u8], scene: &mut Scene<'_>) -> Result<()> {
        let quiet = self.note_quiet(scene);
        if side == Side::Member {
            self.quiet_since = scene.now;
        }
        for frame in self.frames[side as usize].read(bytes)? {
            match (frame, side) {
                (Frame::Headers(id, fields), Side::Program) => self.open(id, &fields, scene),
                (Frame::Headers(id, fields), Side::Member) => {
                    if let Some(code) = fields.get("grpc-status") {
                        let message = fields.get("grpc-message").unwrap_or_default();
                        let message = percent_decode(message).decode_utf8_lossy();
                        let status = Status::new(Code::from_bytes(code), message);
                        self.end(id, error_of(&status), scene);
                    }
                }
                (Frame::Data(id, bytes), _) => {
                    if let Some((stream, unread)) = self.streams.get_mut(&id) {
                        let unread = &mut unread[side as usize];
                        unread.extend_from_slice(&bytes);
                        while let Some(message) = next_message(unread) {
                            stream.message(side, message.as_deref(), scene);
                        }
                    }
                }
                (Frame::Reset { stream, .. }, Side::Program) => {
                    self.abandon(stream..=stream, CANCELED, scene);
                }
                (Frame::Reset { stream, is_refused }, Side::Member) => {
                    self.end(stream, Some(reset(is_refused)), scene);
                }
                (Frame::GoAway(last), Side::Member) => {
                    for (mut stream, _) in self.streams.split_off(&(last + 1)).into_values() {
                        stream.end(Some(reset(true)), scene);
                    }
                }
                (Frame::Ping, Side::Program) => {
                    scene.connection().has_pinged |= quiet >= PING_AFTER;
                }
                (Frame::Ping, Side::Member) | (Frame::GoAway(_), Side::Program) => {}
            }
        }
        Ok(())
    }

    /// Ends the open streams. `by` is the side that closed the connection, or `None` at the end of the run.
    pub(super) fn close(&mut self, by: Option<Side>, scene: &mut Scene<'_>) {
        self.note_quiet(scene);
        let kind = match by {
            None => return,
            Some(Side::Program) => CONNECTION_CLOSED,
            Some(Side::Member) => CONNECTION_LOST,
        };
        self.abandon(0..=u32::MAX, kind, scene);
    }

    /// Ends streams for the program. Those whose response can still arrive are kept.
    fn abandon(&mut self, ids: RangeInclusive<u32>, why: &str, scene: &mut Scene<'_>) {
        let over = self.streams.extract_if(ids, |_, (stream, _)| {
            stream.end(Some(Error::open(why)), scene);
            stream.awaited().is_none()
        });
        over.for_each(drop);
    }

    pub(super) fn has_partial_write(&self) -> bool {
        self.streams.values().any(|it| it.0.is_partial_write())
    }

    pub(super) fn awaits(&self, exchange: usize) -> bool {
        let mut streams = self.streams.values();
        streams.any(|it| it.0.awaited() == Some(exchange))
    }

    /// Returns for how long the program has been waiting without a sign of life.
    fn note_quiet(&mut self, scene: &mut Scene<'_>) -> u64 {
        if self.streams.values().all(|it| it.0.has_ended) {
            self.quiet_since = scene.now;
        }
        // A frozen copy can't ask for one.
        let since = self.quiet_since.max(scene.awake_since);
        let quiet = scene.now.saturating_sub(since);
        let connection = scene.connection();
        connection.longest_quiet = connection.longest_quiet.max(quiet);
        quiet
    }

    fn open(&mut self, id: u32, fields: &Fields, scene: &mut Scene<'_>) {
        let path = String::from_utf8_lossy(fields.get(":path").unwrap_or_default());
        if path.starts_with(HEALTH) {
            scene.connection().has_pinged = true;
            return;
        }
        let method = path.rsplit('/').next().unwrap_or_default();
        // JSON over HTTP/2 isn't decoded.
        scene.traffic.transcript.is_incomplete |= path.starts_with("/v3/");
        let stream = Stream::open(method, fields.get("hasleader") == Some(b"true"), scene);
        self.streams.insert(id, (stream, Default::default()));
    }

    fn end(&mut self, id: u32, error: Option<Error>, scene: &mut Scene<'_>) {
        if let Some((mut stream, _)) = self.streams.remove(&id) {
            stream.end(error, scene);
        }
    }
}

/// Takes a complete message from the buffer. The inner value is `None` if the message is compressed.
fn next_message(unread: &mut BytesMut) -> Option<Option<Bytes>> {
    let mut header = unread.get(..5)?;
    let (is_compressed, length) = (header.get_u8() != 0, header.get_u32() as usize);
    let message = (unread.len() >= 5 + length).then(|| unread.split_to(5 + length))?;
    Some((!is_compressed).then(|| message.freeze().slice(5..)))
}
