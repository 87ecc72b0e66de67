//! Endpoints as people type them.

use crate::env::network::{secure_address, without_security};
use http::Uri;

/// Where to dial an endpoint: `host:port`, or `unix:` and the path of a socket. `http://` may be there or
/// not, in any case; without a host it is this machine. `https` and `unixs` are marked as [`secure_address`] does, for a
/// network that speaks TLS.
///
/// # Errors
/// Why it cannot be dialled at all.
pub fn address(endpoint: &str) -> Result<String, &'static str> {
    let endpoint = endpoint.trim();
    if let Some(place) = without_security(endpoint) {
        let place = address(place)?;
        return Ok(secure_address(without_security(&place).unwrap_or(&place)));
    }
    let (scheme, rest) = match endpoint.split_once("://") {
        Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest),
        // As gRPC writes sockets.
        None => match endpoint.split_once(':') {
            Some((scheme @ ("unix" | "unixs"), rest)) => (scheme.to_owned(), rest),
            _ => ("http".to_owned(), endpoint),
        },
    };
    match scheme.as_str() {
        "http" => tcp(rest),
        "https" => tcp(rest).map(|address| secure_address(&address)),
        "unix" | "unixs" if rest.is_empty() => Err("missing socket path"),
        "unix" => Ok(format!("unix:{rest}")),
        "unixs" => Ok(secure_address(&format!("unix:{rest}"))),
        _ => Err("unknown scheme"),
    }
}

/// The same endpoint, which is reached by TLS if it `is_secure` and has no scheme that says how.
pub fn with_scheme(endpoint: &str, is_secure: bool) -> String {
    let endpoint = endpoint.trim();
    let is_bare = !endpoint.contains("://") && !endpoint.starts_with("unix");
    match is_secure && is_bare {
        true => format!("https://{endpoint}"),
        false => endpoint.to_owned(),
    }
}

fn tcp(rest: &str) -> Result<String, &'static str> {
    let authority = rest.split('/').next().unwrap_or_default();
    let authority = match authority.strip_prefix(':') {
        Some(port) => format!("localhost:{port}"),
        None => authority.to_owned(),
    };
    let uri = format!("http://{authority}").parse::<Uri>();
    let is_address = uri.is_ok_and(|uri| {
        uri.host().is_some_and(|host| !host.is_empty()) && uri.port_u16().is_some()
    });
    match is_address && !authority.contains('@') {
        true => Ok(authority),
        false => Err("expected host:port"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_endpoint_may_be_written_in_many_ways() {
        for (typed, dialled) in [
            ("a:1", "a:1"),
            (" http://a:1\n", "a:1"),
            ("HTTP://a:1/", "a:1"),
            ("tls:2379", "tls:2379"),
            (":2379", "localhost:2379"),
            ("http://:2379", "localhost:2379"),
            ("[::1]:2379", "[::1]:2379"),
            ("unix:///run/etcd.sock", "unix:/run/etcd.sock"),
            ("unix:/run/etcd.sock", "unix:/run/etcd.sock"),
            ("unix:etcd.sock", "unix:etcd.sock"),
            // What etcd's own tests call a socket.
            ("unix://localhost:1", "unix:localhost:1"),
        ] {
            assert_eq!(address(typed).as_deref(), Ok(dialled), "{typed}");
        }
        for (typed, dialled) in [
            ("https://a:1", "a:1"),
            ("HTTPS://:2379/", "localhost:2379"),
            ("unixs:///run/etcd.sock", "unix:/run/etcd.sock"),
            ("unixs:/run/etcd.sock", "unix:/run/etcd.sock"),
        ] {
            assert_eq!(address(typed), Ok(secure_address(dialled)), "{typed}");
        }
        for (typed, why) in [
            ("https://a", "expected host:port"),
            ("unixs://", "missing socket path"),
            ("ftp://a:1", "unknown scheme"),
            ("a", "expected host:port"),
            ("a b:1", "expected host:port"),
            ("root:secret@a:1", "expected host:port"),
            ("a:70000", "expected host:port"),
            ("unix://", "missing socket path"),
            ("", "expected host:port"),
        ] {
            assert_eq!(address(typed), Err(why), "{typed}");
        }
    }

    proptest! {
        #[test]
        fn whatever_is_typed_is_an_address_or_a_reason(typed in "\\PC{0,12}|[a-z:/@.\\[\\]0-9 ]{0,16}") {
            if let Ok(dialled) = address(&typed) {
                // An address is an endpoint too, and the same one.
                prop_assert_eq!(address(&dialled), Ok(dialled.clone()));
                prop_assert!(dialled.contains(':'));
            }
        }
    }
}
