//! Finds what would stop an undo halfway: a missing permission, a prefix's quota, or the cluster's.

use super::cluster::{Cluster, key_of};
use super::plan::{Fate, Job, Plan};
use super::write::{KEYS_PER_STEP, restored_lease};
use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_base::escape::quoted;
use quorate_base::types::{KeyRange, LeaseId};
use quorate_client::{ClientError, Reason};
use quorate_diagnosis::text::bytes_text;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::{DiffRequest, Difference, LimitsResponse, Quota};
use quorate_store::auth::KeySet;
use quorate_store::mvcc::Purpose;
use quorate_store::mvcc::feature_level::UNDO_RESERVE;
use quorate_store::mvcc::prefix_quota::quota::version_bytes;
use quorate_store::state_machine::admission::PAIR_BYTES;
use std::collections::BTreeMap;

/// The keys that the user isn't allowed to revert.
struct Forbidden {
    /// `None` if the user can write all keys.
    writable: Option<KeySet>,
    /// Whether each lease is off limits. To attach a key to a lease, the user must be able to write all of its keys.
    leases: BTreeMap<LeaseId, bool>,
}

#[derive(Debug, Default)]
pub struct Obstacles {
    /// One text for each obstacle, with the way past it. If there are none, the undo can begin.
    pub texts: Vec<String>,
    /// One text for each quota that would have no room left to reverse this undo. They don't stop it.
    pub warnings: Vec<String>,
    /// How many of the plan's keys the user can and can't write.
    pub allowed_keys: u64,
    pub forbidden_keys: u64,
    /// The first of those that the user can't write. To leave them out, add them to [`Plan::except`].
    pub forbidden: Vec<Bytes>,
}

/// What reverting one key does to a quota, in bytes.
#[derive(Clone, Copy)]
struct Cost {
    /// The version that is put back, or 0 if the key is deleted.
    written: u64,
    /// The current version, if there is one.
    ended: u64,
    /// The record of the deletion, or 0 if the key is put.
    deletion: u64,
}

/// A prefix's usage while the undo runs, and the smallest limit that has admitted each put so far.
struct Forecast {
    quota: Quota,
    needed_as_write: u64,
    needed_as_undo: u64,
    /// The versions that the undo overwrites or deletes.
    ended: u64,
}

/// What the undo adds to the cluster's size.
#[derive(Default)]
struct Growth {
    puts: u64,
    keys: u64,
    bytes: u64,
}

impl Forbidden {
    fn of(limits: &LimitsResponse) -> Self {
        let ranges = limits.writable.iter();
        let ranges = ranges.map(|it| KeyRange::from_wire(it.key.clone(), it.range_end.clone()));
        let writable = KeySet::of(&Vec::from_iter(ranges));
        let has_all = KeySet::cover([&writable], &KeyRange::prefix(Bytes::new()));
        Self {
            writable: (!has_all).then_some(writable),
            leases: BTreeMap::new(),
        }
    }

    fn covers(&self, difference: &Difference) -> bool {
        let key = key_of(difference);
        self.writable.as_ref().is_some_and(|it| !it.contains(key))
            || self.leases.get(&restored_lease(difference)) == Some(&true)
    }

    async fn learn(&mut self, cluster: &dyn Cluster, lease: LeaseId) -> Result<(), ClientError> {
        if let Some(writable) = &self.writable
            && lease != 0
            && !self.leases.contains_key(&lease)
        {
            let is_off_limits = match cluster.lease_keys(lease).await {
                Err(error) if error.reason() == Reason::PermissionDenied => true,
                keys => keys?.iter().any(|key| !writable.contains(key)),
            };
            self.leases.insert(lease, is_off_limits);
        }
        Ok(())
    }
}

impl Cost {
    fn of(difference: &Difference) -> Self {
        let key = key_of(difference);
        // A member reports the sizes. If the client has compared the revisions itself, it has the values instead.
        let size = |pair: Option<&KeyValue>, reported: u64| {
            pair.map_or(0, |it| {
                version_bytes(key, reported.max(it.value.len() as u64))
            })
        };
        Self {
            written: size(difference.then.as_ref(), difference.then_value_bytes),
            ended: size(difference.now.as_ref(), difference.now_value_bytes),
            deletion: u64::from(difference.then.is_none()) * version_bytes(key, 0),
        }
    }
}

impl Forecast {
    /// Assumes one transaction for each key, because the undo splits one that a quota rejects.
    fn add(&mut self, cost: Cost) {
        let quota = &mut self.quota;
        let live = quota.live_bytes + cost.written;
        if cost.written > 0 {
            let needed = |it: Purpose| it.limit_needed(live, quota.old_bytes, quota.reserved_bytes);
            self.needed_as_write = self.needed_as_write.max(needed(Purpose::Write));
            self.needed_as_undo = self.needed_as_undo.max(needed(Purpose::Undo));
        }
        quota.live_bytes = live.saturating_sub(cost.ended);
        // What moves on into the reserve doesn't change the sum that limits an undo.
        quota.old_bytes += cost.ended + cost.deletion;
        self.ended += cost.ended;
    }

    fn warning(&self, has_reserve: bool) -> Option<String> {
        let quota = &self.quota;
        let purpose = match has_reserve {
            true => Purpose::Undo,
            false => Purpose::Write,
        };
        // The live keys go back to a size that they have had, so only the sum matters.
        let used = quota.live_bytes + quota.old_bytes + self.ended;
        let needed = purpose.limit_needed(0, used, quota.reserved_bytes);
        (self.ended > 0 && needed > quota.limit_bytes).then(|| {
            format!(
                "To get back the values that this removes, an administrator would have to raise the quota of {} to {}.",
                quoted(&quota.prefix),
                at_least(needed),
            )
        })
    }

    fn obstacle(&self, job: Job, has_reserve: bool) -> Option<String> {
        let (limit, noun, verb) = (self.quota.limit_bytes, job.noun(), job.verb());
        let needed = match has_reserve && job == Job::Undo {
            true => self.needed_as_undo,
            false => self.needed_as_write,
        };
        let upgrade = match self.needed_as_undo <= limit && job == Job::Undo {
            true => format!(" At feature level {UNDO_RESERVE}, the undo would fit as it is."),
            false => String::new(),
        };
        (needed > limit).then(|| {
            format!(
                "The quota of {} is {}, which is {} too small for this {noun}. Ask an administrator to raise it to {} with \
                 `quorate quota set`, or {verb} fewer keys.{upgrade}",
                quoted(&self.quota.prefix),
                bytes_text(limit),
                at_least(needed - limit),
                at_least(needed),
            )
        })
    }
}

impl Growth {
    fn add(&mut self, cost: Cost) {
        self.puts += u64::from(cost.written > 0);
        self.keys += 1;
        self.bytes += cost.written + cost.deletion;
    }

    fn obstacles(&self, job: Job, limits: &LimitsResponse) -> Vec<String> {
        let (mut texts, noun, verb) = (Vec::new(), job.noun(), job.verb());
        // Deletes are always admitted.
        if self.puts == 0 {
            return texts;
        }
        // Each write can make as many deferred bytes count as its event takes, which is less than twice its version.
        let event_bytes = (self.bytes + self.keys * PAIR_BYTES).min(2 * self.bytes);
        // A member admits a transaction by an estimate that is too high, and raises the alarm if that doesn't fit.
        let estimate = self.puts.min(KEYS_PER_STEP as u64) * PAIR_BYTES;
        let needed = (limits.size_bytes).saturating_add(self.bytes + estimate)
            + limits.deferred_bytes.min(event_bytes);
        if (1..needed).contains(&limits.quota_bytes) {
            texts.push(format!(
                "The cluster's quota is {}, which is {} too small for this {noun}. Ask an administrator to raise \
                 --quota-backend-bytes to {} on every member, or {verb} fewer keys.",
                bytes_text(limits.quota_bytes),
                at_least(needed - limits.quota_bytes),
                at_least(needed),
            ));
        }
        if limits.no_space {
            texts.push(format!(
                "This {noun} writes {}, but the NOSPACE alarm blocks all puts. Ask an administrator to raise the quota or \
                 add disk space, and then to run `quorate alarm disarm`.",
                bytes_text(self.bytes)
            ));
        }
        texts
    }
}

/// A size that is rounded up, so that a limit of the size shown is enough.
fn at_least(bytes: u64) -> String {
    let unit = 10_u64.pow(bytes.max(1).ilog10().saturating_sub(1));
    bytes_text(bytes.div_ceil(unit).saturating_mul(unit))
}

fn permission_text(verb: &str, first: &[u8], forbidden: u64, allowed: u64) -> String {
    let (first, ask) = (quoted(first), "ask an administrator for permission");
    match (forbidden, allowed) {
        (1, 0) => format!("You can't write {first}. To {verb} it, {ask}."),
        (1, _) => format!("You can't write {first}. Leave it out, or {ask}."),
        (_, 0) => format!("You can't write any of these keys. To {verb} them, {ask}."),
        _ => format!(
            "You can't write {forbidden} of these {} keys, such as {first}. Leave them out, or {ask}.",
            forbidden + allowed
        ),
    }
}

impl Plan {
    /// Checks the whole plan against the cluster's limits as they are now. Changes nothing. Lists up to `keys_max`
    /// forbidden keys, but at least one.
    pub async fn obstacles(
        &self,
        cluster: &dyn Cluster,
        keys_max: usize,
    ) -> Result<Obstacles, ClientError> {
        let Some(limits) = cluster.limits().await? else {
            return Ok(Obstacles::default());
        };
        let (mut found, mut forbidden) = (Obstacles::default(), Forbidden::of(&limits));
        let mut forecasts = Vec::from_iter(limits.quotas.iter().map(|quota| Forecast {
            quota: quota.clone(),
            needed_as_write: 0,
            needed_as_undo: 0,
            ended: 0,
        }));
        let mut growth = Growth::default();
        let has_reserve = limits.feature_level >= UNDO_RESERVE;
        let mut differences = cluster.differences(DiffRequest {
            // Below that level, a member may be too old to report sizes.
            keys_only: has_reserve,
            ..self.keys_until(self.seen)
        });
        while let Some(difference) = differences.try_next().await? {
            if self.fate(&difference) != Fate::Reverted {
                continue;
            }
            let (key, lease) = (key_of(&difference), restored_lease(&difference));
            forbidden.learn(cluster, lease).await?;
            if forbidden.covers(&difference) {
                found.forbidden_keys += 1;
                if found.forbidden.len() < keys_max.max(1) {
                    // Copy the key, so that the rest of the response can be freed.
                    found.forbidden.push(Bytes::copy_from_slice(key));
                }
                continue;
            }
            let cost = Cost::of(&difference);
            found.allowed_keys += 1;
            growth.add(cost);
            let after = forecasts.partition_point(|it| it.quota.prefix <= *key);
            if let Some(forecast) = forecasts[..after].last_mut()
                && key.starts_with(&forecast.quota.prefix)
            {
                forecast.add(cost);
            }
        }
        let first = found.forbidden.first();
        let permission = first.map(|it| {
            permission_text(
                self.job.verb(),
                it,
                found.forbidden_keys,
                found.allowed_keys,
            )
        });
        let quotas = forecasts
            .iter()
            .filter_map(|it| it.obstacle(self.job, has_reserve));
        found.texts = Vec::from_iter(permission.into_iter().chain(quotas));
        found.texts.extend(growth.obstacles(self.job, &limits));
        found.warnings = Vec::from_iter(forecasts.iter().filter_map(|it| it.warning(has_reserve)));
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_that_is_asked_for_is_never_too_small() {
        for (bytes, text) in [
            (7, "7 B"),
            (991, "1.0 kB"),
            (1001, "1.1 kB"),
            (124_001, "130 kB"),
            (5_000_000, "5.0 MB"),
        ] {
            assert_eq!(at_least(bytes), text);
        }
    }

    #[test]
    fn deletion_of_old_data_counts_again_toward_the_cluster_once_it_is_undone() {
        let growth = Growth {
            puts: 10,
            keys: 10,
            bytes: 1_000_000,
        };
        let limits = |deferred_bytes| LimitsResponse {
            size_bytes: 1000,
            quota_bytes: 1_500_000,
            deferred_bytes,
            ..LimitsResponse::default()
        };
        assert!(growth.obstacles(Job::Undo, &limits(0)).is_empty());
        let texts = growth.obstacles(Job::Undo, &limits(1_000_000)).concat();
        assert!(texts.contains("--quota-backend-bytes to 2.1 MB"), "{texts}");
    }
}
