//! Reads the small buckets of an etcd database, which hold everything except the keys.

use super::EtcdError;
use super::auth::{AuthRows, Taken};
use crate::bbolt::{Database, Error, Rows};
use prost::Message;
use quorate_base::env::DiskFile;
use quorate_base::tls::KeptRevocations;
use quorate_base::types::{Lease, Revision};
use quorate_store::auth::AuthStore;
use quorate_store::mvcc::hash::etcd_record::REVISION_MAX;
use quorate_store::mvcc::{Alarm, AlarmKind, FeatureLevel, Lineage, Parent, Quota, Quotas};
use quorate_store::storage::varint::Input;

/// Quorate's rows in the `meta` bucket. etcd ignores them. They must be written in key order together with the
/// compaction markers.
pub(super) const QUOTAS_KEY: &[u8] = b"prefixQuotas";
pub(super) const LINEAGE_KEY: &[u8] = b"sourceHistory";
pub(super) const UNKNOWN_AUTH_KEY: &[u8] = b"unknownAuth";
pub(super) const HOLD_KEY: &[u8] = b"upgradeHold";
pub(super) const REVOCATIONS_KEY: &[u8] = b"withdrawnCertificates";
const APPLIED_KEY: &[u8] = b"consistent_index";

/// `leasepb.Lease`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LeaseRow {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
    /// The remaining TTL if lease checkpoints are persisted, and otherwise 0.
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
    /// The compacted revision, or -1 if never compacted. An unfinished compaction counts, because etcd would complete
    /// it at its next start.
    pub compacted: Revision,
    /// The index of the last entry of etcd's log that was applied to this database.
    pub applied: u64,
    /// The storage version. Empty before etcd 3.6.
    pub version: String,
    pub leases: Vec<Lease>,
    /// `None` if authentication is disabled and there are no users or roles.
    pub auth: Option<AuthStore>,
    /// The number of members. The source cluster's members and alarms aren't imported.
    pub members: usize,
    pub alarms: Vec<Alarm>,
    /// For a backup that Quorate took, the history of the cluster that it was taken from. An etcd that was restored
    /// from the backup keeps this row, whatever it writes afterward.
    pub parent: Option<Parent>,
    /// The quotas of a backup that Quorate took, without their usage. etcd doesn't enforce them, so its files have none.
    pub quotas: Quotas,
    /// For a backup that Quorate took, the feature level that `upgrade hold` kept the cluster from rising to.
    pub held_level: Option<FeatureLevel>,
    /// The revocations that Quorate put into this backup, or into the one that etcd was restored from.
    pub revocations: KeptRevocations,
}

impl Contents {
    pub fn read(database: &Database<'_>) -> Result<Self, EtcdError> {
        let mut contents = Self {
            compacted: -1,
            applied: 0,
            version: String::new(),
            leases: Vec::new(),
            auth: None,
            members: 0,
            alarms: Vec::new(),
            parent: None,
            quotas: Quotas::default(),
            held_level: None,
            revocations: KeptRevocations::default(),
        };
        let mut is_from_etcd = false;
        each(database, b"meta", |rows| {
            let value = rows.value();
            match rows.key() {
                // The revision is encoded as in the `key` bucket.
                b"scheduledCompactRev" | b"finishedCompactRev" => {
                    let revision = Revision::try_from(number(rows)?).unwrap_or(-1);
                    if revision > REVISION_MAX {
                        return Err(damaged(rows, "compaction revision is out of range"));
                    }
                    contents.compacted = contents.compacted.max(revision);
                }
                LINEAGE_KEY => contents.parent = Lineage::decode(value).and_then(|it| it.parent),
                QUOTAS_KEY => {
                    contents.quotas =
                        quotas(value).ok_or_else(|| damaged(rows, "invalid quotas"))?;
                }
                HOLD_KEY => contents.held_level = number(rows)?.try_into().ok(),
                REVOCATIONS_KEY => contents.revocations.add_text(value),
                APPLIED_KEY => (contents.applied, is_from_etcd) = (number(rows)?, true),
                b"storageVersion" => contents.version = String::from_utf8_lossy(value).into_owned(),
                _ => {}
            }
            Ok(())
        })?;
        if is_from_etcd {
            (contents.quotas, contents.held_level) = (Quotas::default(), None);
        }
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
        contents.auth = auth(database)?;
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

fn quotas(row: &[u8]) -> Option<Quotas> {
    let (mut input, mut quotas) = (Input::new(row), Vec::new());
    while !input.is_empty() {
        quotas.push(Quota::new(input.bytes().ok()?, input.u64().ok()?));
    }
    Quotas::checked(quotas)
}

/// Whether this file comes from a rescue that may have missed `auth enable`.
///
/// Such a rescue adds a marker row. An etcd that was restored from the file copies the row into its own backups, so the
/// row is ignored in files that etcd wrote.
pub fn is_auth_unknown(file: &dyn DiskFile) -> Result<bool, EtcdError> {
    let (mut is_marked, mut is_from_etcd) = (false, false);
    each(&super::open(file)?, b"meta", |rows| {
        is_marked |= rows.key() == UNKNOWN_AUTH_KEY;
        is_from_etcd |= rows.key() == APPLIED_KEY;
        Ok(())
    })?;
    Ok(is_marked && !is_from_etcd)
}

/// Visits a bucket's rows. A missing bucket counts as empty, because older versions of etcd have fewer buckets.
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

/// Reads the big-endian integer at the start of a value.
fn number(rows: &Rows<'_>) -> Result<u64, Error> {
    let first = rows.value().first_chunk::<8>();
    let first = first.ok_or_else(|| damaged(rows, "truncated number"))?;
    Ok(u64::from_be_bytes(*first))
}

fn auth(database: &Database<'_>) -> Result<Option<AuthStore>, Error> {
    let mut found = AuthRows::default();
    let mut take = |bucket: &[u8], take: fn(&mut AuthRows, &[u8], &[u8]) -> Taken| {
        each(database, bucket, |rows| {
            take(&mut found, rows.key(), rows.value()).map_err(|what| damaged(rows, what))
        })
    };
    take(b"auth", AuthRows::state)?;
    take(b"authUsers", AuthRows::user)?;
    take(b"authRoles", AuthRows::role)?;
    Ok(found.finish())
}
