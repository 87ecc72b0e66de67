//! Chooses the answer to use: the one from the first search domain and the first name server that has records.
//!
//! Later domains and servers are asked early, so that their answers are ready if they are needed. A name without records
//! gives an empty list, not an error.

use super::resolv_conf::ResolvConf;
use super::servers::{DnsRecord, Name, NameServers, QueryResult, Question, is_timeout};
use crate::env::race::HEAD_START;
use crate::env::tasks::spawn;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::time::{sleep, timeout};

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

#[derive(Clone)]
pub(super) struct Resolver {
    pub(super) conf: Arc<ResolvConf>,
    pub(super) servers: Arc<NameServers>,
}

impl Resolver {
    pub(super) async fn addresses(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let records = self.search(host, Question::Addresses).await?;
        let addresses = records.iter().filter_map(|record| match record {
            DnsRecord::A(record) => Some(IpAddr::V4(record.addr())),
            DnsRecord::Aaaa(record) => Some(IpAddr::V6(record.addr())),
            _ => None,
        });
        Ok(addresses.collect())
    }

    pub(super) async fn services(&self, name: &str) -> io::Result<Vec<Service>> {
        let records = self.search(name, Question::Services).await?;
        let services = records.iter().filter_map(|record| match record {
            DnsRecord::Srv(record) => Some(Service {
                host: record.target().to_string().trim_end_matches('.').to_owned(),
                port: record.port(),
            }),
            _ => None,
        });
        Ok(services.collect())
    }

    pub(super) async fn names(&self, address: IpAddr) -> io::Result<Vec<String>> {
        let name = Name::reverse_from_addr(address).map_err(io::Error::other)?;
        let records = self.ask(name, Question::Names).await?;
        let names = records.iter().filter_map(|record| match record {
            DnsRecord::Ptr(record) => Some(record.ptrdname().to_string()),
            _ => None,
        });
        Ok(names.collect())
    }

    /// Tries `name` with each search domain, and returns the records of the first candidate that has any. Servers often
    /// refuse names outside their own zones, so a refusal is reported only if no candidate got an answer.
    async fn search(&self, name: &str, question: Question) -> QueryResult {
        let mut queries = Vec::new();
        for candidate in self.conf.candidates(name) {
            // A search domain can make a name too long.
            queries.extend(candidate.parse().map(|name| self.ask(name, question)));
        }
        let answers = in_order(queries, |_, answer| has_records(answer)).await;
        let best = answers.into_iter().min_by_key(|answer| match answer {
            _ if has_records(answer) => 0,
            Err(error) if is_timeout(error) => 1,
            Ok(_) => 2,
            Err(_) => 3,
        });
        best.unwrap_or(Ok(Vec::new()))
    }

    /// Asks the name servers in order. A fallback server is often a public one that doesn't know private names, so its
    /// "no such name" is used only after the other servers have failed.
    async fn ask(&self, name: Name, question: Question) -> QueryResult {
        let mut attempt = 1;
        loop {
            let mut queries = Vec::new();
            for &server in &self.conf.servers {
                queries.push(self.ask_server(server, name.clone(), question, attempt == 1));
            }
            let is_final =
                |rank, answer: &QueryResult| has_records(answer) || (rank == 0 && answer.is_ok());
            let answers = in_order(queries, is_final).await.into_iter();
            let best = answers.min_by_key(|answer| (!has_records(answer), answer.is_err()));
            match best.unwrap_or(Ok(Vec::new())) {
                Err(_) if attempt < self.conf.attempts => attempt += 1,
                answer => return answer,
            }
        }
    }

    /// Asks one server. With `skips_silent`, a server that has recently been unresponsive is given only a short time if
    /// another one can answer. The query still runs to completion, because a late response shows that the server is
    /// back.
    async fn ask_server(
        &self,
        server: SocketAddr,
        name: Name,
        question: Question,
        skips_silent: bool,
    ) -> QueryResult {
        let Self { conf, servers } = self.clone();
        let mut query = spawn(async move { servers.ask(&conf, server, &name, question).await });
        if let Ok(answer) = timeout(HEAD_START, &mut query).await {
            return answer?;
        }
        let is_silent = |server: &SocketAddr| self.servers.is_silent(*server);
        if skips_silent && is_silent(&server) && !self.conf.servers.iter().all(is_silent) {
            let text = format!("name server {server}: not responding");
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        query.await?
    }
}

fn has_records(answer: &QueryResult) -> bool {
    answer.as_ref().is_ok_and(|records| !records.is_empty())
}

/// Returns the answers in query order, up to the first one for which `is_final` returns true, given its position. The
/// next query starts when a non-final answer arrives, or after a short delay.
async fn in_order(
    queries: Vec<impl Future<Output = QueryResult>>,
    is_final: impl Fn(usize, &QueryResult) -> bool,
) -> Vec<QueryResult> {
    let mut waiting = queries.into_iter();
    let mut running = FuturesOrdered::new();
    let mut answers = Vec::new();
    loop {
        running.extend(waiting.next());
        tokio::select! {
            biased;
            answer = running.next() => {
                let is_done = answer.as_ref().is_none_or(|it| is_final(answers.len(), it));
                answers.extend(answer);
                if is_done {
                    return answers;
                }
            }
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}
