//! Tells a request's handler which stream the request is on.
//!
//! hyper doesn't reveal that, so we [add a header](super::authority) before hyper reads the request.

use http::{HeaderName, Request};

const HEADER: HeaderName = HeaderName::from_static("quorate-stream");

/// Writes and reads the header.
#[derive(Clone, Copy)]
pub(super) struct Label {
    /// Part of the header, so that a client can't forge it.
    pub(super) secret: u64,
}

impl Label {
    /// The header as an HPACK field that doesn't enter the compression table.
    pub(super) fn field(self, stream: u32) -> Vec<u8> {
        format!("\0\x0equorate-stream\x19{:016x}-{stream:08x}", self.secret).into_bytes()
    }

    /// Removes the header, and returns the stream's ID. Returns `None` for a request that arrived in one piece, because
    /// such requests don't get the header.
    pub(super) fn take<B>(self, request: &mut Request<B>) -> Option<u32> {
        // Take the last value, because ours comes last if the client has sent this header too.
        let value = request.headers().get_all(HEADER).iter().next_back()?;
        let (secret, stream) = value.to_str().ok()?.split_once('-')?;
        if u64::from_str_radix(secret, 16) != Ok(self.secret) {
            return None;
        }
        let stream = u32::from_str_radix(stream, 16).ok()?;
        request.headers_mut().remove(HEADER);
        Some(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_header_names_a_stream() {
        let label = Label { secret: 7 };
        let take = |value: &[u8]| {
            let request = Request::builder().header(HEADER, value);
            label.take(&mut request.body(()).unwrap())
        };
        let field = label.field(3);
        assert_eq!(usize::from(field[16]), field[17..].len());
        assert_eq!(take(&field[17..]), Some(3));
        assert_eq!(take(b"00000003"), None);
        assert_eq!(take(b"0000000000000008-00000003"), None);
    }
}
