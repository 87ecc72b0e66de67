//! The store's own metadata: one small row (`meta`, `head`) that is written with every batch, so the data, the
//! revision and the log position cannot disagree (invariant 4). It is a pure function of the log, and therefore the
//! same on every member.
//!
//! # When events can be dropped
//!
//! A superseded version's value often exists only in the event that wrote it. Either the version's history row points
//! to that event, or the version has no row and the next version's event points to it (`read::history`). So events
//! cannot be dropped as soon as they are compacted.
//!
//! For example, key `a` is written at revision 10, and a compaction to 1000 is applied at revision 1500. An
//! overwrite at 2000 sees that 10 is at or below the compacted revision, so it copies the old value into the
//! history row and the event is not needed. But an overwrite at 1200, before the compaction was applied, leaves
//! only a pointer, and a read at revision 1100 is still legal.
//!
//! The rule: after a compaction to C that was applied at revision N, events below C are dropped only once the
//! oldest readable revision has reached N.
//!
//! Proof: any pointer to an event below C was written before the compaction was applied, so its version was
//! superseded at or before N. Every legal read is at or after the oldest readable revision, hence at or after N,
//! and cannot see that version.
//!
//! A compaction to the latest revision (C = N) drops events immediately. Periodic compaction lags by one period.
//! A large value is never copied. Its event stays as long as it can be read (`large_values`).
//!
//! # Undo retention
//!
//! The oldest readable revision is normally the compacted one, but the cluster can retain older history for
//! browsing and undo ([`UndoRetention`]). A compaction then only limits what etcd clients can read, and the leader
//! decides through the log what can be dropped. Retained history therefore needs no extra rows, and is read by the
//! same rules. When space is short, the leader finds a higher floor by reading the pointers (`retained`).

use crate::mvcc::hash::digest::Digest;
use crate::mvcc::{Error, FeatureLevel, feature_level, old_rules};
use crate::storage::varint::{Input, Malformed, put_i64, put_u64};
use quorate_base::types::{Position, Revision};

/// The compacted revision before the first compaction. It is not 0, because etcd accepts a first `compact(0)` and
/// rejects a second.
pub const NEVER_COMPACTED: Revision = -1;

/// The row's format version at feature level 0. `LEVELED_HEAD_VERSION` appends the feature level to the row.
const HEAD_VERSION: u8 = 2;
const LEVELED_HEAD_VERSION: u8 = 3;
/// The version that also appends the undo retention.
const KEEPING_HEAD_VERSION: u8 = 4;
/// The version that also appends the last shortage.
const SHORTAGE_HEAD_VERSION: u8 = 5;
/// The version that starts with the [`EndedBytes`], and continues with a row of an earlier version.
const COUNTING_HEAD_VERSION: u8 = 6;

/// History that is retained below the compacted revision, for browsing and undo. etcd's API cannot read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UndoRetention {
    /// The oldest readable revision. At most the compacted revision.
    pub since: Revision,
    /// Total size of all events ever written below revision `since`.
    pub event_bytes: u64,
    /// The retention period that a leader last requested, recorded so that the next leader knows it.
    pub retention_ms: u64,
    /// The last time that history was dropped before its period had ended.
    pub shortage: Option<Shortage>,
}

/// Running totals of the bytes of superseded versions and deletions. Only the differences between them are meaningful.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedBytes {
    pub total: u64,
    /// The total at the compacted revision.
    pub compacted: u64,
    /// The value of `total` at the oldest revision that is retained for undo. Unused without retention.
    pub dropped: u64,
}

/// A lack of space for retained history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The leader's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// Whether the disks were full, and not the quota.
    pub of_disk: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The last applied log entry.
    pub applied: Option<Position>,
    pub revision: Revision,
    pub compacted: Revision,
    /// Events below this revision are no longer needed, except for their large values.
    pub events_floor: Revision,
    /// A compaction whose events cannot be dropped yet: its target revision, and the revision at which it was applied
    /// (C and N in the module doc).
    pub lagging: Option<(Revision, Revision)>,
    /// Size of the live keys and values, plus a fixed overhead per key.
    pub live_bytes: u64,
    /// The part of `live_bytes` that is in large values, which only events hold.
    pub large_bytes: u64,
    /// Bytes of all events ever written, and of those below the compacted revision.
    pub event_bytes: u64,
    pub compacted_event_bytes: u64,
    /// The incremental hash of the state, which members compare to detect divergence.
    pub digest: Digest,
    pub level: FeatureLevel,
    /// Set only if undo retention is enabled.
    pub past: Option<UndoRetention>,
    /// `None` under the old rules, which estimate these bytes.
    pub ended: Option<EndedBytes>,
}

impl Default for Head {
    fn default() -> Self {
        Self {
            applied: None,
            revision: 1,
            compacted: NEVER_COMPACTED,
            events_floor: 0,
            lagging: None,
            live_bytes: 0,
            large_bytes: 0,
            event_bytes: 0,
            compacted_event_bytes: 0,
            digest: Digest::default(),
            level: 0,
            past: None,
            ended: None,
        }
    }
}

impl Head {
    /// The oldest readable revision, including history that is retained for undo.
    pub fn oldest(&self) -> Revision {
        self.past.map_or(self.compacted, |past| past.since)
    }

    /// Records a compaction to `revision`, which the caller has validated, and advances the events floor if that is
    /// safe.
    pub fn compact(&mut self, revision: Revision) {
        assert!(
            revision > self.compacted,
            "the compacted revision must increase"
        );
        assert!(
            revision <= self.revision,
            "cannot compact a future revision"
        );
        self.compacted = revision;
        self.drop_lagging();
        if self.lagging.is_none() {
            self.lag();
        }
    }

    /// Sets the undo retention. With `None`, only revisions from the compacted one on stay readable.
    pub fn keep(&mut self, past: Option<UndoRetention>) {
        let before = self.oldest();
        self.past = past;
        assert!(
            (before..=self.compacted).contains(&self.oldest()),
            "the oldest revision must not decrease or exceed the compacted revision"
        );
        self.drop_lagging();
        if self.lagging.is_none() && self.events_floor < self.compacted {
            self.lag();
        }
    }

    /// Schedules the events below the compacted revision to be dropped. See the module doc.
    fn lag(&mut self) {
        self.lagging = Some((self.compacted, self.revision));
        self.drop_lagging();
    }

    fn drop_lagging(&mut self) {
        if let Some((compacted, applied_at)) = self.lagging
            && self.oldest() >= applied_at
        {
            self.events_floor = self.events_floor.max(compacted);
            self.lagging = None;
        }
    }

    /// The size of the live rows of `current`.
    pub fn inline_bytes(&self) -> u64 {
        self.live_bytes.saturating_sub(self.large_bytes)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(96);
        if let Some(ended) = self.ended {
            out.push(COUNTING_HEAD_VERSION);
            for bytes in [ended.total, ended.compacted, ended.dropped] {
                put_u64(&mut out, bytes);
            }
        }
        let has_level = self.level > 0;
        out.push(match self.past {
            Some(past) if past.shortage.is_some() => SHORTAGE_HEAD_VERSION,
            Some(_) => KEEPING_HEAD_VERSION,
            None if has_level => LEVELED_HEAD_VERSION,
            None => HEAD_VERSION,
        });
        match self.applied {
            None => out.push(0),
            Some(position) => {
                out.push(1);
                put_u64(&mut out, position.term);
                put_u64(&mut out, position.index);
            }
        }
        put_i64(&mut out, self.revision);
        put_i64(&mut out, self.compacted);
        put_i64(&mut out, self.events_floor);
        match self.lagging {
            None => out.push(0),
            Some((compacted, applied_at)) => {
                out.push(1);
                put_i64(&mut out, compacted);
                put_i64(&mut out, applied_at);
            }
        }
        put_u64(&mut out, self.live_bytes);
        put_u64(&mut out, self.event_bytes);
        put_u64(&mut out, self.compacted_event_bytes);
        out.extend_from_slice(&self.digest.changes.to_be_bytes());
        out.extend_from_slice(&self.digest.live.to_be_bytes());
        put_u64(&mut out, self.digest.keys);
        if has_level || self.past.is_some() {
            put_u64(&mut out, self.level.into());
        }
        if let Some(past) = &self.past {
            put_i64(&mut out, past.since);
            put_u64(&mut out, past.event_bytes);
            put_u64(&mut out, past.retention_ms);
            if let Some(shortage) = past.shortage {
                put_u64(&mut out, shortage.at_ms);
                out.push(shortage.of_disk.into());
            }
        }
        if !old_rules::stores_large_values_twice(self.level) {
            put_u64(&mut out, self.large_bytes);
        }
        out
    }

    pub fn decode(row: &[u8]) -> Result<Self, Error> {
        if let Some(&found) = row.first()
            && found > COUNTING_HEAD_VERSION
        {
            return Err(Error::NewerFormat {
                what: "head",
                found,
                supported: COUNTING_HEAD_VERSION,
            });
        }
        let head = Self::read(row).map_err(|_| Error::Corrupt { what: "meta/head" })?;
        if head.level > feature_level::KNOWN {
            return Err(Error::NewerLevel { found: head.level });
        }
        Ok(head)
    }

    fn read(row: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input::new(row);
        let (ended, version) = match input.u8()? {
            COUNTING_HEAD_VERSION => (Some(read_ended(&mut input)?), input.u8()?),
            version => (None, version),
        };
        let (has_level, has_past) = match version {
            HEAD_VERSION => (false, false),
            LEVELED_HEAD_VERSION => (true, false),
            KEEPING_HEAD_VERSION | SHORTAGE_HEAD_VERSION => (true, true),
            _ => return Err(Malformed),
        };
        let applied = match input.u8()? {
            0 => None,
            1 => Some(Position {
                term: input.u64()?,
                index: input.u64()?,
            }),
            _ => return Err(Malformed),
        };
        let (revision, compacted, events_floor) = (input.i64()?, input.i64()?, input.i64()?);
        let lagging = match input.u8()? {
            0 => None,
            1 => Some((input.i64()?, input.i64()?)),
            _ => return Err(Malformed),
        };
        let mut head = Self {
            applied,
            revision,
            compacted,
            events_floor,
            lagging,
            ended,
            live_bytes: input.u64()?,
            large_bytes: 0,
            event_bytes: input.u64()?,
            compacted_event_bytes: input.u64()?,
            digest: Digest {
                changes: read_hash(&mut input)?,
                live: read_hash(&mut input)?,
                keys: input.u64()?,
            },
            level: if has_level { input.u32()? } else { 0 },
            past: match has_past {
                false => None,
                true => Some(UndoRetention {
                    since: input.i64()?,
                    event_bytes: input.u64()?,
                    retention_ms: input.u64()?,
                    shortage: match version {
                        SHORTAGE_HEAD_VERSION => Some(Shortage {
                            at_ms: input.u64()?,
                            of_disk: input.u8()? != 0,
                        }),
                        _ => None,
                    },
                }),
            },
        };
        if !old_rules::stores_large_values_twice(head.level) {
            head.large_bytes = input.u64()?;
        }
        let sane = head.revision >= 1
            && head.compacted <= head.revision
            && head.oldest() <= head.compacted
            && head.compacted_event_bytes <= head.event_bytes
            && head
                .past
                .is_none_or(|past| past.event_bytes <= head.compacted_event_bytes);
        if sane && input.is_empty() {
            Ok(head)
        } else {
            Err(Malformed)
        }
    }
}

fn read_ended(input: &mut Input<'_>) -> Result<EndedBytes, Malformed> {
    Ok(EndedBytes {
        total: input.u64()?,
        compacted: input.u64()?,
        dropped: input.u64()?,
    })
}

fn read_hash(input: &mut Input<'_>) -> Result<u64, Malformed> {
    let bytes = input.take(8)?.try_into().map_err(|_| Malformed)?;
    Ok(u64::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_round_trips_in_every_format_version() {
        let mut head = Head {
            revision: 2000,
            ..Head::default()
        };
        assert_eq!(Head::decode(&head.encode()).unwrap(), head);
        head.applied = Some(Position {
            term: 3,
            index: u64::MAX,
        });
        head.compact(7);
        head.live_bytes = 5;
        head.event_bytes = 9;
        head.digest.changes = u64::MAX;
        head.digest.keys = 3;
        assert_eq!(Head::decode(&head.encode()).unwrap(), head);
        assert_eq!(
            head.encode()[0],
            2,
            "a head without a level must keep its format"
        );
        (head.level, head.large_bytes) = (feature_level::KNOWN, 4);
        assert_eq!(Head::decode(&head.encode()).unwrap(), head);
        assert_eq!(
            head.encode()[0],
            3,
            "releases without undo retention must be able to read it"
        );
        head.keep(Some(UndoRetention {
            since: 7,
            event_bytes: 0,
            retention_ms: 86_400_000,
            shortage: None,
        }));
        assert_eq!(Head::decode(&head.encode()).unwrap(), head);
        head.ended = Some(EndedBytes {
            total: 3,
            compacted: 2,
            dropped: 1,
        });
        assert_eq!(Head::decode(&head.encode()).unwrap(), head);
        head.level += 1;
        let newer = Head::decode(&head.encode()).unwrap_err();
        assert!(newer.is_newer_format(), "{newer}");
    }

    #[test]
    fn decoding_the_head_distinguishes_a_newer_format_from_garbage() {
        let newer = Head::decode(&[9, 1, 2]);
        assert!(matches!(newer, Err(Error::NewerFormat { found: 9, .. })));
        assert!(matches!(Head::decode(&[2, 1]), Err(Error::Corrupt { .. })));
        assert!(matches!(Head::decode(&[]), Err(Error::Corrupt { .. })));
    }

    #[test]
    fn events_are_dropped_once_no_readable_version_points_to_them() {
        let mut head = Head {
            revision: 1500,
            ..Head::default()
        };
        head.compact(1000);
        assert_eq!((head.events_floor, head.lagging), (0, Some((1000, 1500))));
        head.revision = 3000;
        head.compact(1400);
        assert_eq!((head.events_floor, head.lagging), (0, Some((1000, 1500))));
        head.compact(1600);
        assert_eq!(
            (head.events_floor, head.lagging),
            (1000, Some((1600, 3000)))
        );
        head.compact(3000);
        assert_eq!((head.events_floor, head.lagging), (3000, None));
    }

    #[test]
    fn events_needed_by_retained_history_are_not_dropped() {
        let mut head = Head {
            revision: 1500,
            ..Head::default()
        };
        let past = |since| {
            Some(UndoRetention {
                since,
                event_bytes: 0,
                retention_ms: 1,
                shortage: None,
            })
        };
        head.compact(1000);
        head.keep(past(1000));
        head.revision = 3000;
        head.compact(3000);
        assert_eq!((head.oldest(), head.events_floor), (1000, 0));
        head.keep(past(1499));
        assert_eq!(head.events_floor, 0);
        head.keep(past(1500));
        assert_eq!(
            (head.events_floor, head.lagging),
            (1000, Some((3000, 3000)))
        );
        head.revision = 4000;
        head.compact(3500);
        assert_eq!(head.events_floor, 1000);
        head.keep(None);
        assert_eq!((head.oldest(), head.events_floor), (3500, 3000));
        head.compact(4000);
        assert_eq!((head.events_floor, head.lagging), (4000, None));
    }
}
