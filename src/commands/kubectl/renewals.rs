//! Chooses the lease renewals that give the time. Each machine writes its own clock into its leases, and some are wrong.

use crate::kubernetes::{Location, Object, object};
use quorate_base::types::Revision;
use std::collections::{BTreeMap, BTreeSet};

/// Two clocks disagree if a later revision has a time that is earlier by more than this. A smaller difference can come
/// from a slow write.
const TOLERANCE_MS: u64 = 15_000;
const CONTROLLER_MANAGER: &str = "kube-controller-manager";

/// A revision, and the time at which it was written.
pub(super) type Sample = (Revision, u64);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    lease: String,
    machine: String,
}

impl Holder {
    fn is_control_plane(&self) -> bool {
        let name = self.lease.trim_start_matches("kube-");
        matches!(name, "controller-manager" | "scheduler") || name.starts_with("apiserver-")
    }
}

#[derive(Default)]
pub(super) struct Renewals(BTreeMap<Holder, Vec<Sample>>);

impl Renewals {
    /// Adds a version of a lease. The versions of each lease must be added in revision order.
    pub(super) fn add(&mut self, location: &Location, revision: Revision, lease: &Object) {
        let Some(renewed) = object::unix_ms(lease.text("/spec/renewTime")) else {
            return;
        };
        // The API server also timestamps the write. Its clock is more reliable than the holder's, but has only whole
        // seconds, so use it only if the two disagree.
        let entries = lease.items("/metadata/managedFields").iter();
        let stamps = entries.filter_map(|entry| object::unix_ms(entry["time"].as_str()?));
        let stamp = stamps.max();
        let time = stamp.filter(|it| it.abs_diff(renewed) > TOLERANCE_MS);
        // An API server labels its lease with its host. Other holders are called `HOST_UUID`.
        let machine = match lease.text("/metadata/labels/kubernetes.io~1hostname") {
            "" => lease.text("/spec/holderIdentity").split('_').next(),
            host => Some(host),
        };
        let machine = machine.filter(|it| !it.is_empty());
        let holder = Holder {
            lease: location.name.clone(),
            machine: machine.unwrap_or(&location.name).to_owned(),
        };
        let samples = self.0.entry(holder).or_default();
        samples.push((revision, time.unwrap_or(renewed)));
    }

    /// Returns the samples to use, and the names of the leases that were outvoted. `oldest` is the source's first
    /// revision.
    pub(super) fn trusted(mut self, oldest: Revision) -> (Vec<Sample>, BTreeSet<String>) {
        self.0.values_mut().for_each(drop_corrected);
        let outvoted = self.outvoted();
        let kept = self.0.iter().filter(|it| !outvoted.contains(it.0));
        let (ours, others): (Vec<_>, Vec<_>) = kept.partition(|it| it.0.is_control_plane());
        let [mut samples, others] = [ours, others].map(|holders| {
            let samples = holders.into_iter().flat_map(|it| it.1);
            samples.copied().collect::<Vec<Sample>>()
        });
        // Use other leases only if the control plane's are of no use. Each lease is a risk: if the newest write comes
        // from a wrong clock, no later write contradicts it, so it isn't outvoted.
        let is_renewed = |samples: &[Sample]| samples.iter().any(|it| it.0 > oldest);
        if samples.is_empty() || (is_renewed(&others) && !is_renewed(&samples)) {
            samples.extend(others);
        }
        let names = outvoted.into_iter().map(|it| it.lease.clone());
        (samples, names.collect())
    }

    /// The holders to distrust. It repeatedly removes the holder that the most others contradict, until the rest agree.
    fn outvoted(&self) -> BTreeSet<&Holder> {
        let mut opponents = BTreeMap::<&Holder, BTreeSet<&Holder>>::new();
        for (one, earlier) in &self.0 {
            for (other, later) in &self.0 {
                if one != other && runs_ahead(earlier, later) {
                    opponents.entry(one).or_default().insert(other);
                    opponents.entry(other).or_default().insert(one);
                }
            }
        }
        let mut outvoted = BTreeSet::new();
        loop {
            let disputed = opponents.iter().filter(|it| !it.1.is_empty());
            let worst = disputed.max_by_key(|(holder, against)| {
                // Count machines rather than leases, because the leases of one machine share its clock.
                let machines: BTreeSet<_> = against.iter().map(|it| &it.machine).collect();
                (
                    machines.len(),
                    !holder.is_control_plane(),
                    against.len(),
                    holder.lease != CONTROLLER_MANAGER,
                    self.0.get(**holder).and_then(|it| it.last()).map(|it| it.1),
                )
            });
            let Some(worst) = worst.map(|it| *it.0) else {
                return outvoted;
            };
            opponents.remove(worst);
            for against in opponents.values_mut() {
                against.remove(worst);
            }
            outvoted.insert(worst);
        }
    }
}

/// Whether the clock of `one` is ahead of the clock of `other`: a sample of `other` has a much earlier time than the
/// last sample of `one` at a lower revision.
fn runs_ahead(one: &[Sample], other: &[Sample]) -> bool {
    other.iter().any(|&(revision, time)| {
        let before = one[..one.partition_point(|it| it.0 < revision)].last();
        before.is_some_and(|it| it.1.saturating_sub(time) > TOLERANCE_MS)
    })
}

/// Drops the samples that a clock produced while it was ahead, before it was set back.
fn drop_corrected(samples: &mut Vec<Sample>) {
    let mut earliest = u64::MAX;
    samples.reverse();
    samples.retain(|it| {
        earliest = earliest.min(it.1);
        it.1 - earliest <= TOLERANCE_MS
    });
    samples.reverse();
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::DateTime;
    use serde_json::json;

    const SCHEDULER: &str = "kube-scheduler";

    fn timestamp(seconds: i64) -> String {
        let time = DateTime::from_timestamp(1_000_000 + seconds, 0);
        time.unwrap().to_rfc3339()
    }

    fn lease(machine: &str, seconds: i64) -> Object {
        let holder = format!("{machine}_id");
        Object(json!({"spec": {"holderIdentity": holder, "renewTime": timestamp(seconds)}}))
    }

    /// Revision N is written at second N. Returns how far off the worst sample is, and the leases that were outvoted.
    fn judge(writes: Vec<(&str, Revision, Object)>) -> (i64, Vec<String>) {
        let mut renewals = Renewals::default();
        for (name, revision, lease) in writes {
            let location = Location::new("leases", "kube-system", name);
            renewals.add(&location, revision, &lease);
        }
        let (samples, outvoted) = renewals.trusted(0);
        let error = |it: &Sample| (it.1.cast_signed() / 1000 - 1_000_000 - it.0).abs();
        let worst = samples.iter().map(error).max().unwrap();
        (worst, Vec::from_iter(outvoted))
    }

    /// Each lease is renewed in turn, by a machine whose clock is off by that many seconds.
    fn in_turns<'l>(leases: &[(&'l str, &str, i64)]) -> Vec<(&'l str, Revision, Object)> {
        let turns = leases.iter().cycle().zip(1..40);
        turns
            .map(|(it, revision)| (it.0, revision, lease(it.1, revision + it.2)))
            .collect()
    }

    #[test]
    fn a_wrong_clock_is_outvoted() {
        for skew in [300, -300] {
            for name in ["operator", SCHEDULER] {
                let writes = in_turns(&[(CONTROLLER_MANAGER, "a", 0), (name, "b", skew)]);
                assert_eq!(judge(writes), (0, vec![name.to_owned()]));
            }
            // The wrong machine has most of the leases.
            let wrong = ["apiserver-a", CONTROLLER_MANAGER, SCHEDULER];
            let mut leases = wrong.map(|name| (name, "a", skew)).to_vec();
            leases.extend([("apiserver-b", "b", 0), ("apiserver-c", "c", 0)]);
            let expected = wrong.map(str::to_owned).to_vec();
            assert_eq!(judge(in_turns(&leases)), (0, expected));
        }
    }

    #[test]
    fn small_differences_between_clocks_are_tolerated() {
        let writes = in_turns(&[(CONTROLLER_MANAGER, "a", 0), (SCHEDULER, "b", 3)]);
        assert_eq!(judge(writes), (3, Vec::new()));
    }

    #[test]
    fn the_last_write_cannot_move_the_clock() {
        let mut writes = in_turns(&[(CONTROLLER_MANAGER, "a", 0)]);
        writes.push(("operator", 40, lease("b", 340)));
        assert_eq!(judge(writes), (0, Vec::new()));
    }

    #[test]
    fn times_from_before_a_clock_was_set_back_are_dropped() {
        let times = [1, 302, 303, 4].into_iter().zip(1..);
        let writes = times.map(|(time, revision)| (SCHEDULER, revision, lease("a", time)));
        assert_eq!(judge(writes.collect()), (0, Vec::new()));
    }

    #[test]
    fn the_api_servers_time_corrects_the_only_lease() {
        let mut stamped = lease("a", 301);
        stamped.0["metadata"] = json!({"managedFields": [{"time": timestamp(1)}]});
        assert_eq!(judge(vec![("operator", 1, stamped)]), (0, Vec::new()));
    }
}
