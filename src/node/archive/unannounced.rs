//! Recognizes a timeline that this cluster's last leader started while it was stopping, and so couldn't announce.
//!
//! The next timeline must name the unannounced one as its parent, or a restore couldn't tell which of the two is newer.
//! So the unannounced timeline's ID is a hash of the log entries just before its base, which any member can compute.

use crate::replica::Replica;
use quorate_archive::ArchiveLine;
use quorate_archive::descent::Timeline;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const ENTRIES: u64 = 16;

/// The random part of the ID of a timeline that starts at `index`. `None` if the log lacks the entries.
pub(super) fn id(replica: &Replica, index: u64) -> Option<u64> {
    let (first, end) = (index.saturating_sub(ENTRIES) + 1, index.checked_add(1)?);
    let entries = replica.log().read(first, end, usize::MAX).ok()?;
    let seed = replica.identity.cluster_id ^ index;
    let hash = entries.iter().fold(seed, |hash, entry| {
        xxh3_64_with_seed(&entry.payload, hash ^ entry.position.term)
    });
    (entries.len() as u64 == end - first).then_some(hash)
}

/// The newest unannounced timeline of this cluster, unless the cluster has announced a base backup since that timeline
/// began.
pub(super) fn find(replica: &Replica, timelines: &[Timeline]) -> Option<ArchiveLine> {
    let announced = replica.store().archived().map(|it| it.chapter.index);
    let own = timelines.iter().filter_map(|timeline| {
        let index = timeline.origin.as_ref()?.start.index;
        let is_own = Some(index) > announced && id(replica, index) == Some(timeline.line.random);
        is_own.then_some((index, timeline.first_base.is_some(), timeline.line))
    });
    own.max().map(|(_, _, line)| line)
}
