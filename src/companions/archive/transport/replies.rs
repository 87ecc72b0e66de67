//! Repairs replies that object_store would reject or explain badly: ranges, and the wrong region.

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderValue, RANGE};
use http::{HeaderMap, Response, StatusCode};
use std::ops::Range;

/// The error codes with which stores reject a request that is meant for another region.
const REGION_CODES: [&str; 5] = [
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
    "InvalidRegion",
    "PermanentRedirect",
    "TemporaryRedirect",
];

/// Parses `FIRST-LAST`.
fn span(text: &str) -> Option<Range<u64>> {
    let (first, last) = text.split_once('-')?;
    let span = first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?;
    (!span.is_empty()).then_some(span)
}

pub(super) fn requested_range(headers: &HeaderMap) -> Option<Range<u64>> {
    span(headers.get(RANGE)?.to_str().ok()?.strip_prefix("bytes=")?)
}

/// The range that a reply claims to hold, and the size of the whole object.
fn content_range(value: &HeaderValue) -> Option<(Range<u64>, u64)> {
    let text = value.to_str().ok()?.trim().strip_prefix("bytes ")?;
    let (range, size) = text.split_once('/')?;
    Some((span(range)?, size.parse().ok()?))
}

/// Turns a successful reply into a 206 with exactly the wanted bytes. Some stores answer a range with 200, and some
/// send the whole object.
pub(super) fn cut_to_range(reply: &mut Response<Bytes>, wanted: &Range<u64>) -> anyhow::Result<()> {
    let bytes = reply.body().len() as u64;
    let wrong = || {
        format!(
            "the store answered a request for the bytes {}-{} with other bytes",
            wanted.start,
            wanted.end - 1
        )
    };
    let (sent, size, end) = match reply.headers().get(CONTENT_RANGE) {
        Some(value) => {
            let (sent, size) = content_range(value).with_context(wrong)?;
            (sent, size, wanted.end.min(size))
        }
        // Without `Content-Range`, treat the body as the whole object. A body that ends before `wanted.end` is
        // rejected, because it could also be just the requested part.
        None => (0..bytes, bytes, wanted.end),
    };
    let is_covered = sent.start <= wanted.start && wanted.start < end && end <= sent.end;
    ensure!(is_covered && sent.end - sent.start == bytes, wrong());
    let inside = usize::try_from(wanted.start - sent.start)?..usize::try_from(end - sent.start)?;
    let range = HeaderValue::try_from(format!("bytes {}-{}/{size}", wanted.start, end - 1))?;
    reply.headers_mut().insert(CONTENT_RANGE, range);
    reply
        .headers_mut()
        .insert(CONTENT_LENGTH, inside.len().into());
    *reply.body_mut() = reply.body().slice(inside);
    *reply.status_mut() = StatusCode::PARTIAL_CONTENT;
    Ok(())
}

/// The text of an element in a store's error.
pub(super) fn error_field<'b>(body: &'b [u8], name: &str) -> Option<&'b str> {
    let rest = str::from_utf8(body)
        .ok()?
        .split_once(&format!("<{name}>"))?
        .1;
    Some(rest.split_once('<')?.0)
}

/// If a rejection names another region than the one that was used, replaces it by an error that says what to set.
pub(super) fn name_the_region(reply: &mut Response<Bytes>, used: &str) {
    let code = error_field(reply.body(), "Code");
    let header = reply.headers().get("x-amz-bucket-region");
    let region = header
        .and_then(|it| it.to_str().ok())
        .or_else(|| error_field(reply.body(), "Region"));
    let is_name = |it: &&str| {
        !it.is_empty()
            && it
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
    };
    let is_about_region = [301, 307, 400].contains(&reply.status().as_u16())
        && code.is_none_or(|it| REGION_CODES.contains(&it));
    if let Some(region) = region
        .filter(is_name)
        .filter(|it| is_about_region && *it != used)
    {
        let error = format!(
            "<Error><Code>{}</Code><Message>the bucket is in the region {region}, not {used}: set AWS_REGION={region}</Message></Error>",
            code.unwrap_or("WrongRegion")
        );
        *reply.body_mut() = error.into();
        // object_store drops the body of a redirect.
        *reply.status_mut() = StatusCode::BAD_REQUEST;
    }
}
