//! Reads one direction of an HTTP/1 connection (RFC 9112), without taking part in it.

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes, BytesMut};

/// The longest head, or line of a chunked body.
const LINES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) enum Part {
    Head(Head),
    Body(Bytes),
    End,
}

/// A request's or a response's first line and headers.
#[derive(Debug)]
pub(super) struct Head(String);

impl Head {
    /// A request's path, or a response's status.
    pub(super) fn subject(&self) -> &str {
        self.0.split([' ', '?', '\r']).nth(1).unwrap_or_default()
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let mut fields = self.0.lines().skip(1).filter_map(|it| it.split_once(':'));
        Some(fields.find(|it| it.0.eq_ignore_ascii_case(name))?.1.trim())
    }

    /// What follows this head. `is_bodiless` is set for a response to HEAD.
    fn body(&self, is_bodiless: bool) -> Result<Next> {
        let is_response = self.0.starts_with("HTTP/");
        let has_no_body = matches!(self.subject().as_bytes(), [b'1', ..] | b"204" | b"304");
        Ok(match self.get("content-length") {
            _ if is_response && (is_bodiless || has_no_body) => Next::Bytes(0),
            _ if self.get("transfer-encoding").is_some() => Next::ChunkSize,
            Some(length) => Next::Bytes(length.parse()?),
            // The body ends with the connection.
            None if is_response => Next::Bytes(usize::MAX),
            None => Next::Bytes(0),
        })
    }

    pub(super) fn is_head_request(&self) -> bool {
        self.0.starts_with("HEAD ")
    }
}

#[derive(Clone, Copy, Default)]
enum Next {
    #[default]
    Head,
    Bytes(usize),
    ChunkSize,
    Chunk(usize),
    ChunkEnd,
    Trailer,
}

#[derive(Default)]
pub(super) struct Parts {
    pub(super) unread: BytesMut,
    next: Next,
}

impl Parts {
    /// Takes the next part from the unread bytes, if it is there. `is_bodiless` is set if a response to HEAD is due.
    pub(super) fn take(&mut self, is_bodiless: bool) -> Result<Option<Part>> {
        loop {
            let end = match self.next {
                Next::Bytes(0) => {
                    self.next = Next::Head;
                    return Ok(Some(Part::End));
                }
                Next::Chunk(0) => {
                    self.next = Next::ChunkEnd;
                    continue;
                }
                Next::Bytes(ref mut left) | Next::Chunk(ref mut left) => {
                    let bytes = self.unread.split_to(self.unread.len().min(*left));
                    *left -= bytes.len();
                    return Ok((!bytes.is_empty()).then(|| Part::Body(bytes.freeze())));
                }
                Next::Head => &b"\r\n\r\n"[..],
                Next::ChunkSize | Next::ChunkEnd | Next::Trailer => b"\r\n",
            };
            let Some(length) = self.unread.windows(end.len()).position(|it| it == end) else {
                ensure!(self.unread.len() < LINES_MAX, "a line is too long");
                return Ok(None);
            };
            let text = String::from_utf8_lossy(&self.unread[..length]).into_owned();
            self.unread.advance(length + end.len());
            self.next = match self.next {
                Next::Head => {
                    let head = Head(text);
                    self.next = head.body(is_bodiless)?;
                    return Ok(Some(Part::Head(head)));
                }
                Next::ChunkSize => {
                    let size = text.split(';').next().context("no chunk size")?;
                    match usize::from_str_radix(size.trim(), 16)? {
                        0 => Next::Trailer,
                        size => Next::Chunk(size),
                    }
                }
                Next::Trailer if text.is_empty() => Next::Bytes(0),
                Next::Trailer => Next::Trailer,
                Next::ChunkEnd | Next::Bytes(_) | Next::Chunk(_) => Next::ChunkSize,
            };
        }
    }
}
