//! Checks that a peer connects from an address in its certificate, so that a stolen certificate is useless elsewhere.

use super::certificate::Certificate;
use crate::env::network::BoxFuture;
use crate::env::network_dns;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a successful address check is cached. A peer that gave up during a slow lookup is then accepted on its next
/// attempt.
const MATCH_LIFETIME: Duration = Duration::from_secs(60);
const MATCHES_MAX: usize = 1024;
/// The timeout for name lookups. It is shorter than the handshake timeout, so that the log shows the real reason for
/// the rejection.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// Remembers when each address last matched the names of a certificate.
#[derive(Default)]
pub(super) struct AddressCheck(Mutex<HashMap<(IpAddr, Vec<String>), Instant>>);

impl AddressCheck {
    /// Follows etcd's rules. Callers on a Unix socket have no address to check.
    pub(super) async fn check(
        &self,
        caller: &str,
        certificate: &Certificate,
    ) -> Result<(), String> {
        let Ok(caller) = caller.parse::<SocketAddr>() else {
            return Ok(());
        };
        let hosts = (&certificate.dns_names[..], &certificate.addresses[..]);
        self.check_by(&System, caller.ip().to_canonical(), hosts)
            .await
    }

    async fn check_by(
        &self,
        resolver: &dyn Resolver,
        caller: IpAddr,
        (dns_names, addresses): (&[String], &[IpAddr]),
    ) -> Result<(), String> {
        if addresses.contains(&caller) || (addresses.is_empty() && dns_names.is_empty()) {
            return Ok(());
        }
        if dns_names.is_empty() {
            let valid: Vec<_> = addresses.iter().map(ToString::to_string).collect();
            let valid = valid.join(", ");
            return Err(format!(
                "x509: certificate is valid for {valid}, not {caller}"
            ));
        }
        let key = (caller, dns_names.to_vec());
        if self
            .0
            .lock()
            .get(&key)
            .is_some_and(|at| at.elapsed() < MATCH_LIFETIME)
        {
            return Ok(());
        }
        match_names(resolver, caller, dns_names).await?;
        let mut matches = self.0.lock();
        if matches.len() >= MATCHES_MAX {
            matches.clear();
        }
        matches.insert(key, Instant::now());
        Ok(())
    }
}

/// Resolves names to addresses and back.
trait Resolver: Sync {
    fn local_names(&self, address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>>;
    fn names(&self, address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>>;
    fn addresses<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>>;
}

struct System;

impl Resolver for System {
    fn local_names(&self, address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(network_dns::local_names_of(address))
    }

    fn names(&self, address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(network_dns::names_of(address))
    }

    fn addresses<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        Box::pin(network_dns::addresses_of(name))
    }
}

/// Checks the caller's address against the certificate's names. Tries `/etc/hosts`, then all reverse and forward
/// lookups in parallel. The first match is enough.
async fn match_names(
    resolver: &dyn Resolver,
    caller: IpAddr,
    dns_names: &[String],
) -> Result<(), String> {
    let has_name = |names: Vec<String>| names.iter().any(|name| is_one_of(name, dns_names));
    let has_caller = |found: Vec<IpAddr>| found.iter().any(|ip| ip.to_canonical() == caller);
    if resolver.local_names(caller).await.is_ok_and(has_name) {
        return Ok(());
    }
    let mut lookups = FuturesUnordered::new();
    lookups.push(resolver.names(caller).map_ok(has_name).boxed());
    for name in dns_names.iter().filter(|name| !name.starts_with('*')) {
        lookups.push(resolver.addresses(name).map_ok(has_caller).boxed());
    }
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let mut failure = None;
    while let Ok(Some(outcome)) = timeout_at(deadline, lookups.next()).await {
        match outcome {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) => failure = Some(error),
        }
    }
    if !lookups.is_empty() {
        failure = Some(io::Error::other("DNS did not respond"));
    }
    let why = failure
        .map(|error| format!(" ({error})"))
        .unwrap_or_default();
    let caller = caller.to_string();
    Err(format!(
        "tls: {caller:?} does not match any of DNSNames {dns_names:?}{why}"
    ))
}

/// Whether `name` matches one of the patterns. Here a wildcard matches any number of DNS labels.
fn is_one_of(name: &str, patterns: &[String]) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    patterns.iter().any(|pattern| {
        let pattern = pattern.trim_end_matches('.').to_ascii_lowercase();
        match pattern.strip_prefix('*') {
            Some(end) => name.len() > end.len() && name.ends_with(end),
            None => name == pattern,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mock resolver with a few fixed names.
    struct MockResolver;

    impl Resolver for MockResolver {
        fn local_names(&self, _: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>> {
            Box::pin(async { Ok(vec!["alias".to_owned()]) })
        }

        fn names(&self, address: IpAddr) -> BoxFuture<'_, io::Result<Vec<String>>> {
            if address == IpAddr::from([10, 0, 0, 3]) {
                return Box::pin(std::future::pending());
            }
            let is_known = address == IpAddr::from([10, 0, 0, 1]);
            let names = is_known.then(|| "m-0.etcd.default.svc.".to_owned());
            Box::pin(async move { Ok(names.into_iter().collect()) })
        }

        fn addresses<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
            Box::pin(async move {
                match name {
                    "b.com" => Ok(vec![IpAddr::from([10, 0, 0, 3])]),
                    "silent.com" => std::future::pending().await,
                    _ => Err(io::Error::other("no such host")),
                }
            })
        }
    }

    async fn judge(caller: [u8; 4], names: &[&str], addresses: &[[u8; 4]]) -> String {
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        let addresses: Vec<_> = addresses.iter().copied().map(IpAddr::from).collect();
        let check = AddressCheck::default();
        let judged = check
            .check_by(&MockResolver, caller.into(), (&names, &addresses))
            .await;
        judged.err().unwrap_or_else(|| "in".to_owned())
    }

    #[tokio::test]
    async fn peer_address_must_match_its_certificate() {
        let here = [10, 0, 0, 1];
        assert_eq!(judge(here, &[], &[]).await, "in");
        assert_eq!(judge(here, &["b.com"], &[here]).await, "in");
        assert_eq!(
            judge(here, &[], &[[10, 9, 9, 9]]).await,
            "x509: certificate is valid for 10.9.9.9, not 10.0.0.1"
        );
        assert_eq!(judge(here, &["M-0.etcd.default.svc"], &[]).await, "in");
        assert_eq!(judge(here, &["*.svc"], &[]).await, "in");
        assert_eq!(judge([10, 0, 0, 3], &["b.com"], &[]).await, "in");
        assert_eq!(
            judge([10, 0, 0, 2], &["b.com"], &[]).await,
            r#"tls: "10.0.0.2" does not match any of DNSNames ["b.com"]"#
        );
        assert_eq!(
            judge([10, 0, 0, 2], &["c.com", "*.svc"], &[]).await,
            r#"tls: "10.0.0.2" does not match any of DNSNames ["c.com", "*.svc"] (no such host)"#
        );
    }

    #[tokio::test]
    async fn unanswered_dns_lookup_does_not_block_a_match_on_another_name() {
        assert_eq!(
            judge([10, 0, 0, 3], &["silent.com", "b.com"], &[]).await,
            "in"
        );
        assert_eq!(judge([10, 0, 0, 3], &["alias"], &[]).await, "in");
    }

    #[tokio::test]
    async fn successful_address_check_is_cached_for_a_minute() {
        let (check, names) = (AddressCheck::default(), ["*.svc".to_owned()]);
        let (known, forgotten) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let admits = async |caller| {
            check
                .check_by(&MockResolver, caller, (&names, &[]))
                .await
                .is_ok()
        };
        assert!(admits(known).await);
        assert!(!admits(forgotten).await);
        let matched = check.0.lock()[&(known, names.to_vec())];
        for (at, is_admitted) in [(matched, true), (matched - MATCH_LIFETIME, false)] {
            check.0.lock().insert((forgotten, names.to_vec()), at);
            assert_eq!(admits(forgotten).await, is_admitted);
        }
    }
}
