//! Replaces every `:authority` that the HTTP/2 library would reject.
//!
//! etcd ignores that header, so its clients put anything there: a URL (etcdctl 3.4), `#initially=[…]` (the Go client
//! 3.5.0), a list of addresses or a socket's path (gRPC for C++ and Python). The library would reset such a request
//! before we see it.
//!
//! Only the value is replaced, so the compression tables at both ends keep the same entries in the same order. Our
//! table holds a shorter value, which is harmless: we evict an entry no sooner than the client does. Only an empty
//! value is shorter than its replacement, by one byte, but clients take the empty value from the static table.
//!
//! The same pass [labels](super::label) unfinished requests with their stream, and merges [small frames](super::small_frames).

use super::frames::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, FrameHead, HEAD_BYTES, HEADERS, PADDED,
    PAYLOAD_BYTES_MAX, PREFACE, ends_soon, take,
};
use super::hpack::{Authority, Table};
use super::label::Label;
use super::small_frames::{Merger, is_small};
use super::window::Windows;
use crate::api::grpc::framing::HEADER_LIST_BYTES_MAX;
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;

/// A complete replacement `:authority` field that isn't added to the compression table. It consists of the name's
/// index, the value's length, and the shortest valid value.
const STAND_IN: &[u8] = b"\x01\x01-";

/// Filters what a client sends. It leaves malformed frames as they are, for the library to reject.
pub(super) struct Rewriter {
    /// The number of bytes to pass through before the next frame starts.
    skip: u64,
    /// A frame's incomplete head, an incomplete small frame, or the frames of an incomplete header block.
    held: Vec<u8>,
    /// Where the last frame in `held` begins.
    last_frame: usize,
    table: Table,
    has_seen_request: bool,
    pub(super) label: Option<Label>,
    pub(super) windows: Option<Arc<Windows>>,
    pub(super) merger: Merger,
}

impl Rewriter {
    pub(super) fn for_http2() -> Self {
        Self {
            skip: PREFACE.len() as u64,
            ..Self::disabled()
        }
    }

    /// A rewriter that passes all bytes through unchanged.
    pub(super) fn disabled() -> Self {
        Self {
            skip: u64::MAX,
            held: Vec::new(),
            last_frame: 0,
            table: Table::default(),
            has_seen_request: false,
            label: None,
            windows: None,
            merger: Merger::default(),
        }
    }

    /// Whether the client has started sending a request.
    pub(super) fn has_seen_request(&self) -> bool {
        self.has_seen_request
    }

    /// Stops rewriting: releases the held bytes, and passes all later bytes through unchanged.
    fn give_up(&mut self, out: &mut Vec<u8>) {
        self.merger.write_all(out);
        out.append(&mut self.held);
        self.skip = u64::MAX;
    }

    /// Appends the merged frames that are due to `out`, unless a frame is passing through. Call this before every read.
    pub(super) fn write_merged(&mut self, connection: &Waker, out: &mut Vec<u8>) {
        self.merger.find_due(connection);
        if self.skip == 0 {
            self.merger.write_due(out);
        }
    }

    /// Consumes the leading bytes that need no change, and returns their number. Usually no bytes need a change, so
    /// most requests are not copied. The rest must go to [`Self::feed`].
    pub(super) fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while self.held.is_empty() {
            let skip = usize::try_from(self.skip).unwrap_or(usize::MAX);
            self.skip -= take(&mut rest, skip).len() as u64;
            let Some(head) = FrameHead::parse(rest).filter(|it| self.merger.ignores(*it)) else {
                break;
            };
            if head.kind == HEADERS {
                self.has_seen_request = true;
                if self.label.is_some() && !ends_soon(head.stream, rest) {
                    break;
                }
                let mut table = self.table;
                let block = head.fragment(rest);
                let block = block.filter(|_| head.flags & END_HEADERS != 0);
                match block.and_then(|block| repairs(&mut table, block)) {
                    Some(repairs) if repairs.is_empty() => self.table = table,
                    _ => break,
                }
            }
            self.refund_padding(head, rest.get(HEAD_BYTES).copied());
            self.skip = (HEAD_BYTES + head.length) as u64;
        }
        bytes.len() - rest.len()
    }

    /// Returns a frame's padding to the stream's window. If the padding's length hasn't arrived yet, this assumes the
    /// maximum, because refunding too little would stall the stream.
    fn refund_padding(&self, head: FrameHead, length: Option<u8>) {
        if let Some(windows) = &self.windows
            && head.kind == DATA
            && head.flags & (PADDED | END_STREAM) == PADDED
        {
            windows.refund_padding(head.stream_id(), 1 + u32::from(length.unwrap_or(u8::MAX)));
        }
    }

    /// Consumes `bytes`, and appends to `out` the bytes that are ready for the HTTP/2 library.
    pub(super) fn feed(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        loop {
            let unchanged = self.pass(bytes);
            out.extend_from_slice(take(&mut bytes, unchanged));
            if bytes.is_empty() {
                return;
            }
            self.hold(&mut bytes, out);
        }
    }

    /// Collects one frame, or as much of it as has arrived.
    fn hold(&mut self, bytes: &mut &[u8], out: &mut Vec<u8>) {
        let Some(head) = self.fill(bytes, HEAD_BYTES).and_then(FrameHead::parse) else {
            return;
        };
        if self.last_frame == 0 && is_small(head) {
            if self.fill(bytes, HEAD_BYTES + head.length).is_some() {
                self.merger
                    .hold(head.stream_id(), &self.held[HEAD_BYTES..], out);
                self.held.clear();
            }
            return;
        }
        self.merger.write_before(head, out);
        let expected = match self.last_frame {
            0 if head.kind != HEADERS => {
                self.refund_padding(head, bytes.first().copied());
                out.append(&mut self.held);
                self.skip = head.length as u64;
                return;
            }
            0 => HEADERS,
            _ => CONTINUATION,
        };
        self.has_seen_request = true;
        if head.kind != expected
            || head.length > PAYLOAD_BYTES_MAX
            || self.last_frame > HEADER_LIST_BYTES_MAX as usize
        {
            return self.give_up(out);
        }
        if self.fill(bytes, HEAD_BYTES + head.length).is_none() {
            return;
        }
        self.last_frame = self.held.len();
        if head.flags & END_HEADERS != 0 && self.release_block(out).is_none() {
            self.give_up(out);
        }
    }

    /// Extends the last held frame to `length` bytes, and returns it once it has that many.
    fn fill(&mut self, bytes: &mut &[u8], length: usize) -> Option<&[u8]> {
        let end = self.last_frame + length;
        let missing = end.saturating_sub(self.held.len());
        self.held.extend_from_slice(take(bytes, missing));
        self.held.get(self.last_frame..end)
    }

    /// Repairs the complete header block in `held`, and moves it to `out`. Returns `None` if it is malformed.
    fn release_block(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let first = FrameHead::parse(&self.held)?;
        let (mut frames, mut block) = (self.held.as_slice(), Vec::new());
        while let Some(head) = FrameHead::parse(frames) {
            let fragment = head.fragment(frames);
            block.extend_from_slice(fragment.filter(|_| head.stream == first.stream)?);
            take(&mut frames, HEAD_BYTES + head.length);
        }
        let repairs = repairs(&mut self.table, &block)?;
        let held = std::mem::take(&mut self.held);
        self.last_frame = 0;
        let label = self.label.filter(|_| first.flags & END_STREAM == 0);
        if repairs.is_empty() && label.is_none() {
            out.extend(held);
            return Some(());
        }
        let (mut repaired, mut copied) = (Vec::new(), 0);
        for (range, replacement) in repairs {
            repaired.extend_from_slice(&block[copied..range.start]);
            repaired.extend_from_slice(replacement);
            copied = range.end;
        }
        repaired.extend_from_slice(&block[copied..]);
        if let Some(label) = label {
            repaired.extend(label.field(first.stream_id()));
        }
        write_block(first, &repaired, out);
        Some(())
    }
}

/// The parts of a header block to replace, in order, each with its replacement.
fn repairs(table: &mut Table, block: &[u8]) -> Option<Vec<(Range<usize>, &'static [u8])>> {
    let mut repairs = Vec::new();
    table.read(block, |authority| match authority {
        Authority::Empty(at) => repairs.push((at..at + 1, STAND_IN)),
        Authority::Literal(range, value) => {
            let value = value.decode().unwrap_or_default();
            if http::uri::Authority::try_from(&*value).is_err() {
                repairs.push((range, &STAND_IN[1..]));
            }
        }
    })?;
    Some(repairs)
}

/// Writes a header block in place of the one that began with the frame `first`.
fn write_block(first: FrameHead, mut block: &[u8], out: &mut Vec<u8>) {
    let (mut kind, mut flags) = (HEADERS, first.flags & END_STREAM);
    while !block.is_empty() {
        let fragment = take(&mut block, PAYLOAD_BYTES_MAX);
        if block.is_empty() {
            flags |= END_HEADERS;
        }
        let head = FrameHead {
            length: fragment.len(),
            kind,
            flags,
            stream: first.stream,
        };
        head.write(out);
        out.extend_from_slice(fragment);
        (kind, flags) = (CONTINUATION, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::connection::frames::{PRIORITY, SETTINGS};
    use proptest::prelude::*;
    use std::time::Duration;
    use tokio::io::AsyncWriteExt;
    use tokio::time::timeout;

    /// `:method POST`, `:scheme http` and a path that doesn't enter the table.
    const BEFORE: &[u8] = b"\x83\x86\x04\x02/a";
    /// `http://127.0.0.9:23791` as etcdctl 3.4 sends it.
    const CODED_URL: &[u8] =
        b"\x41\x90\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xbb\xf7\x04\xcb\xaf\x87";
    /// `127.0.0.9:23791`.
    const CODED_HOST: &[u8] = b"\x41\x8b\x08\x9d\x5c\x0b\x81\x77\xee\x09\x97\x5f\x0f";
    const WHOLE: u8 = END_HEADERS | END_STREAM;

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        let head = FrameHead {
            length: payload.len(),
            kind,
            flags,
            stream: [0, 0, 0, stream],
        };
        head.write(&mut frame);
        [&frame, payload].concat()
    }

    fn literal(name: &[u8], value: &[u8]) -> Vec<u8> {
        [name, &[u8::try_from(value.len()).unwrap()], value].concat()
    }

    /// Builds one request for each of the given encodings of `:authority`.
    fn requests(authorities: &[&[u8]]) -> Vec<u8> {
        let streams = (1..).step_by(2).zip(authorities);
        streams
            .flat_map(|(stream, field)| frame(HEADERS, WHOLE, stream, &[BEFORE, *field].concat()))
            .collect()
    }

    fn rewritten(frames: &[u8], piece: usize) -> Vec<u8> {
        let sent = [PREFACE.as_slice(), &frame(SETTINGS, 0, 0, b""), frames].concat();
        let (mut rewriter, mut out) = (Rewriter::for_http2(), Vec::new());
        for piece in sent.chunks(piece) {
            rewriter.feed(piece, &mut out);
        }
        rewriter.give_up(&mut out);
        out
    }

    /// The authorities of the requests that the HTTP/2 library accepts, which must be the same however the bytes are
    /// split.
    async fn served(frames: &[u8]) -> Vec<String> {
        let bytes = rewritten(frames, usize::MAX);
        for piece in 1..frames.len().min(200) {
            assert!(rewritten(frames, piece) == bytes, "in pieces of {piece}");
        }
        let (mut client, server) = tokio::io::duplex(1 << 20);
        client.write_all(&bytes).await.unwrap();
        let mut connection = h2::server::handshake(server).await.unwrap();
        let mut authorities = Vec::new();
        // The clock is paused, so the timeout passes only when the library has nothing left to do.
        while let Ok(Some(Ok((request, _)))) =
            timeout(Duration::from_secs(1), connection.accept()).await
        {
            authorities.push(request.uri().authority().unwrap().to_string());
        }
        authorities
    }

    #[tokio::test(start_paused = true)]
    async fn every_authority_that_the_http2_library_rejects_is_replaced() {
        for value in [
            b"http://a.b:2379".as_slice(),
            b"#initially=[a:2379;b:2379]",
            b"10.0.0.1:2379,10.0.0.2:2379",
            b"/run/etcd.sock",
            b"tmp%2Fetcd.sock",
            b"::1:2379",
            b"a b",
            b"\xff",
            b"/",
            b"",
        ] {
            let served = served(&requests(&[&literal(b"\x41", value), b"\xbe"])).await;
            assert_eq!(served, ["-", "-"], "{}", value.escape_ascii());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_invalid_authorities_are_replaced_in_any_hpack_encoding() {
        let coded_name = b"\x40\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
        let (sent, expected): (Vec<_>, Vec<_>) = [
            (CODED_HOST.to_vec(), "127.0.0.9:23791"),
            (CODED_URL.to_vec(), "-"),
            (literal(b"\x01", b"/not-indexed"), "-"),
            (literal(b"\x11", b"/never-indexed"), "-"),
            (literal(b"\x40\x0a:authority", b"/plain-name"), "-"),
            (literal(coded_name, b"/coded-name"), "-"),
            (literal(b"\x7e", b"/name-of-the-newest-entry"), "-"),
            (b"\x81".to_vec(), "-"),
            (b"\xc2".to_vec(), "127.0.0.9:23791"),
        ]
        .into_iter()
        .unzip();
        let sent: Vec<_> = sent.iter().map(Vec::as_slice).collect();
        assert_eq!(served(&requests(&sent)).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn an_authority_is_replaced_in_padded_and_continued_header_blocks() {
        let block = [BEFORE, CODED_URL].concat();
        let padded = [b"\x02\0\0\0\0\x01".as_slice(), &block, b"\0\0"].concat();
        let mut frames = frame(HEADERS, WHOLE | PADDED | PRIORITY, 1, &padded);
        let field = literal(b"\0\x01x", &[b'y'; 120]);
        let long = [block, field.repeat(140)].concat();
        frames.extend(frame(HEADERS, END_STREAM, 3, &long[..12]));
        frames.extend(frame(CONTINUATION, 0, 3, &long[12..9000]));
        frames.extend(frame(CONTINUATION, END_HEADERS, 3, &long[9000..]));
        assert_eq!(served(&frames).await, ["-", "-"]);
    }

    #[test]
    fn valid_requests_are_not_copied() {
        let data = frame(0, END_STREAM, 1, CODED_URL);
        let sent = [PREFACE.as_slice(), &requests(&[CODED_HOST, b"\xbe"]), &data].concat();
        assert_eq!(Rewriter::for_http2().pass(&sent), sent.len());
    }

    #[test]
    fn only_unfinished_requests_are_labelled_and_their_padding_is_refunded() {
        let windows = Windows::starting_at(1 << 16).unwrap();
        let label = Label { secret: 7 };
        let (mut rewriter, mut out) = (Rewriter::for_http2(), Vec::new());
        (rewriter.label, rewriter.windows) = (Some(label), Some(windows.clone()));
        let frames = |label: &[u8]| {
            [
                PREFACE.to_vec(),
                frame(HEADERS, END_HEADERS, 1, BEFORE),
                frame(HEADERS, END_HEADERS, 3, &[BEFORE, label].concat()),
                frame(DATA, END_STREAM, 1, b"a"),
                frame(DATA, PADDED, 3, b"\x02a\0\0"),
            ]
            .concat()
        };
        rewriter.feed(&frames(b""), &mut out);
        assert_eq!(out, frames(&label.field(3)));
        let updates = windows.take_updates(Waker::noop());
        assert_eq!(Vec::from_iter(updates), [(3, 3)]);
    }

    #[test]
    fn an_endless_header_block_is_not_buffered_forever() {
        let (mut rewriter, mut out) = (Rewriter::for_http2(), Vec::new());
        rewriter.feed(PREFACE, &mut out);
        rewriter.feed(&frame(HEADERS, 0, 1, BEFORE), &mut out);
        for _ in 0..300 {
            rewriter.feed(&frame(CONTINUATION, 0, 1, &[0; 16_000]), &mut out);
        }
        assert!(rewriter.held.is_empty());
    }

    proptest! {
        #[test]
        fn rewriter_output_does_not_depend_on_how_the_input_is_split(
            frames in prop::collection::vec(
                (prop::sample::select(vec![0, HEADERS, CONTINUATION]), any::<u8>(), any::<Vec<u8>>()),
                0..6,
            ),
            piece in 1_usize..64,
        ) {
            let frames = frames.iter().map(|(kind, flags, payload)| frame(*kind, *flags, 1, payload));
            let frames: Vec<u8> = frames.flatten().collect();
            prop_assert_eq!(rewritten(&frames, piece), rewritten(&frames, usize::MAX));
        }
    }
}
