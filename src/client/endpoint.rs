//! Parses endpoints as users write them.

use http::Uri;
use quorate_base::env::network::{secure_address, without_security};

/// Converts an endpoint to the address to dial: `host:port`, or `unix:` and a socket path. The `http://` prefix is
/// optional and case-insensitive, and a missing host means localhost. `https` and `unixs` addresses are marked with
/// [`secure_address`], so that the network uses TLS.
pub fn address(endpoint: &str) -> Result<String, &'static str> {
    let endpoint = endpoint.trim();
    if let Some(place) = without_security(endpoint) {
        let place = address(place)?;
        return Ok(secure_address(without_security(&place).unwrap_or(&place)));
    }
    let (scheme, rest) = match endpoint.split_once("://") {
        Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest),
        // gRPC's syntax for Unix sockets has no slashes.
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

/// Adds `https://` to an endpoint without a scheme if `is_secure` is set.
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
    fn endpoint_parser_accepts_only_supported_syntaxes() {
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
            // etcd's own tests name their sockets like this.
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
        fn endpoint_parsing_is_idempotent(typed in "\\PC{0,12}|[a-z:/@.\\[\\]0-9 ]{0,16}") {
            if let Ok(dialled) = address(&typed) {
                // Parsing is idempotent.
                prop_assert_eq!(address(&dialled), Ok(dialled.clone()));
                prop_assert!(dialled.contains(':'));
            }
        }
    }
}
