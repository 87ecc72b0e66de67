//! The small buckets of a database: what there is besides keys.

use super::EtcdError;
use super::rights::{RightsRows, Taken};
use crate::bbolt::{Database, Error, Rows};
use crate::mvcc::hash::etcd_record::REVISION_MAX;
use crate::mvcc::{Alarm, AlarmKind};
use crate::rights::Rights;
use crate::types::{Lease, Revision};
use prost::Message;

/// `leasepb.Lease`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseRow {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
    /// Where checkpoints are kept; else 0.
    #[prost(int64, tag = "3")]
    pub(super) remaining: i64,
}

/// `etcdserverpb.AlarmMember`.
#[derive(Clone, PartialEq, Message)]
struct AlarmRow {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(int32, tag = "2")]
    kind: i32,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Contents {
    /// -1: never. A compaction that was under way counts: etcd finishes it at its next start.
    pub compacted: Revision,
    /// The last entry of etcd's log that is in here.
    pub applied: u64,
    /// Empty before 3.6.
    pub version: String,
    pub leases: Vec<Lease>,
    /// None if nobody ever made a user or a role.
    pub rights: Option<Rights>,
    /// They belong to the old cluster and stay behind.
    pub members: usize,
    pub alarms: Vec<Alarm>,
}

impl Contents {
    pub fn read(database: &Database<'_>) -> Result<Self, EtcdError> {
        let mut contents = Self {
            compacted: -1,
            applied: 0,
            version: String::new(),
            leases: Vec::new(),
            rights: None,
            members: 0,
            alarms: Vec::new(),
        };
        each(database, b"meta", |rows| {
            let value = rows.value();
            match rows.key() {
                // A revision as in the bucket `key`.
                b"scheduledCompactRev" | b"finishedCompactRev" => {
                    let revision = Revision::try_from(number(rows)?).unwrap_or(-1);
                    if revision > REVISION_MAX {
                        return Err(damaged(rows, "compaction revision is out of range"));
                    }
                    contents.compacted = contents.compacted.max(revision);
                }
                b"consistent_index" => contents.applied = number(rows)?,
                b"storageVersion" => contents.version = String::from_utf8_lossy(value).into_owned(),
                _ => {}
            }
            Ok(())
        })?;
        each(database, b"lease", |rows| {
            let lease = LeaseRow::decode(rows.value())
                .map_err(|_| damaged(rows, "invalid lease record"))?;
            contents.leases.push(Lease {
                id: lease.id,
                ttl: lease.ttl,
                remaining: lease.remaining,
                granted_at: 0,
            });
            Ok(())
        })?;
        contents.rights = rights(database)?;
        each(database, b"members", |_| {
            contents.members += 1;
            Ok(())
        })?;
        each(database, b"alarm", |rows| {
            let row =
                AlarmRow::decode(rows.key()).map_err(|_| damaged(rows, "invalid alarm record"))?;
            let kind = u8::try_from(row.kind).ok().and_then(AlarmKind::from_number);
            contents.alarms.extend(kind.map(|kind| Alarm {
                kind,
                member: row.member,
            }));
            Ok(())
        })?;
        Ok(contents)
    }
}

/// Visits the rows of a bucket, if it is there: old versions have fewer.
fn each(
    database: &Database<'_>,
    bucket: &[u8],
    mut visit: impl FnMut(&Rows<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    if let Some(mut rows) = database.bucket(bucket)? {
        while rows.advance()? {
            visit(&rows)?;
        }
    }
    Ok(())
}

fn damaged(rows: &Rows<'_>, what: &'static str) -> Error {
    Error::Damaged {
        page: rows.page(),
        what,
    }
}

/// The number that a value begins with.
fn number(rows: &Rows<'_>) -> Result<u64, Error> {
    let first = rows.value().first_chunk::<8>();
    let first = first.ok_or_else(|| damaged(rows, "truncated number"))?;
    Ok(u64::from_be_bytes(*first))
}

fn rights(database: &Database<'_>) -> Result<Option<Rights>, Error> {
    let mut found = RightsRows::default();
    let mut take = |bucket: &[u8], take: fn(&mut RightsRows, &[u8], &[u8]) -> Taken| {
        each(database, bucket, |rows| {
            take(&mut found, rows.key(), rows.value()).map_err(|what| damaged(rows, what))
        })
    };
    take(b"auth", RightsRows::state)?;
    take(b"authUsers", RightsRows::user)?;
    take(b"authRoles", RightsRows::role)?;
    Ok(found.finish())
}
