//! The checks that Go's HTTP server makes before routing. It rejects a request without a host, and redirects a
//! non-canonical path to the clean one. Probes whose base URL ends in a slash rely on the redirect.

use super::response;
use crate::api::HttpBody;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue, LOCATION};
use http::{HeaderMap, Method, Request, Response, StatusCode, Version};

/// Rejects an HTTP/1.1 request whose `Host` header is missing, repeated or malformed.
pub(super) fn check_host<B>(request: &Request<B>) -> Result<(), Box<Response<HttpBody>>> {
    if request.version() != Version::HTTP_11 {
        return Ok(());
    }
    let Some(why) = host_is_wrong(request.headers()) else {
        return Ok(());
    };
    let text = format!("400 Bad Request{why}");
    let mut response = response::whole(StatusCode::BAD_REQUEST, response::TEXT, text);
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(CONNECTION, close);
    Err(Box::new(response))
}

fn host_is_wrong(headers: &HeaderMap) -> Option<&'static str> {
    let mut hosts = headers.get_all(HOST).iter();
    let Some(host) = hosts.next() else {
        return Some(": missing required Host header");
    };
    if hosts.next().is_some() {
        return Some("");
    }
    // Go's `ValidHostHeader`: the characters allowed in a host, a port and a bracketed address.
    let may_be = |byte: &u8| byte.is_ascii_alphanumeric() || b"!$%&'()*+,-.:;=[]_~".contains(byte);
    let is_valid = host.as_bytes().iter().all(may_be);
    (!is_valid).then_some(": malformed Host header")
}

/// Redirects the client if the path is not clean.
pub(super) fn check_clean<B>(request: &Request<B>) -> Result<(), Box<Response<HttpBody>>> {
    let path = request.uri().path();
    let clean = clean(path);
    if clean == path || request.method() == Method::CONNECT {
        return Ok(());
    }
    let target = match request.uri().query() {
        Some(query) => format!("{clean}?{query}"),
        None => clean,
    };
    let status = StatusCode::TEMPORARY_REDIRECT;
    let mut response = match *request.method() {
        Method::GET => {
            let shown = target.replace('&', "&amp;").replace('<', "&lt;");
            let shown = shown.replace('>', "&gt;").replace('"', "&#34;");
            let shown = shown.replace('\'', "&#39;");
            let page = format!("<a href=\"{shown}\">Temporary Redirect</a>.\n\n");
            response::whole(status, HTML, page)
        }
        Method::HEAD => response::whole(status, HTML, ""),
        _ => {
            let mut response = response::whole(status, HTML, "");
            response.headers_mut().remove(CONTENT_TYPE);
            response
        }
    };
    // This can't fail, because every valid path is a valid header value.
    if let Ok(target) = HeaderValue::from_str(&target) {
        response.headers_mut().insert(LOCATION, target);
    }
    Err(Box::new(response))
}

const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");

/// Like Go's `path.Clean` for an absolute path, but keeps a trailing slash.
fn clean(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    let mut clean = format!("/{}", parts.join("/"));
    if path.ends_with('/') && clean != "/" {
        clean.push('/');
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_cleaned_as_go_does_it() {
        for (path, expected) in [
            ("/health", "/health"),
            ("//health", "/health"),
            ("/a/.././health", "/health"),
            ("/..//", "/"),
            ("", "/"),
            ("//nothing//", "/nothing/"),
            ("/a/..", "/"),
            ("/v3//kv/range", "/v3/kv/range"),
        ] {
            assert_eq!(clean(path), expected, "{path}");
        }
    }

    #[test]
    fn redirect_never_points_to_another_host() {
        let request = Request::get("http://member//other.example/x?a='b").body(());
        let response = check_clean(&request.unwrap()).unwrap_err();
        assert_eq!(response.headers()[LOCATION], "/other.example/x?a='b");
    }
}
