//! The page's static files. They are embedded in the binary, and nothing is loaded from other hosts.
//!
//! Browsers cache them and revalidate on every load. The entity tags change with the contents, so upgrades take effect
//! at once.

mod parts;

use super::super::response;
use crate::api::HttpBody;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzEncoder;
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, ETAG, HeaderMap, HeaderName, HeaderValue,
    IF_NONE_MATCH, VARY,
};
use http::{Response, StatusCode};
use quorate_base::sha256::Sha256;
use std::io::Read;
use std::sync::LazyLock;

struct File {
    /// The path relative to `/ui/`.
    name: &'static str,
    content_type: HeaderValue,
    text: &'static str,
    gzipped: Option<Bytes>,
    /// The entity tag. It is weak, because both encodings share it.
    tag: String,
}

static FILES: LazyLock<[File; 3]> = LazyLock::new(|| {
    [
        File::new("", "text/html; charset=utf-8", parts::INDEX),
        File::new("assets/page.css", "text/css; charset=utf-8", parts::STYLE),
        File::new(
            "assets/page.js",
            "text/javascript; charset=utf-8",
            parts::SCRIPT,
        ),
    ]
});

impl File {
    fn new(name: &'static str, content_type: &'static str, text: &'static str) -> Self {
        let sum = Sha256::digest(text.as_bytes());
        let digits: String = sum[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        let mut gzipped = Vec::new();
        let read = GzEncoder::new(text.as_bytes(), Compression::fast()).read_to_end(&mut gzipped);
        Self {
            name,
            content_type: HeaderValue::from_static(content_type),
            text,
            gzipped: read.ok().map(|_| gzipped.into()),
            tag: format!("W/\"{digits}\""),
        }
    }
}

/// The response for one of the files, or `None` if there is no such file.
pub fn file(name: &str, asked: &HeaderMap) -> Option<Response<HttpBody>> {
    let file = FILES.iter().find(|file| file.name == name)?;
    let lists = |header: HeaderName, wanted: &str| {
        let list = asked.get(header).and_then(|list| list.to_str().ok());
        list.is_some_and(|list| list.split(',').any(|item| item.trim() == wanted))
    };
    let content_type = file.content_type.clone();
    let mut response = match &file.gzipped {
        _ if lists(IF_NONE_MATCH, &file.tag) => {
            response::whole(StatusCode::NOT_MODIFIED, content_type, "")
        }
        Some(gzipped) if lists(ACCEPT_ENCODING, "gzip") => {
            let mut response = response::whole(StatusCode::OK, content_type, gzipped.clone());
            let gzip = HeaderValue::from_static("gzip");
            response.headers_mut().insert(CONTENT_ENCODING, gzip);
            response
        }
        _ => response::whole(StatusCode::OK, content_type, file.text),
    };
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(VARY, ACCEPT_ENCODING.into());
    if let Ok(tag) = HeaderValue::from_str(&file.tag) {
        headers.insert(ETAG, tag);
    }
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[test]
    fn cached_file_is_not_sent_again() {
        let mut asked = HeaderMap::new();
        let first = file("", &asked).unwrap();
        assert_eq!(first.status(), StatusCode::OK);
        asked.insert(IF_NONE_MATCH, first.headers()[ETAG].clone());
        let second = file("", &asked).unwrap();
        assert_eq!(second.status(), StatusCode::NOT_MODIFIED);
        asked.insert(IF_NONE_MATCH, HeaderValue::from_static("\"older\""));
        assert_eq!(file("", &asked).unwrap().status(), StatusCode::OK);
        assert!(file("assets/nothing.js", &asked).is_none());
    }

    #[tokio::test]
    async fn the_script_is_compressed_only_for_clients_that_accept_gzip() {
        let mut asked = HeaderMap::new();
        let plain = file("assets/page.js", &asked).unwrap();
        assert!(!plain.headers().contains_key(CONTENT_ENCODING));
        asked.insert(ACCEPT_ENCODING, HeaderValue::from_static("br, gzip"));
        let packed = file("assets/page.js", &asked).unwrap();
        assert_eq!(packed.headers()[CONTENT_ENCODING], "gzip");
        let packed = packed.into_body().collect().await.unwrap().to_bytes();
        assert!(packed.len() < parts::SCRIPT.len() / 2);
        let unpacked = std::io::read_to_string(flate2::read::GzDecoder::new(&*packed));
        assert_eq!(unpacked.unwrap(), parts::SCRIPT);
    }
}
