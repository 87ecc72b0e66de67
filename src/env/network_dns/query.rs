//! Queries to name servers. A name without records gives an empty list, not an error.

use super::Service;
use super::resolv_conf::ResolvConf;
use super::transport::exchange;
use crate::env::race::{HEAD_START, first_success};
use bytes::Bytes;
use domain::base::iana::Rcode;
use domain::base::{ParsedName, Rtype};
use domain::rdata::AllRecordData;
use futures_util::future::select;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::timeout;

type Name = domain::base::Name<Vec<u8>>;
type Record = AllRecordData<Bytes, ParsedName<Bytes>>;
type Answer = io::Result<Vec<Record>>;

pub(super) async fn addresses(conf: &ResolvConf, host: &str) -> io::Result<Vec<IpAddr>> {
    let records = search(conf, host, |name| ask_both_families(conf, name)).await?;
    let addresses = records.iter().filter_map(|record| match record {
        Record::A(record) => Some(IpAddr::V4(record.addr())),
        Record::Aaaa(record) => Some(IpAddr::V6(record.addr())),
        _ => None,
    });
    Ok(addresses.collect())
}

pub(super) async fn services(conf: &ResolvConf, name: &str) -> io::Result<Vec<Service>> {
    let records = search(conf, name, |name| ask(conf, name, Rtype::SRV)).await?;
    let services = records.iter().filter_map(|record| match record {
        Record::Srv(record) => Some(Service {
            host: record.target().to_string().trim_end_matches('.').to_owned(),
            port: record.port(),
        }),
        _ => None,
    });
    Ok(services.collect())
}

pub(super) async fn names(conf: &ResolvConf, address: IpAddr) -> io::Result<Vec<String>> {
    let name = Name::reverse_from_addr(address).map_err(io::Error::other)?;
    let records = ask(conf, name, Rtype::PTR).await?;
    let names = records.iter().filter_map(|record| match record {
        Record::Ptr(record) => Some(record.ptrdname().to_string()),
        _ => None,
    });
    Ok(names.collect())
}

/// The records of the first candidate for `name` that has any. Servers often refuse the candidates
/// outside their own zones, so a refusal counts only if no candidate got an answer.
async fn search<F: Future<Output = Answer>>(
    conf: &ResolvConf,
    name: &str,
    ask: impl Fn(Name) -> F,
) -> Answer {
    let (mut outcome, mut timed_out) = (None, None);
    for candidate in conf.candidates(name) {
        // A search domain can make a name too long.
        let Ok(candidate) = candidate.parse() else {
            continue;
        };
        match ask(candidate).await {
            Ok(records) if records.is_empty() => outcome = Some(Ok(records)),
            Ok(records) => return Ok(records),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => timed_out = Some(Err(error)),
            Err(error) => outcome = outcome.or(Some(Err(error))),
        }
    }
    timed_out.or(outcome).unwrap_or(Ok(Vec::new()))
}

async fn ask_both_families(conf: &ResolvConf, name: Name) -> Answer {
    let [v4, v6] = [Rtype::A, Rtype::AAAA].map(|kind| Box::pin(ask(conf, name.clone(), kind)));
    let (first, second) = select(v4, v6).await.factor_first();
    match first {
        Ok(mut records) if !records.is_empty() => {
            // Some firewalls drop the queries for one family.
            if let Ok(Ok(more)) = timeout(HEAD_START, second).await {
                records.extend(more);
            }
            Ok(records)
        }
        _ => match second.await {
            Ok(records) if records.is_empty() => first,
            second => second,
        },
    }
}

/// Records count from whichever server has them first. A fallback server is often a public one that
/// doesn't know private names, so its "no such name" counts only after the others have failed.
async fn ask(conf: &ResolvConf, name: Name, kind: Rtype) -> Answer {
    let (name, is_unknown) = (&name, &AtomicBool::new(false));
    let mut attempts = 0;
    loop {
        let mut queries = Vec::new();
        for (rank, &server) in conf.servers.iter().enumerate() {
            queries.push(async move {
                let records = ask_server(conf, server, name, kind)
                    .await
                    .map_err(|error| {
                        io::Error::new(error.kind(), format!("name server {server}: {error}"))
                    })?;
                if rank > 0 && records.is_empty() {
                    is_unknown.store(true, Ordering::Relaxed);
                    return Err(io::ErrorKind::NotFound.into());
                }
                Ok(records)
            });
        }
        attempts += 1;
        match first_success(queries).await {
            Err(_) if is_unknown.load(Ordering::Relaxed) => return Ok(Vec::new()),
            Err(_) if attempts < conf.attempts => {}
            answer => return answer,
        }
    }
}

async fn ask_server(conf: &ResolvConf, server: SocketAddr, name: &Name, kind: Rtype) -> Answer {
    let answer = timeout(conf.timeout, exchange(server, name, kind, conf.uses_tcp)).await;
    let message = answer.map_err(|_| io::ErrorKind::TimedOut)??;
    match message.header().rcode() {
        Rcode::NOERROR => {}
        Rcode::NXDOMAIN => return Ok(Vec::new()),
        refusal => return Err(io::Error::other(format!("responded with {refusal}"))),
    }
    let mut records = Vec::new();
    for record in message.answer().map_err(io::Error::other)? {
        let record = record.map_err(io::Error::other)?;
        // The other records are the CNAMEs that lead to these.
        if record.rtype() == kind {
            let record = record.to_any_record::<Record>().map_err(io::Error::other)?;
            records.push(record.into_data());
        }
    }
    Ok(records)
}
