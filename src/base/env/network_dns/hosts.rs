//! The answers that need no name server: numeric hosts, hosts(5) and `localhost`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::SplitWhitespace;

pub(super) fn addresses(file: &str, host: &str) -> Vec<IpAddr> {
    if let Some(address) = host.parse().ok().or_else(|| short_ipv4(host)) {
        return vec![address];
    }
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let is_host = |name: &str| name.trim_end_matches('.').eq_ignore_ascii_case(&host);
    let found: Vec<_> = entries(file)
        .filter_map(|(address, mut names)| names.any(is_host).then_some(address))
        .collect();
    // Some distributions ship an empty hosts file and rely on a name service module for the `localhost` names (RFC
    // 6761).
    if found.is_empty() && host.rsplit('.').next() == Some("localhost") {
        return vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    }
    found
}

pub(super) fn names(file: &str, address: IpAddr) -> Vec<String> {
    entries(file)
        .filter(|(listed, _)| listed.to_canonical() == address)
        .flat_map(|(_, names)| names.map(str::to_owned))
        .collect()
}

fn entries(file: &str) -> impl Iterator<Item = (IpAddr, SplitWhitespace<'_>)> {
    file.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        Some((words.next()?.parse().ok()?, words))
    })
}

/// Shorthands such as `127.1` and `0`, which leave out the zeros before the last number.
fn short_ipv4(host: &str) -> Option<IpAddr> {
    let zeros = "0.".repeat(3_usize.checked_sub(host.matches('.').count())?);
    let (head, last) = host.split_at(host.rfind('.').map_or(0, |dot| dot + 1));
    format!("{head}{zeros}{last}").parse().ok()
}
