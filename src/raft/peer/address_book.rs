//! The addresses at which a member is dialed. A local override takes precedence over the replicated peer URLs. The
//! cluster tests use overrides to route connections through their proxies, and an operator can use one to work around a
//! wrong advertised URL.

use quorate_base::env::network::{secure_address, without_security};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    /// Advertised peer URL -> `host:port`.
    overrides: BTreeMap<String, String>,
}

impl AddressBook {
    pub fn new(overrides: BTreeMap<String, String>) -> Self {
        Self { overrides }
    }

    /// Every address at which a member with these peer URLs might respond, with TLS addresses first.
    pub fn addresses(&self, peer_urls: &[String]) -> Vec<String> {
        let secured = |url: &str, address: &str| match url.starts_with("https:") {
            true => secure_address(address),
            false => address.to_owned(),
        };
        let overrides = peer_urls.iter();
        let overrides = overrides.filter_map(|url| Some(secured(url, self.overrides.get(url)?)));
        let mut addresses: Vec<_> = overrides.collect();
        if addresses.is_empty() {
            addresses.extend(peer_urls.iter().filter_map(|url| address(url)));
        }
        addresses.sort_by_key(|address| without_security(address).is_none());
        addresses
    }
}

/// `http://host:port/` -> `host:port`; `unix:///run/peer.sock` -> `unix:/run/peer.sock`.
fn address(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let place = match scheme {
        "http" | "https" => rest.split('/').next()?.to_owned(),
        "unix" | "unixs" => format!("unix:{rest}"),
        _ => return None,
    };
    match scheme {
        _ if rest.is_empty() || place.is_empty() => None,
        "https" | "unixs" => Some(secure_address(&place)),
        _ => Some(place),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_override_takes_precedence_over_the_replicated_address() {
        let book = AddressBook::new([("http://b:2380".into(), "127.0.0.1:9".into())].into());
        let addresses = |urls: &[&str]| {
            let urls: Vec<_> = urls.iter().map(ToString::to_string).collect();
            book.addresses(&urls)
        };
        assert_eq!(
            addresses(&["http://a:2380", "http://b:2380"]),
            ["127.0.0.1:9"]
        );
        assert_eq!(
            addresses(&["http://a:2380/", "http://c:1"]),
            ["a:2380", "c:1"]
        );
        assert_eq!(addresses(&["unix:///run/a"]), ["unix:/run/a"]);
        assert!(addresses(&["ftp://a:2380"]).is_empty());
        // A member can have both HTTP and HTTPS URLs while the cluster is migrating to TLS.
        assert_eq!(
            addresses(&["http://a:2380", "https://a:2380"]),
            ["tls://a:2380", "a:2380"]
        );
    }
}
