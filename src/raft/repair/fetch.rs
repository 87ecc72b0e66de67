//! Asks other members for their holdings, their entries and their state.

use super::files::StateWriter;
use super::holdings::{Holdings, span_to_proto};
use super::plan::Copies;
use super::status::RepairStatus;
use super::survey::IntactState;
use crate::consensus::reports::HUNG_AFTER;
use crate::log::{LogEntry, Span};
use crate::peer::links::{Client, Links};
use crate::peer::survey::{Rejection, Seen, ask};
use crate::snapshot::snapshots::Snapshots;
use futures_util::future::join_all;
use quorate_base::disk_space::Purpose;
use quorate_base::env::Disk;
use quorate_base::types::{NodeId, Position};
use quorate_proto::peer;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Status;

const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for one piece. It allows for a megabyte over a slow link, or a flush on a slow disk. The connection's
/// watchdog notices a dead donor sooner.
const PIECE_TIMEOUT: Duration = Duration::from_secs(120);
const HANG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The member that a transfer comes from.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) links: &'a Links,
    pub(super) node: NodeId,
}

/// Asks all other members. `term` is that of this member's vote.
pub(super) async fn holdings(
    links: &Links,
    term: u64,
) -> Vec<(NodeId, Seen<peer::HoldingsResponse>)> {
    holdings_of(links, term, |_| true).await
}

async fn holdings_of(
    links: &Links,
    term: u64,
    is_asked: impl Fn(NodeId) -> bool,
) -> Vec<(NodeId, Seen<peer::HoldingsResponse>)> {
    let calls = links
        .to_all()
        .into_iter()
        .filter(|(node, _)| is_asked(*node))
        .map(|(node, mut peer)| async move {
            let limit = ASK_TIMEOUT.max(links.election_timeout(node));
            let call = ask(limit, peer.control.holdings(peer::HoldingsRequest { term }));
            // The donor checks this member's history, but sees only a brief description, which may not show that this
            // member has gone further. So compare the full histories on this side too.
            match tokio::join!(call, links.compare_with(node)) {
                (Seen::Answered(_), true) => {
                    (node, Seen::Rejected(Rejection::OtherHistory, String::new()))
                }
                (seen, _) => (node, seen),
            }
        });
    join_all(calls).await
}

/// What the other members hold. A member that missed its last probe is asked only if no other member offers a state
/// that has applied `position`.
///
/// A call to such a member could take seconds to time out. Meanwhile, this member's damage keeps making clients' calls
/// fail.
pub(super) async fn offers(links: &Links, position: Option<Position>) -> Copies {
    let mut silent = BTreeSet::from_iter(links.to_all().into_keys());
    silent.retain(|node| {
        let probe = links.peers().of(*node).last_probe();
        probe.is_some_and(|it| it.round_trip.is_none())
    });
    let mut offers = Copies::new();
    for asks_silent in [false, true] {
        let answers = holdings_of(links, 0, |it| silent.contains(&it) == asks_silent).await;
        offers.extend(
            answers
                .into_iter()
                .filter_map(|(node, it)| Some((node, Holdings::from_proto(&it.answer()?)))),
        );
        if offers.values().any(|it| has_state(it, position)) {
            break;
        }
    }
    offers
}

fn has_state(holdings: &Holdings, position: Option<Position>) -> bool {
    holdings.state.is_some() && holdings.state >= position
}

/// The other members that offer a state which has applied `position`.
pub async fn state_donors(links: &Links, position: Option<Position>) -> BTreeSet<NodeId> {
    let mut offers = offers(links, position).await;
    offers.retain(|_, it| has_state(it, position));
    offers.into_keys().collect()
}

/// Calls the other members, and returns the ones that answer, have disk space for new entries, and whose log reaches
/// `index`. A member under repair doesn't answer.
pub async fn able_peers(links: &Links, index: u64) -> BTreeSet<NodeId> {
    let calls = links
        .to_all()
        .into_iter()
        .map(|(node, mut peer)| async move {
            let limit = ASK_TIMEOUT.max(links.election_timeout(node));
            let hello = ask(limit, peer.control.hello(peer::HelloRequest::default()))
                .await
                .answer()?;
            let has_entries = hello.last_log.map_or(0, |it| it.index) >= index;
            (has_entries && hello.disk() == peer::hello_response::Disk::HasRoom).then_some(node)
        });
    join_all(calls).await.into_iter().flatten().collect()
}

pub(crate) async fn newest_holding(mut of: Client) -> Option<Position> {
    let answer = of.holdings(peer::HoldingsRequest { term: 0 }).await.ok()?;
    Holdings::from_proto(answer.get_ref()).ends().max()
}

pub async fn others_have_quorum(links: &Links) -> bool {
    // The maximum term makes a leader confirm its leadership with a quorum before it answers.
    let mut answers = holdings(links, u64::MAX).await.into_iter();
    answers.any(|(_, answer)| answer.answer().is_some_and(|it| it.is_current_leader))
}

/// Returns at least the first entry of `span`.
pub(super) async fn entries(
    sender: Sender<'_>,
    mut from: Client,
    span: Span,
) -> io::Result<Vec<LogEntry>> {
    let fetched = sender
        .answer(from.fetch_entries(span_to_proto(span)))
        .await?
        .into_inner()
        .entries;
    let wanted = (span.first..=span.last).map(|index| Position {
        term: span.term,
        index,
    });
    let entries = wanted.zip(fetched).map_while(|(position, entry)| {
        let is_it = (entry.term, entry.index) == (position.term, position.index);
        is_it.then_some(LogEntry {
            position,
            payload: entry.payload,
        })
    });
    let entries = Some(Vec::from_iter(entries)).filter(|it| !it.is_empty());
    entries.ok_or_else(|| io::Error::other("the donor no longer has these entries"))
}

/// Durably copies a member's state into a temporary directory, and verifies it there.
pub(super) async fn state(
    sender: Sender<'_>,
    mut from: Client,
    snapshots: &Snapshots,
    status: RepairStatus,
) -> io::Result<IntactState> {
    let (worker, disk, dir) = (
        snapshots.worker(),
        snapshots.disk().clone(),
        snapshots.temporary(),
    );
    let mut writer = StateWriter::new(disk.clone(), worker.clone(), dir.clone());
    let received = async {
        let mut pieces = sender
            .answer(from.fetch_state(peer::FetchStateRequest {}))
            .await?
            .into_inner();
        let mut next = sender.answer(pieces.message()).await?;
        let (disk, dir, bytes) = (
            disk.clone(),
            dir.clone(),
            next.as_ref().map_or(0, |it| it.total_bytes),
        );
        worker.run(move || prepare(&*disk, &dir, bytes)).await??;
        while let Some(piece) = next {
            writer.append(piece.name, piece.bytes).await?;
            status.advance();
            next = sender.answer(pieces.message()).await?;
        }
        writer.into_state(status).await
    };
    let received = received.await;
    if received.is_err() {
        // The next start removes whatever is left.
        worker.run(move || disk.remove_dir_all(&dir).ok()).await?;
    }
    received
}

impl Sender<'_> {
    async fn answer<T>(self, call: impl Future<Output = Result<T, Status>>) -> io::Result<T> {
        tokio::select! {
            biased;
            answer = timeout(PIECE_TIMEOUT, call) => answer?.map_err(|status| io::Error::other(status.message().to_owned())),
            () = Box::pin(self.is_worth_leaving()) => Err(io::Error::other("its disk is not responding")),
        }
    }

    /// Returns once it is better to switch donors: the sender's disk hangs, and a running member with a working disk
    /// offers a state that is at least as new.
    async fn is_worth_leaving(self) {
        let hangs =
            |it: &peer::MemberReport| Duration::from_millis(it.write_delay_ms.into()) > HUNG_AFTER;
        // One slow piece must not discard a long transfer.
        sleep(HUNG_AFTER).await;
        loop {
            if let Some(hung) = report_of(self.links, self.node).await.filter(hangs) {
                for other in state_donors(self.links, None).await {
                    let report = report_of(self.links, other).await;
                    if other != self.node
                        && report.is_some_and(|it| !hangs(&it) && it.applied >= hung.applied)
                    {
                        return;
                    }
                }
            }
            sleep(HANG_CHECK_INTERVAL).await;
        }
    }
}

async fn report_of(links: &Links, node: NodeId) -> Option<peer::MemberReport> {
    let mut client = links.to_all().remove(&node)?.control;
    let seen = ask(ASK_TIMEOUT, client.hello(peer::HelloRequest::default())).await;
    seen.answer()?.report
}

/// Creates `dir`, and checks that the disk has room for a copy of `total_bytes`. Blocks.
fn prepare(disk: &dyn Disk, dir: &Path, total_bytes: u64) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    match Purpose::Repair.missing_megabytes(total_bytes, disk.free_bytes(dir)?) {
        0 => Ok(()),
        megabytes => Err(io::Error::new(
            io::ErrorKind::StorageFull,
            format!("it doesn't fit next to the damaged one; free up {megabytes} MB"),
        )),
    }
}
