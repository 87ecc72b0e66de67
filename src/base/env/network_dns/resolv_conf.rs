//! resolv.conf(5), with glibc's defaults and limits.
//!
//! The parser in the `domain` crate stops at the first line it doesn't understand. This one skips
//! the line, as glibc does.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

const PORT: u16 = 53;
const SERVERS_MAX: usize = 3;

pub(super) struct ResolvConf {
    /// The name servers. Never empty.
    pub(super) servers: Vec<SocketAddr>,
    pub(super) timeout: Duration,
    pub(super) attempts: u32,
    pub(super) uses_tcp: bool,
    search: Vec<String>,
    ndots: usize,
}

impl ResolvConf {
    /// `index_of` gives the index of a network interface, for servers like `fe80::1%eth0`.
    pub(super) fn parse(file: &str, hostname: &str, index_of: fn(&str) -> String) -> Self {
        let own_domain = hostname
            .split_once('.')
            .map(|(_, domain)| domain.to_owned());
        let mut conf = Self {
            servers: Vec::new(),
            timeout: Duration::from_secs(5),
            attempts: 2,
            uses_tcp: false,
            search: own_domain.into_iter().collect(),
            ndots: 1,
        };
        for line in file.lines() {
            let mut words = line
                .split(['#', ';'])
                .next()
                .unwrap_or("")
                .split_whitespace();
            match words.next() {
                Some("nameserver") if conf.servers.len() < SERVERS_MAX => {
                    conf.servers
                        .extend(words.next().and_then(|word| server(word, index_of)));
                }
                Some("search" | "domain") => conf.search = words.map(str::to_owned).collect(),
                Some("options") => words.for_each(|option| conf.set(option)),
                _ => {}
            }
        }
        if conf.servers.is_empty() {
            conf.servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        conf
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u16>()) {
            ("ndots", Ok(dots)) => self.ndots = dots.min(15).into(),
            ("timeout", Ok(seconds)) => {
                self.timeout = Duration::from_secs(seconds.clamp(1, 30).into());
            }
            ("attempts", Ok(attempts)) => self.attempts = attempts.clamp(1, 5).into(),
            ("use-vc", _) => self.uses_tcp = true,
            _ => {}
        }
    }

    /// The full names that `name` can stand for, in the order to try them.
    pub(super) fn candidates(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let domains = self.search.iter().map(|domain| domain.trim_matches('.'));
        let mut names: Vec<_> = domains
            .filter(|domain| !domain.is_empty())
            .map(|domain| format!("{name}.{domain}."))
            .collect();
        let is_short = name.matches('.').count() < self.ndots;
        names.insert(if is_short { names.len() } else { 0 }, format!("{name}."));
        names
    }
}

fn server(word: &str, index_of: fn(&str) -> String) -> Option<SocketAddr> {
    let Some((address, zone)) = word.split_once('%') else {
        return Some(SocketAddr::new(word.parse().ok()?, PORT));
    };
    let scoped = |index: &str| format!("[{address}%{index}]:{PORT}").parse().ok();
    scoped(zone).or_else(|| scoped(&index_of(zone)))
}
