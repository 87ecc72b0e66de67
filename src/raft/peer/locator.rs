//! Finds members that have moved to a new address, and rejects copies of their data directories.
//!
//! A copy has the same incarnation as the original, so [`identity`](super::identity) cannot tell them apart. Each process
//! therefore picks a random number too, and **the process that responds where we dial a member is that member**. A
//! caller with a new number waits while we ask there:
//!
//! | there we find | the caller |
//! |---|---|
//! | the same process | has restarted, and is admitted |
//! | another process with that directory | is a duplicate: it is rejected, and stops |
//! | nothing, or another member, cluster or history | is admitted; if it has moved, we dial its new address from now on |
//!
//! A process that we call over [reversed connections](super::reversal) may have acknowledged entries. So it stays the
//! member for as long as it responds, whatever is at the member's address.
//!
//! A member has moved if it starts with advertised URLs that differ from its registered ones, and the registered ones
//! don't lead to it. It then sends its new URLs with every call. The members that it calls might have moved too, so it
//! looks for them in `--initial-cluster`, at each other's addresses, and where its peers have found them.
//!
//! New addresses are kept only in memory, and only until the registered URLs change or work again. The membership is
//! never changed, so a `member update` or a proxy's URL is never undone.

use super::identity::{Source, duplicate};
use super::links::Links;
use super::reversal::Reversal;
use super::survey::{account_in, inspect_history, survey};
use crate::type_config::{MemberNode, Membership};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quorate_base::mark::reached;
use quorate_base::shell::{Target, member_update};
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use quorate_store::history::rules;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

/// The maximum number of calls that can wait for an address check, and of checks that can run at once.
const CHECKS_MAX: usize = 256;
/// How long a member's old address must be unresponsive before the member is accepted at a new one.
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// How often the registered URLs of a moved member are tried again.
const RETURN_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of moved members that one peer can report.
const REPORTS_MAX: usize = 32;

/// The peer URLs of one member.
type Urls = Vec<String>;

/// Where a starting member is.
#[derive(Debug, PartialEq, Eq)]
pub enum Location {
    /// Its registered URLs lead to it.
    Registered,
    /// It advertises other URLs, and has no peers that would need to find it.
    Alone {
        registered: Vec<String>,
    },
    Moved {
        registered: Vec<String>,
    },
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Locator {
    links: Links,
    peers: Arc<Mutex<BTreeMap<NodeId, Peer>>>,
    checks: mpsc::Sender<Check>,
    /// The endpoint and flags for the `member update` command that a warning suggests.
    target: Target,
}

#[derive(Default)]
struct Peer {
    /// The process whose calls are admitted.
    process: Option<u64>,
    /// The process that answered the last probe.
    probed: Option<u64>,
    /// The new URLs that the peer has announced.
    moved_to: Urls,
    /// The URLs at which the peer has found other moved members.
    reports: Vec<Urls>,
    /// Held while we decide which process is this member, and where it is.
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct Check {
    node: NodeId,
    source: Source,
    verdict: oneshot::Sender<Result<(), Status>>,
}

/// A process that responded as the member we were looking for.
struct Responder {
    urls: Urls,
    process: u64,
}

impl Locator {
    /// Creates the locator and its background task, which runs until it is dropped. `listed` has the URLs from
    /// `--initial-cluster`.
    pub fn new(links: Links, listed: Vec<Urls>, target: Target) -> (Self, BoxFuture<'static, ()>) {
        let (checks, waiting) = mpsc::channel(CHECKS_MAX);
        let locator = Self {
            links,
            peers: Arc::default(),
            checks,
            target,
        };
        let this = locator.clone();
        let task = async move {
            // Checks run here because they can outlast the deadline of the call that needs them.
            let checks = ReceiverStream::new(waiting)
                .for_each_concurrent(CHECKS_MAX, |check| this.clone().run_check(check));
            tokio::join!(
                checks,
                this.search(&listed),
                this.watch_for_returns(),
                this.watch_ports(),
                this.links.clone().watch_histories()
            );
        };
        (locator, Box::pin(task))
    }

    /// Finds out whether this member has moved, given the `membership` that is stored on its disk. The peer port must
    /// be open.
    ///
    /// Fails if another process with this data directory responds at the registered URLs.
    pub async fn locate_self(
        &self,
        membership: &Membership,
        advertised: &[String],
    ) -> Result<Location, Status> {
        self.links.update_members(membership);
        let (me, pins) = (self.links.me().node, self.links.pins());
        let registered = self.links.registered_urls(me);
        let Some(registered) = registered.filter(|it| !are_same(it, advertised)) else {
            return Ok(Location::Registered);
        };
        if membership.nodes().count() == 1 {
            return Ok(Location::Alone { registered });
        }
        match self
            .find(me, [registered.clone()], self.move_timeout())
            .await
        {
            Some(found) if found.process == pins.process() => Ok(Location::Registered),
            Some(found) => Err(duplicate(me, &found.urls)),
            None => Ok(Location::Moved { registered }),
        }
    }

    /// Tells the other members where this one has moved, with every call from now on.
    pub fn announce(&self, advertised: &[String]) {
        self.links.pins().set_moved_to(advertised);
    }

    /// Whether another member already lists this one at these URLs.
    pub async fn is_registered_at(&self, advertised: &[String]) -> bool {
        let me = self.links.me();
        let places = self
            .others()
            .into_iter()
            .filter_map(|it| self.links.registered_urls(it));
        let clients = places.flat_map(|it| self.links.anonymous_clients(&it));
        let calls =
            clients.map(|mut it| ((), async move { it.roster(crate::roster_request()).await }));
        let rosters =
            survey(self.move_timeout(), calls).filter_map(async |(_, seen)| seen.answer());
        let is_me =
            |it: &peer::RosterMember| it.id == me.node && are_same(&it.peer_urls, advertised);
        rosters
            .any(|it| ready(it.cluster_id == me.cluster && it.members.iter().any(is_me)))
            .await
    }

    /// Asks the members at these URLs for the membership. Used when this member's own files no longer contain it.
    pub async fn find_members(&self, urls: &[String]) {
        for mut client in self.links.anonymous_clients(urls) {
            if let Ok(Ok(roster)) =
                timeout(self.move_timeout(), client.roster(crate::roster_request())).await
                && roster.get_ref().cluster_id == self.links.me().cluster
            {
                let nodes = roster.into_inner().members.into_iter().map(|it| {
                    (
                        it.id,
                        MemberNode {
                            name: it.name,
                            peer_urls: it.peer_urls,
                            votes: !it.is_learner,
                            is_replica: it.is_replica,
                            lost_vote: None,
                        },
                    )
                });
                let nodes = BTreeMap::from_iter(nodes);
                if let Ok(membership) =
                    Membership::new(vec![nodes.keys().copied().collect()], nodes)
                {
                    return self.links.update_members(&membership);
                }
            }
        }
    }

    pub(super) fn links(&self) -> &Links {
        &self.links
    }

    pub(super) fn reversal(&self) -> &Reversal {
        self.links.reversal()
    }

    pub(super) fn is_member(&self, node: NodeId) -> bool {
        self.others().contains(&node)
    }

    /// Checks that a call comes from the member itself, not from a process with a copy of its data directory.
    pub(super) async fn admit(&self, node: NodeId, source: &Source) -> Result<(), Status> {
        self.links.check_history(node, source)?;
        if self.is_admitted(node, source.process) {
            return Ok(());
        }
        let (verdict, decided) = oneshot::channel();
        let check = Check {
            node,
            source: source.clone(),
            verdict,
        };
        self.checks.try_send(check).map_err(|_| undecided())?;
        decided.await.map_err(|_| undecided())?
    }

    /// Accepts an admitted caller's offer of reversed connections, unless another process still has connections with us.
    pub(super) fn accept_offer(
        &self,
        node: NodeId,
        process: u64,
        host: Option<IpAddr>,
    ) -> Result<mpsc::Receiver<peer::PulseResponse>, Status> {
        let probed = self.peers.lock().get(&node).and_then(|it| it.probed);
        if probed.is_some_and(|it| it != process)
            && self.links.peers().connected_for(node).is_some()
        {
            return Err(undecided());
        }
        self.reversal()
            .offered(node, process, host)
            .ok_or_else(undecided)
    }

    /// Records a response from the address at which a member is dialed.
    pub(super) fn record_probe(&self, node: NodeId, hello: &peer::HelloResponse) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        // A duplicate might have been admitted while this address was unreachable.
        peer.process = peer.process.filter(|known| *known == hello.process);
        peer.probed = Some(hello.process);
        let reports = hello.moved.iter().take(REPORTS_MAX);
        peer.reports = reports.map(|moved| moved.peer_urls.clone()).collect();
    }

    /// The members that are dialled at other URLs than their registered ones.
    pub(super) fn moved(&self) -> Vec<peer::RosterMember> {
        let moved = self.others().into_iter().filter_map(|id| {
            Some(peer::RosterMember {
                id,
                peer_urls: self.links.moved_urls(id)?,
                ..peer::RosterMember::default()
            })
        });
        moved.collect()
    }

    fn is_admitted(&self, node: NodeId, process: u64) -> bool {
        let peers = self.peers.lock();
        peers.get(&node).and_then(|peer| peer.process) == Some(process)
    }

    /// Whether a member that has moved still responds at its new address. A follower hears from it only once per probe,
    /// so this uses "connected", which tolerates a few late responses.
    fn is_connected_at_new_address(&self, node: NodeId) -> bool {
        self.links.moved_urls(node).is_some() && self.links.peers().connected_for(node).is_some()
    }

    fn move_timeout(&self) -> Duration {
        MOVE_TIMEOUT.max(self.links.times().connect_timeout)
    }

    fn turn(&self, node: NodeId) -> Arc<tokio::sync::Mutex<()>> {
        self.peers.lock().entry(node).or_default().turn.clone()
    }

    fn others(&self) -> BTreeSet<NodeId> {
        let mut members = self.links.member_ids();
        members.remove(&self.links.me().node);
        members
    }

    async fn run_check(self, check: Check) {
        let turn = self.turn(check.node);
        let _turn = turn.lock().await;
        if !check.verdict.is_closed() {
            let verdict = self.verify_caller(check.node, check.source).await;
            // If the caller has given up, its next call still benefits from the check.
            check.verdict.send(verdict).ok();
        }
    }

    async fn verify_caller(&self, node: NodeId, source: Source) -> Result<(), Status> {
        if self.is_admitted(node, source.process) {
            return Ok(());
        }
        // Skip the check while this member is joining. It replays old memberships then, and if our cluster is a clone,
        // their addresses may lead to the original cluster.
        if self.links.registered_urls(self.links.me().node).is_none() {
            return Ok(());
        }
        // A member that joined while we were away has no known address yet.
        let Some(registered) = self.links.registered_urls(node) else {
            return Ok(());
        };
        let incumbent = self.reversal().connected_to(node);
        if incumbent == Some(source.process) {
            self.admit_only(node, source.process);
            return Ok(());
        } else if incumbent.is_some() {
            self.check_inbound(node, source.process).await?;
        }
        let has_moved = !source.moved_to.is_empty();
        let limit = match has_moved {
            true => self.move_timeout(),
            // Use a short timeout. If we can't dial this member, its calls wait this long after each of its restarts.
            // If we admit a duplicate by mistake, a later probe corrects that.
            false => self.links.times().keep_alive_interval,
        };
        let announced = without_downgrade(&registered, &source.moved_to);
        let current = self.links.moved_urls(node);
        let current = current.map(|urls| (urls, true));
        for (urls, is_new_address) in current.into_iter().chain([(registered, false)]) {
            // Give a moved member longer to respond at its new address. Falling back to the registered address is a
            // move too, and no probe would correct a wrong move.
            let limit = match is_new_address {
                true => self.move_timeout(),
                false => limit,
            };
            if let Some(found) = self.find(node, [urls], limit).await {
                if found.process != source.process {
                    return Err(reject(node, &found));
                }
                self.peers.lock().entry(node).or_default().moved_to = announced;
                self.adopt_location(node, found);
                return Ok(());
            }
            if self.is_connected_at_new_address(node) {
                // The member is only slow. A process at its registered address would have an outdated log and vote.
                return Err(undecided());
            }
        }
        if has_moved && self.links.peers().is_responding(node) {
            // Our existing connection still works, so the old address was only slow.
            return Err(undecided());
        }
        if incumbent.is_none() {
            self.check_inbound(node, source.process).await?;
        }
        let (urls, mut forked) = ([announced.clone()], Vec::new());
        let found = self.find_noting(node, urls, limit, &mut forked).await;
        match found {
            // A brief description misses a fork that is several elections old.
            _ if forked.contains(&source.process) => return Err(self.links.reject_history(node)),
            Some(found) if found.process != source.process => return Err(reject(node, &found)),
            Some(found) => self.adopt_location(node, found),
            None => {}
        }
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        (peer.process, peer.moved_to) = (Some(source.process), announced);
        Ok(())
    }

    /// Fails if another process than `caller` is connected to us as this member, and still responds.
    async fn check_inbound(&self, node: NodeId, caller: u64) -> Result<(), Status> {
        if let Some(process) = self.reversal().offered_by(node).filter(|it| *it != caller)
            && !self.links.has_forked(node, process)
            && let Some(mut client) = self.links.reversed_client(node)
            && let call = client.inspect(peer::InspectRequest::default())
            && let Ok(Ok(response)) = timeout(self.move_timeout(), call).await
            && response.get_ref().process == process
        {
            let urls = self.links.dialled_urls(node).unwrap_or_default();
            return Err(reject(node, &Responder { urls, process }));
        }
        Ok(())
    }

    fn admit_only(&self, node: NodeId, process: u64) {
        self.reversal().admit_only(node, process);
        self.peers.lock().entry(node).or_default().process = Some(process);
    }

    /// Keeps testing the ports of peers that are reached over reversed connections. Reversal hides a closed port, but
    /// operators need to know about it before a second member's port closes too.
    async fn watch_ports(&self) {
        loop {
            self.links.ticker().tick(SEARCH_INTERVAL).await;
            join_all(self.others().into_iter().map(|node| self.check_port(node))).await;
        }
    }

    async fn check_port(&self, node: NodeId) {
        let is_reversed = || self.reversal().connected_to(node).is_some();
        let urls = self.links.dialled_urls(node);
        let is_closed = is_reversed()
            && self.find(node, urls, self.move_timeout()).await.is_none()
            && is_reversed();
        if self.links.peers().of(node).note_port(is_closed) {
            reached("connections-reversed");
            tracing::warn!(peer = %HexId(node), "cannot reach a member's peer port; using connections that it opens");
        }
    }

    /// From now on, dials a member at the URLs where it was found, and admits only the process that responded there.
    fn adopt_location(&self, node: NodeId, found: Responder) {
        let Responder { urls, process } = found;
        self.admit_only(node, process);
        let before = self.links.moved_urls(node);
        self.links.dial_at(node, urls);
        let (peer, now) = (HexId(node), self.links.moved_urls(node));
        match now {
            _ if now == before => {}
            Some(urls) => tracing::warn!(
                %peer,
                command = member_update(&self.target, node, &urls),
                "member has moved to a new address; run this command to register it"
            ),
            None => tracing::info!(%peer, "member is back at its registered peer URLs"),
        }
    }

    /// Keeps looking for unresponsive members, as long as there are other addresses to try.
    async fn search(&self, listed: &[Urls]) {
        loop {
            self.links.ticker().tick(SEARCH_INTERVAL).await;
            let (others, peers) = (self.others(), self.links.peers());
            self.peers.lock().retain(|node, _| others.contains(node));
            let watched = others.into_iter().filter(|node| peers.is_watched(*node));
            let (present, silent): (Vec<_>, Vec<_>) = watched.partition(|node| {
                peers.is_responding(*node) && self.reversal().connected_to(*node).is_none()
            });
            if silent.is_empty() {
                continue;
            }
            let mut places = self.places(listed);
            for node in present {
                places.remove(&self.links.dialled_urls(node).unwrap_or_default());
            }
            let mut searches = Vec::new();
            for node in silent {
                searches.push(self.look_for(node, &places));
            }
            join_all(searches).await;
        }
    }

    /// The URLs at which any member might be found. Empty if this member hasn't moved, because its peers can then still
    /// call it.
    fn places(&self, listed: &[Urls]) -> BTreeSet<Urls> {
        let moved_to = self.links.pins().moved_to();
        let own = self.links.registered_urls(self.links.me().node);
        if moved_to.is_empty() || own.is_some_and(|own| are_same(&own, moved_to)) {
            return BTreeSet::new();
        }
        let members = self.links.member_ids().into_iter();
        let mut places: BTreeSet<Urls> = members
            .filter_map(|node| self.links.registered_urls(node))
            .chain(listed.iter().cloned())
            .collect();
        let peers = self.peers.lock();
        places.extend(peers.values().flat_map(|peer| peer.reports.iter().cloned()));
        places.retain(|urls| !are_same(urls, moved_to));
        places
    }

    async fn look_for(&self, node: NodeId, places: &BTreeSet<Urls>) -> Option<()> {
        let registered = self.links.registered_urls(node)?;
        let current = self.links.dialled_urls(node)?;
        let announced = self.peers.lock().entry(node).or_default().moved_to.clone();
        let mut places: BTreeSet<Urls> = (places.iter().chain([&announced, &registered]))
            .map(|urls| without_downgrade(&registered, urls))
            .collect();
        places.remove(&current);
        let found = self.find(node, places, self.move_timeout()).await?;
        let turn = self.turn(node);
        let _turn = turn.lock().await;
        let current = self.links.dialled_urls(node)?;
        let is_gone = self
            .find(node, [current], self.move_timeout())
            .await
            .is_none()
            && match self.reversal().connected_to(node) {
                Some(process) => process == found.process,
                None => {
                    !self.links.peers().is_responding(node)
                        && !self.is_connected_at_new_address(node)
                }
            };
        is_gone.then(|| self.adopt_location(node, found))
    }

    /// Returns to the registered URLs once they lead to the same process again, as after a proxy's outage.
    async fn watch_for_returns(&self) {
        loop {
            sleep(RETURN_INTERVAL).await;
            for peer::RosterMember { id: node, .. } in self.moved() {
                let registered = self.links.registered_urls(node);
                let Some(found) = self.find(node, registered, self.move_timeout()).await else {
                    continue;
                };
                let turn = self.turn(node);
                let _turn = turn.lock().await;
                if self.is_admitted(node, found.process) {
                    self.adopt_location(node, found);
                }
            }
        }
    }

    /// Probes all `places` at once. Returns the first process to respond that runs on `node`'s data directory, and its URLs.
    async fn find(
        &self,
        node: NodeId,
        places: impl IntoIterator<Item = Urls>,
        limit: Duration,
    ) -> Option<Responder> {
        self.find_noting(node, places, limit, &mut Vec::new()).await
    }

    /// Like [`Self::find`], which skips any process whose history has forked from ours. This also adds the numbers of
    /// those processes to `forked`.
    async fn find_noting(
        &self,
        node: NodeId,
        places: impl IntoIterator<Item = Urls>,
        limit: Duration,
        forked: &mut Vec<u64>,
    ) -> Option<Responder> {
        let (me, links) = (self.links.me(), &self.links);
        let incarnation = match node == me.node {
            true => Some(me.incarnation),
            false => links.pins().known(node),
        };
        let clients = places.into_iter().flat_map(|urls| {
            let clients = links.anonymous_clients(&urls).into_iter();
            clients.map(move |client| (urls.clone(), client))
        });
        // Use `Inspect` because, unlike the other calls, it doesn't make the receiver check the caller. So two members
        // that are checking each other can't deadlock.
        let calls = clients.map(|(urls, mut client)| {
            // The history makes the response larger, and only a member at a new address needs to show it.
            let request = match links.registered_urls(node) {
                Some(registered)
                    if are_same(&registered, &urls) && links.pins().moved_to().is_empty() =>
                {
                    Request::new(peer::InspectRequest::default())
                }
                _ => inspect_history(),
            };
            (urls, async move { client.inspect(request).await })
        });
        let mut answers = survey(limit, Vec::from_iter(calls));
        while let Some((urls, seen)) = answers.next().await {
            if let Some(seen) = seen.answer()
                && (seen.cluster_id, seen.member_id) == (me.cluster, node)
                && incarnation.is_none_or(|known| known == seen.incarnation)
            {
                let (process, history) = (seen.process, account_in(&seen).committed);
                if node == me.node || rules::admits(&links.pins().history(), &history) {
                    return Some(Responder { urls, process });
                }
                forked.push(process);
            }
        }
        None
    }
}

fn reject(node: NodeId, original: &Responder) -> Status {
    tracing::warn!(
        peer = %HexId(node),
        running_at = original.urls.join(","),
        "rejected a second process with the data directory of a running member"
    );
    duplicate(node, &original.urls)
}

/// The error for a caller whose address is still being checked. Its status code tells the caller that the request was
/// not executed.
fn undecided() -> Status {
    Status::failed_precondition("still checking the caller's address")
}

fn are_same(one: &[String], other: &[String]) -> bool {
    BTreeSet::from_iter(one) == BTreeSet::from_iter(other)
}

/// The `urls` that are as secure as the registered ones. Only `member update` can turn TLS off.
fn without_downgrade(registered: &[String], urls: &[String]) -> Urls {
    let is_secure = |url: &String| url.starts_with("https:") || url.starts_with("unixs:");
    let needs_tls = registered.iter().all(is_secure);
    let allowed = urls.iter().filter(|url| is_secure(url) || !needs_tls);
    allowed.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_moves_to_a_new_address_cannot_turn_tls_off() {
        let new = ["http://new:2380", "https://new:2381"].map(str::to_owned);
        let allowed = |old: &str| without_downgrade(&[old.to_owned()], &new);
        assert_eq!(allowed("https://old:2380"), new[1..]);
        assert_eq!(allowed("http://old:2380"), new);
    }
}
