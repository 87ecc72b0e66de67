//! Keeps restarts from adding segments without end, because each segment stays open until it is purged.
//!
//! A start normally begins a new segment, whose state record helps a repair, and truncates the previous segment. Once
//! the log has [`SHORT_SEGMENTS`] truncated segments, a start continues in the last segment instead. That isn't safe
//! after a torn write, and older releases always began a new segment. So there can still be too many short segments, in
//! which case the member purges the oldest ones early.

use super::promises::Seal;
use super::recovery::Recovered;
use super::segment_pool::SegmentPool;
use super::shared::Live;
use super::writer::{Op, Writer};
use std::collections::VecDeque;
use std::sync::Arc;

pub(super) const SHORT_SEGMENTS: usize = 8;

/// Returns a writer for the last segment and the first operation to write, or `None` if a new segment must begin. The
/// segment's records must be durable.
pub(super) fn resume(
    pool: &Arc<SegmentPool>,
    recovered: &Recovered,
    segments: &VecDeque<Live>,
) -> Option<(Writer, Op)> {
    if segments.iter().filter(|it| it.segment.is_short()).count() < SHORT_SEGMENTS {
        return None;
    }
    let (last, group) = (segments.back()?.segment.clone(), recovered.next_group?);
    let writer = Writer::resume(pool.clone(), recovered.start, last, group);
    // The seal of a closed log says that nothing follows in this segment. Replace it durably, so that a power failure
    // can't bring the old seal back.
    let seal = Seal::open(&*pool.disk, &pool.dir).ok()?;
    seal.write_all_at(&writer.seal().encode(), 0).ok()?;
    seal.sync().ok()?;
    // The first operation is a truncation that removes nothing. It has the two effects that a new segment's state
    // record would have. It starts a new group, which shows that the previous group was durable. And it extends the log
    // beyond the seal that was just synced, so that recovery can notice a power failure and treat the log's end as in
    // doubt.
    Some((writer, Op::Truncate(recovered.start.last)))
}

/// If restarts have left too many segments, the index up to which a purge would remove the surplus.
pub(super) fn surplus_until(segments: &VecDeque<Live>) -> Option<u64> {
    let newest_first = segments.iter().enumerate().rev();
    let mut short = newest_first.filter(|(_, it)| it.segment.is_short());
    let (newest_surplus, _) = short.nth(SHORT_SEGMENTS)?;
    // Each purge needs a snapshot, so wait until the surplus is large enough to justify it.
    short.nth(SHORT_SEGMENTS - 1)?;
    let surplus = segments.range(..=newest_surplus);
    surplus.filter_map(|it| it.greatest).max()
}
