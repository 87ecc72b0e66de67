//! Alarms record which members are out of space or corrupt. Commands in the log raise and clear them. They are
//! stored in `meta` and published with the data, so a member can reject a request without asking the leader.

use crate::mvcc::Error;
use crate::mvcc::hash::state_hash::Emit;
use crate::mvcc::store::meta_rows::each_under;
use crate::storage::{Batch, Family, View, keys};
use quorate_base::types::NodeId;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlarmKind {
    /// A member exceeded its quota or ran out of disk space.
    NoSpace,
    /// One member's data differs from that of the other members.
    Corrupt,
}

impl AlarmKind {
    /// etcd's number for this kind, used on disk and in the log.
    pub fn number(self) -> u8 {
        match self {
            Self::NoSpace => 1,
            Self::Corrupt => 2,
        }
    }

    /// The reverse of [`Self::number`].
    pub fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::NoSpace),
            2 => Some(Self::Corrupt),
            _ => None,
        }
    }

    /// etcd's name for this kind.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// The member that the alarm is about, or 0 if the check that raised the alarm could not identify one.
    pub member: NodeId,
}

/// The active alarms, sorted and without duplicates. Cheap to clone, and nearly always empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms(Arc<[Alarm]>);

impl Alarms {
    pub fn iter(&self) -> impl Iterator<Item = Alarm> {
        self.0.iter().copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any member has an alarm of this kind.
    pub fn any(&self, kind: AlarmKind) -> bool {
        self.0.iter().any(|alarm| alarm.kind == kind)
    }

    pub fn contains(&self, alarm: Alarm) -> bool {
        self.0.binary_search(&alarm).is_ok()
    }

    pub(in crate::mvcc) fn set(&mut self, alarm: Alarm, on: bool) {
        let others = self.iter().filter(|other| *other != alarm);
        let mut alarms: Vec<Alarm> = others.chain(on.then_some(alarm)).collect();
        alarms.sort_unstable();
        self.0 = alarms.into();
    }

    /// Writes the differences from `before` to `batch`.
    pub(in crate::mvcc) fn put_changes(&self, before: &Self, batch: &mut Batch<'_>) {
        for alarm in self.iter().filter(|alarm| !before.contains(*alarm)) {
            batch.put(Family::Meta, &row_key(alarm), &[]);
        }
        for alarm in before.iter().filter(|alarm| !self.contains(*alarm)) {
            batch.delete(Family::Meta, &row_key(alarm));
        }
    }

    pub(in crate::mvcc) fn read(view: &View<'_>) -> Result<Self, Error> {
        let corrupt = || Error::Corrupt { what: "meta/alarm" };
        let mut alarms = Vec::new();
        each_under(view, keys::ALARM_PREFIX, &mut |alarm, _| {
            let (kind, member) = alarm.split_first().ok_or_else(corrupt)?;
            let member = member.try_into().map_err(|_| corrupt())?;
            alarms.push(Alarm {
                kind: AlarmKind::from_number(*kind).ok_or_else(corrupt)?,
                member: u64::from_be_bytes(member),
            });
            Ok(())
        })?;
        // Already sorted: rows are ordered by the kind's number, which matches the enum's order.
        Ok(Self(alarms.into()))
    }

    pub(in crate::mvcc) fn hash(&self, emit: &mut Emit<'_>) {
        for alarm in self.iter() {
            emit(b'a', &[&row_key(alarm)]);
        }
    }
}

pub(in crate::mvcc) fn row_key(alarm: Alarm) -> Vec<u8> {
    keys::alarm(alarm.kind.number(), alarm.member)
}
