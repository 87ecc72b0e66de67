//! Which clients have watchers on this member, and which have granted or renewed leases through it.

use super::recent::Client;
use parking_lot::Mutex;
use quorate_base::types::LeaseId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of leases whose holders are tracked. Further leases have no known holder.
const LEASES_MAX: usize = 100_000;
/// How often expired leases are forgotten. The sweep only runs when a lease is granted or renewed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// A holder is remembered this long after the TTL, because a lease outlives its TTL while the cluster has no leader.
const GRACE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Holdings {
    watchers: Mutex<BTreeMap<Arc<Client>, u64>>,
    leases: Mutex<Leases>,
}

/// Tracks which client holds each lease. The replicated state doesn't record that, because etcd's leases have no owner.
#[derive(Default)]
struct Leases {
    /// The last client to grant or renew each lease, and when to forget that.
    holders: BTreeMap<LeaseId, (Arc<Client>, Instant)>,
    swept: Option<Instant>,
}

/// Counts a watcher until it is dropped.
pub struct CountedWatcher {
    holdings: Arc<Holdings>,
    client: Arc<Client>,
}

impl Drop for CountedWatcher {
    fn drop(&mut self) {
        let mut watchers = self.holdings.watchers.lock();
        match watchers.get_mut(&self.client) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(watchers.remove(&self.client)),
        }
    }
}

impl Holdings {
    pub fn count_watcher(self: &Arc<Self>, client: Arc<Client>) -> CountedWatcher {
        let mut watchers = self.watchers.lock();
        let entry = watchers.entry(client);
        let client = entry.key().clone();
        *entry.or_default() += 1;
        CountedWatcher {
            holdings: self.clone(),
            client,
        }
    }

    pub fn note_lease(&self, id: LeaseId, ttl: i64, client: Arc<Client>, now: Instant) {
        let mut leases = self.leases.lock();
        if leases.swept.is_none_or(|at| now - at > SWEEP_INTERVAL) {
            leases.swept = Some(now);
            leases.holders.retain(|_, (_, until)| *until > now);
        }
        let ttl = Duration::from_secs(ttl.try_into().unwrap_or(0));
        if let Some(until) = now.checked_add(ttl.saturating_add(GRACE))
            && (leases.holders.len() < LEASES_MAX || leases.holders.contains_key(&id))
        {
            leases.holders.insert(id, (client, until));
        }
    }

    pub fn forget_lease(&self, id: LeaseId) {
        self.leases.lock().holders.remove(&id);
    }

    pub(super) fn watchers(&self) -> BTreeMap<Arc<Client>, u64> {
        self.watchers.lock().clone()
    }

    /// Some of these may have been revoked through other members.
    pub(super) fn leases(&self, now: Instant) -> Vec<(LeaseId, Arc<Client>)> {
        let leases = self.leases.lock();
        let recent = leases.holders.iter().filter(|(_, (_, until))| *until > now);
        recent
            .map(|(id, (client, _))| (*id, client.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(user: &str) -> Arc<Client> {
        Arc::new((String::new(), user.to_owned()))
    }

    #[test]
    fn client_is_forgotten_with_its_last_watcher() {
        let holdings = Arc::new(Holdings::default());
        let [first, second] = [(); 2].map(|()| holdings.count_watcher(client("ann")));
        assert_eq!(holdings.watchers()[&client("ann")], 2);
        drop(first);
        assert_eq!(holdings.watchers()[&client("ann")], 1);
        drop(second);
        assert!(holdings.watchers().is_empty());
    }

    #[test]
    fn record_of_leases_is_bounded_and_has_room_again_after_they_expire() {
        let (holdings, now, ann) = (Holdings::default(), Instant::now(), client("ann"));
        for id in 0..i64::try_from(LEASES_MAX).unwrap() + 5 {
            holdings.note_lease(id, 5, ann.clone(), now);
        }
        assert_eq!(holdings.leases(now).len(), LEASES_MAX);
        let later = now + 2 * GRACE;
        holdings.note_lease(-1, 5, client("bob"), later);
        assert_eq!(holdings.leases(later), [(-1, client("bob"))]);
    }
}
