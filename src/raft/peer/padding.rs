//! Padded calls, which detect a link that loses large packets. The padding is a header, so it is safe to send to any
//! release: one that doesn't echo it just ignores it.

use tonic::{Request, Response};

const HEADER: &str = "quorate-padding";
/// More than a jumbo frame holds, and less than the peer port's limit for headers.
const PADDING_BYTES: usize = 9500;

pub fn padded<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    // HTTP/2's header compression can't shorten an X.
    if let Ok(padding) = "X".repeat(PADDING_BYTES).parse() {
        request.metadata_mut().insert(HEADER, padding);
    }
    request
}

/// Pads the response like its request, because a link can lose large packets in one direction only.
pub(super) fn echo<T, U>(request: &Request<T>, mut response: Response<U>) -> Response<U> {
    if let Some(padding) = request.metadata().get(HEADER) {
        response.metadata_mut().insert(HEADER, padding.clone());
    }
    response
}
