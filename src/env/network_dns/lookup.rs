//! Lookups with this machine's configuration.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of files and threads"
)]

use super::resolv_conf::ResolvConf;
use super::{hosts, query};
use std::net::{IpAddr, SocketAddr};
use std::{env, fs, io};
use tokio::task::spawn_blocking;

const HOSTS: &str = "/etc/hosts";

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Service {
    pub host: String,
    pub port: u16,
}

impl Service {
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// The addresses of a host, at least one.
///
/// # Errors
/// The host is unknown, or no name server answered.
pub async fn addresses_of(host: &str) -> io::Result<Vec<IpAddr>> {
    let name = host.to_owned();
    let local = spawn_blocking(move || hosts::addresses(&read(HOSTS), &name)).await?;
    if !local.is_empty() {
        return Ok(local);
    }
    let reason = match query::addresses(&resolv_conf().await?, host).await {
        Ok(found) if found.is_empty() => "no such host".to_owned(),
        Ok(found) => return Ok(found),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("lookup {host}: {reason}")))
}

/// The names that `/etc/hosts` has for an address, if any.
///
/// # Errors
/// The runtime is shutting down.
pub async fn local_names_of(address: IpAddr) -> io::Result<Vec<String>> {
    Ok(spawn_blocking(move || hosts::names(&read(HOSTS), address)).await?)
}

/// The names that DNS has for an address, if any.
///
/// # Errors
/// No name server answered.
pub async fn names_of(address: IpAddr) -> io::Result<Vec<String>> {
    if address.is_loopback() {
        return Ok(vec!["localhost".to_owned()]);
    }
    query::names(&resolv_conf().await?, address).await
}

/// The SRV records of a name, if any. `nameserver` replaces this machine's name servers.
///
/// # Errors
/// No name server answered.
pub async fn services(name: &str, nameserver: Option<SocketAddr>) -> io::Result<Vec<Service>> {
    let mut conf = resolv_conf().await?;
    if let Some(server) = nameserver {
        conf.servers = vec![server];
    }
    query::services(&conf, name).await
}

async fn resolv_conf() -> io::Result<ResolvConf> {
    let conf = spawn_blocking(|| {
        let mut text = read("/etc/resolv.conf");
        for (variable, keyword) in [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")] {
            if let Ok(value) = env::var(variable) {
                text.push_str(&format!("\n{keyword} {value}"));
            }
        }
        let index_of = |interface: &str| read(&format!("/sys/class/net/{interface}/ifindex"));
        ResolvConf::parse(&text, &read("/proc/sys/kernel/hostname"), index_of)
    });
    Ok(conf.await?)
}

/// An unreadable file counts as empty, as it does for glibc.
fn read(path: &str) -> String {
    let bytes = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes)
        .trim_start_matches('\u{feff}')
        .trim()
        .to_owned()
}
