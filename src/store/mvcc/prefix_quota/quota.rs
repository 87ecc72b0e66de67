//! One prefix's limit and usage.

use crate::mvcc::store::quota::VERSION_BYTES;
use crate::storage::varint::{Input, Malformed, put_bytes, put_i64, put_u64};
use bytes::{BufMut, Bytes};
use quorate_base::types::Revision;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Old versions are counted in spans of revisions. A span is closed once it exceeds `1 / SPAN_FRACTION` of the usage.
///
/// A compaction frees only whole spans, so this also bounds the compacted bytes that stay charged. Exact accounting
/// would need an entry for every old version.
const SPAN_FRACTION: u64 = 64;
/// From this usage on, members warn.
const WARNING_PERCENT: u128 = 80;
/// The size of the reserve, in multiples of the limit. Undoing the deletion of a full prefix leaves two things behind: the
/// deleted versions, and the records of their deletion, which are never larger.
const RESERVE_FACTOR: u64 = 2;

/// Which rule admits a command's puts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Write,
    Undo,
}

impl Purpose {
    /// The smallest limit that admits a write. The sizes are those after the write, except that `live` still includes
    /// the versions that it replaces.
    pub fn limit_needed(self, live: u64, old: u64, reserved: u64) -> u64 {
        let used = live.saturating_add(old);
        match self {
            Self::Write => used,
            Self::Undo => live.max((used.saturating_add(reserved)).div_ceil(1 + RESERVE_FACTOR)),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    pub prefix: Bytes,
    pub limit: u64,
    live: u64,
    /// The sum of all spans.
    old: u64,
    /// The closed spans, oldest first. They are in an `Arc`, because every batch that writes under the prefix copies
    /// the quota.
    closed: Arc<[Span]>,
    open: Span,
    /// What undos have moved out of the spans.
    reserved: Span,
}

/// The total size of the versions that ended in a range of consecutive revisions, up to `last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Span {
    last: Revision,
    bytes: u64,
}

/// The effect of one or more changes of a single revision on a quota's usage, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Charge {
    pub(in crate::mvcc) written: u64,
    /// The versions that are no longer live.
    pub(in crate::mvcc) ended: u64,
    /// Those versions, and the records of deletions.
    pub(in crate::mvcc) old: u64,
}

/// The bytes that a quota is charged for one version.
pub fn version_bytes(key: &[u8], value_bytes: u64) -> u64 {
    key.len() as u64 + value_bytes + VERSION_BYTES
}

impl Charge {
    /// `before` and `after` are the sizes of the key's values, if it has any.
    pub(in crate::mvcc) fn of(key: &[u8], before: Option<u64>, after: Option<u64>) -> Self {
        let [ended, written] = [before, after].map(|it| it.map_or(0, |it| version_bytes(key, it)));
        let deletion = if after.is_none() {
            version_bytes(key, 0)
        } else {
            0
        };
        Self {
            written,
            ended,
            old: ended + deletion,
        }
    }

    pub(in crate::mvcc) fn add(&mut self, other: Self) {
        self.written += other.written;
        self.ended += other.ended;
        self.old += other.old;
    }
}

impl Quota {
    pub fn new(prefix: &[u8], limit: u64) -> Self {
        Self {
            // A copy, so that the quota doesn't keep a whole log entry in memory.
            prefix: Bytes::copy_from_slice(prefix),
            limit,
            ..Self::default()
        }
    }

    /// Identifies the quota in a `Refusal`, which can't hold the prefix itself.
    pub fn id(&self) -> u64 {
        xxh3_64(&self.prefix)
    }

    pub fn live_bytes(&self) -> u64 {
        self.live
    }

    pub fn old_bytes(&self) -> u64 {
        self.old
    }

    pub fn reserved_bytes(&self) -> u64 {
        self.reserved.bytes
    }

    pub fn used_bytes(&self) -> u64 {
        self.live.saturating_add(self.old)
    }

    pub fn has_room(&self, purpose: Purpose, bytes: u64) -> bool {
        let live = self.live.saturating_add(bytes);
        purpose.limit_needed(live, self.old, self.reserved.bytes) <= self.limit
    }

    /// The usage in percent of the limit.
    pub fn percent(&self) -> u128 {
        u128::from(self.used_bytes()) * 100 / u128::from(self.limit.max(1))
    }

    pub fn is_nearly_full(&self) -> bool {
        self.percent() >= WARNING_PERCENT
    }

    /// The result is the same whether a revision's changes are charged one by one or together, because the usage only grows
    /// within a revision.
    pub(in crate::mvcc) fn charge(&mut self, revision: Revision, charge: Charge) {
        if self.open.last < revision && self.open.bytes > self.used_bytes() / SPAN_FRACTION {
            let ended = std::mem::take(&mut self.open);
            self.closed = self.closed.iter().copied().chain([ended]).collect();
        }
        self.live = (self.live.saturating_add(charge.written)).saturating_sub(charge.ended);
        if charge.old > 0 {
            self.old = self.old.saturating_add(charge.old);
            self.open = Span {
                last: revision,
                bytes: self.open.bytes.saturating_add(charge.old),
            };
        }
    }

    /// Moves up to `bytes` of the newest old versions into the reserve, as far as that has room.
    pub(in crate::mvcc) fn reserve(&mut self, bytes: u64) {
        let room = (self.limit.saturating_mul(RESERVE_FACTOR)).saturating_sub(self.reserved.bytes);
        let (mut left, mut closed) = (bytes.min(room), self.closed.to_vec());
        for span in closed.iter_mut().chain([&mut self.open]).rev() {
            let moved = left.min(span.bytes);
            if moved > 0 {
                (left, span.bytes) = (left - moved, span.bytes - moved);
                self.reserved.last = self.reserved.last.max(span.last);
                self.reserved.bytes += moved;
            }
        }
        closed.retain(|it| it.bytes > 0);
        self.closed = closed.into();
        self.old = self.sum_of_spans();
    }

    pub(in crate::mvcc) fn compact(&mut self, revision: Revision) {
        let kept = self.closed.iter().filter(|it| it.last > revision);
        self.closed = kept.copied().collect();
        for span in [&mut self.open, &mut self.reserved] {
            if span.last <= revision {
                *span = Span::default();
            }
        }
        self.old = self.sum_of_spans();
    }

    fn sum_of_spans(&self) -> u64 {
        let spans = self.closed.iter().chain([&self.open]);
        spans.fold(0, |sum, it| sum.saturating_add(it.bytes))
    }

    pub fn put(&self, out: &mut impl BufMut) {
        put_bytes(out, &self.prefix);
        put_u64(out, self.limit);
        put_u64(out, self.live);
        // The reserve is stored as a first span with a negated revision, so that a quota without one keeps the bytes that
        // it has at level 15.
        let reserved = (self.reserved.bytes > 0).then_some(Span {
            last: -self.reserved.last,
            ..self.reserved
        });
        put_u64(out, (reserved.iter().len() + self.closed.len()) as u64);
        for span in reserved.iter().chain(&*self.closed).chain([&self.open]) {
            put_i64(out, span.last);
            put_u64(out, span.bytes);
        }
    }

    pub fn row(&self) -> Vec<u8> {
        let mut row = Vec::new();
        self.put(&mut row);
        row
    }

    pub fn read(input: &mut Input<'_>) -> Result<Self, Malformed> {
        let span = |input: &mut Input<'_>| -> Result<Span, Malformed> {
            Ok(Span {
                last: input.i64()?,
                bytes: input.u64()?,
            })
        };
        let mut quota = Self::new(input.bytes()?, input.u64()?);
        quota.live = input.u64()?;
        let mut closed = Vec::new();
        for _ in 0..input.u64()? {
            match span(input)? {
                Span { last, bytes } if last < 0 => {
                    let last = last.saturating_neg();
                    quota.reserved = Span { last, bytes };
                }
                span => closed.push(span),
            }
        }
        (quota.closed, quota.open) = (closed.into(), span(input)?);
        quota.old = quota.sum_of_spans();
        Ok(quota)
    }
}
