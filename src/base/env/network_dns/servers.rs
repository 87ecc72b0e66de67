//! Asks one name server, and remembers which servers have gone silent.

use super::resolv_conf::ResolvConf;
use crate::env::network::BoxFuture;
use crate::env::race::HEAD_START;
use bytes::Bytes;
use domain::base::iana::Rcode;
use domain::base::{Message, ParsedName, Rtype};
use domain::rdata::AllRecordData;
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a server counts as silent after its last timeout, unless it responds again.
pub(super) const SILENCE_LIFETIME: Duration = Duration::from_secs(60);
/// How long a lookup that has IPv6 addresses waits for the IPv4 ones. Many hosts have both, but listen only on IPv4.
const IPV4_WAIT: Duration = Duration::from_secs(1);

pub(super) type Name = domain::base::Name<Vec<u8>>;
pub(super) type DnsRecord = AllRecordData<Bytes, ParsedName<Bytes>>;
pub(super) type QueryResult = io::Result<Vec<DnsRecord>>;
pub(super) type Response = BoxFuture<'static, io::Result<Message<Bytes>>>;
/// Sends one query. If the `bool` is true, only TCP is used.
type Exchange = dyn Fn(SocketAddr, Name, Rtype, bool) -> Response + Send + Sync;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    Addresses,
    Services,
    Names,
}

pub(super) struct NameServers {
    exchange: Box<Exchange>,
    states: Mutex<HashMap<SocketAddr, State>>,
}

#[derive(Clone, Copy)]
enum State {
    Responded(Instant),
    TimedOut(Instant),
}

impl NameServers {
    pub(super) fn new(
        exchange: impl Fn(SocketAddr, Name, Rtype, bool) -> Response + Send + Sync + 'static,
    ) -> Self {
        Self {
            exchange: Box::new(exchange),
            states: Mutex::default(),
        }
    }

    /// Whether the server recently went a whole timeout without responding to any query.
    pub(super) fn is_silent(&self, server: SocketAddr) -> bool {
        let state = self.states.lock().get(&server).copied();
        matches!(state, Some(State::TimedOut(at)) if at.elapsed() < SILENCE_LIFETIME)
    }

    pub(super) fn silent(&self) -> Vec<SocketAddr> {
        let mut servers = Vec::from_iter(self.states.lock().keys().copied());
        servers.retain(|server| self.is_silent(*server));
        servers.sort_unstable();
        servers
    }

    pub(super) async fn ask(
        &self,
        conf: &ResolvConf,
        server: SocketAddr,
        name: &Name,
        question: Question,
    ) -> QueryResult {
        let query = |kind| self.query(conf, server, name, kind);
        let sent = Instant::now();
        let answer = match question {
            Question::Addresses => both_families(query(Rtype::A), query(Rtype::AAAA)).await,
            Question::Services => query(Rtype::SRV).await,
            Question::Names => query(Rtype::PTR).await,
        };
        // A reverse lookup's timeout doesn't mark the server as unresponsive, because a healthy server often forwards
        // those to a server that it cannot reach.
        if question != Question::Names && answer.as_ref().is_err_and(is_timeout) {
            self.note_timeout(server, sent);
        }
        answer
            .map(Option::unwrap_or_default)
            .map_err(|error| io::Error::new(error.kind(), format!("name server {server}: {error}")))
    }

    /// `None` if the name doesn't exist.
    async fn query(
        &self,
        conf: &ResolvConf,
        server: SocketAddr,
        name: &Name,
        kind: Rtype,
    ) -> io::Result<Option<Vec<DnsRecord>>> {
        let response = (self.exchange)(server, name.clone(), kind, conf.uses_tcp);
        let message = timeout(conf.timeout, response).await;
        let message = message.map_err(|_| io::ErrorKind::TimedOut)??;
        let now = State::Responded(Instant::now());
        if let Some(State::TimedOut(_)) = self.states.lock().insert(server, now) {
            tracing::info!(%server, "name server is responding again");
        }
        records(&message, kind)
    }

    /// Records a timeout, unless the server has responded to another query since this one was sent.
    fn note_timeout(&self, server: SocketAddr, sent: Instant) {
        let mut states = self.states.lock();
        match states.get(&server) {
            Some(State::Responded(at)) if *at >= sent => return,
            Some(State::TimedOut(_)) => {}
            _ => tracing::warn!(%server, "name server is not responding"),
        }
        states.insert(server, State::TimedOut(Instant::now()));
    }
}

pub(super) fn is_timeout(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
}

/// Combines the IPv4 and IPv6 queries. Some firewalls drop the queries for one address family, so a definite answer for
/// the other family ends the wait.
async fn both_families<F: Future<Output = io::Result<Option<Vec<DnsRecord>>>>>(
    v4: F,
    v6: F,
) -> io::Result<Option<Vec<DnsRecord>>> {
    let (v4, v6) = (pin!(v4), pin!(v6));
    let (first, second, wait) = match select(v4, v6).await {
        Either::Left((Ok(None), v6)) => {
            let v6 = timeout(HEAD_START, v6).await;
            return Ok(v6.ok().and_then(Result::ok).flatten());
        }
        Either::Left((v4, v6)) => (v4, v6, HEAD_START),
        Either::Right((v6, v4)) => (v6, v4, IPV4_WAIT),
    };
    match first {
        Ok(Some(mut records)) if !records.is_empty() => {
            if let Ok(Ok(Some(more))) = timeout(wait, second).await {
                records.extend(more);
            }
            Ok(Some(records))
        }
        _ => match second.await {
            Ok(Some(records)) if !records.is_empty() => Ok(Some(records)),
            Ok(_) => first,
            failed => failed,
        },
    }
}

fn records(message: &Message<Bytes>, kind: Rtype) -> io::Result<Option<Vec<DnsRecord>>> {
    match message.header().rcode() {
        Rcode::NOERROR if is_referral(message) => {
            return Err(io::Error::other("responded with a referral"));
        }
        Rcode::NOERROR => {}
        Rcode::NXDOMAIN => return Ok(None),
        refusal => return Err(io::Error::other(format!("responded with {refusal}"))),
    }
    let mut records = Vec::new();
    for record in message.answer().map_err(io::Error::other)? {
        let record = record.map_err(io::Error::other)?;
        // Records of other types are the CNAMEs that lead to the requested ones.
        if record.rtype() == kind {
            let record = record
                .to_any_record::<DnsRecord>()
                .map_err(io::Error::other)?;
            records.push(record.into_data());
        }
    }
    Ok(Some(records))
}

/// Whether an empty response means "ask elsewhere" rather than "no such records" (RFC 2308, 2.2).
fn is_referral(message: &Message<Bytes>) -> bool {
    let header = message.header();
    if header.aa() || message.header_counts().ancount() > 0 {
        return false;
    }
    let has = |kind| {
        let authority = message.authority().into_iter().flatten();
        let mut records = authority.map_while(Result::ok);
        records.any(|record| record.rtype() == kind)
    };
    !has(Rtype::SOA) && (has(Rtype::NS) || !header.ra())
}
