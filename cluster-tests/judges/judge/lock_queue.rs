//! Checks that Lock and Campaign never give a lock to two callers, and never take it from a caller whose lease is
//! alive.
//!
//! The log shows each *stay* of a key in the queue, from its creation to its deletion. The oldest one holds the lock.
//!
//! * A call succeeds only if its key was the oldest at some moment during the call.
//! * A key that was returned stays until its client deletes it, or its lease ends.
//! * A call fails with "session expired" only if its session really has expired, or if its retry gave up while the store
//!   had no room for puts.
//! * Only a call puts a key into the queue.

use super::case::Case;
use super::finding::{Finding, Violation};
use super::log::state::Gap;
use super::oracle::realtime::floors;
use crate::record::call::{Act, Answer, Call, Range, queue_key};
use crate::record::operation::{Operation, Outcome};
use crate::workload::Workload;
use crate::workload::{QUEUE, witness};
use rustc_hash::FxHashMap;

pub const JUDGE: &str = "lock-holder";
const PROMISE: &str =
    "Lock and Campaign have one holder at a time, also when callers give up and retry.";
const SESSION_EXPIRED: &str = "session is expired";
const NO_SPACE: &str = "database space exceeded";
/// A call counts as made under NOSPACE if a write was rejected this close to it, in microseconds.
const NO_SPACE_MARGIN: u64 = 2_000_000;
const SHOWN: usize = 3;
const NEVER: i64 = i64::MAX;

/// The revisions of a key's stay in the queue.
#[derive(Clone, Copy)]
struct Stay {
    created: i64,
    /// The revision from which the key is first in the queue: the deletion of the last older key, or `created` if that
    /// is later.
    first_from: i64,
    deleted: i64,
}

struct Queue<'c, 'a> {
    case: &'c Case<'a>,
    stays: FxHashMap<&'a str, Vec<Stay>>,
    /// Each operation's floor: the highest revision that any client had seen when the operation was sent.
    floors: Vec<i64>,
    /// For each key, the floor of the first request that could have deleted it. `joins` is the same for creating it.
    releases: FxHashMap<&'a str, i64>,
    joins: FxHashMap<String, i64>,
    /// For each acknowledged write, the time when it was sent, and the lowest revision among that write and all writes
    /// sent later. Sorted by time.
    ceilings: Vec<(u64, i64)>,
}

/// A violation's title and explanation.
type Judgement = Result<Option<(&'static str, String)>, Gap>;

/// Whether the key is in a lock's queue. Members write such keys on behalf of a Lock or Campaign call.
pub fn is_queued(key: &str) -> bool {
    key.starts_with(QUEUE)
}

pub fn judge(case: &Case<'_>) -> Finding {
    let queue = Queue::of(case);
    let mut violations = queue.unrequested();
    let (mut won, mut expired, mut abandoned) = (0, 0, 0);
    for (number, operation) in case.of(Workload::Lock) {
        let (name, lease) = match &operation.call {
            Call::Acquire { name, lease, .. } if name == QUEUE => (name, lease),
            _ => continue,
        };
        let key = queue_key(name, *lease);
        let (judged, count) = match &operation.outcome {
            Outcome::Ok { .. } => (queue.success(number, operation, &key, *lease), &mut won),
            Outcome::Unknown(why) if why.ends_with(SESSION_EXPIRED) => {
                (queue.expiry(operation, &key, *lease), &mut expired)
            }
            Outcome::Unknown(_) | Outcome::Refused(_) => (Ok(None), &mut abandoned),
        };
        *count += u64::from(judged.is_ok());
        if let Ok(Some((title, explanation))) = judged {
            violations.push(Violation {
                operations: vec![number],
                offender: Some(number),
                key: Some(key),
                at: Some(operation.completed),
                ..Violation::new(title, explanation)
            });
        }
    }
    if won + expired == 0 && violations.is_empty() {
        return Finding::not_applicable(JUDGE, PROMISE, "no Lock or Campaign got its turn");
    }
    violations.truncate(SHOWN);
    let summary = format!(
        "{won} calls won, {expired} lost their lease while they waited, and {abandoned} gave up or failed"
    );
    Finding::of(JUDGE, PROMISE, won + expired, summary, violations)
}

impl<'c, 'a> Queue<'c, 'a> {
    fn of(case: &'c Case<'a>) -> Self {
        let mut queue = Self {
            case,
            stays: stays(case),
            floors: floors(case).iter().map(|it| it.revision).collect(),
            releases: FxHashMap::default(),
            joins: FxHashMap::default(),
            ceilings: ceilings(case),
        };
        for (number, operation) in case.of(Workload::Lock) {
            let floor = queue.floor(number);
            let earliest = match &operation.call {
                _ if matches!(operation.outcome, Outcome::Refused(_)) => continue,
                Call::Acquire { name, lease, .. } => {
                    queue.joins.entry(queue_key(name, *lease)).or_insert(floor)
                }
                Call::Txn(txn) if let [Act::Delete(range)] = txn.then.as_slice() => {
                    queue.releases.entry(&range.key).or_insert(floor)
                }
                _ => continue,
            };
            *earliest = floor.min(*earliest);
        }
        queue
    }

    fn floor(&self, number: usize) -> i64 {
        self.floors.get(number).copied().unwrap_or(0)
    }

    /// A revision that didn't exist yet when the operation ended.
    fn ceiling(&self, operation: &Operation) -> i64 {
        let later = self
            .ceilings
            .partition_point(|it| it.0 <= operation.completed);
        self.ceilings.get(later).map_or(NEVER, |it| it.1)
    }

    /// The revision at which the lease ended.
    fn lease_end(&self, lease: i64) -> i64 {
        let log = &self.case.log;
        let last = log
            .keys
            .find(&witness(lease))
            .and_then(|it| log.history(it).last());
        last.filter(|it| it.value.is_none())
            .map_or(NEVER, |it| it.revision)
    }

    /// Fails if a deletion up to `revision` can be missing from the log.
    fn is_known(&self, revision: i64) -> Result<(), Gap> {
        match self.case.log.has_gap(2, revision) {
            true => Err(Gap),
            false => Ok(()),
        }
    }

    fn success(&self, number: usize, operation: &Operation, key: &str, lease: i64) -> Judgement {
        const TWO_HOLDERS: &str = "A lock was given to two callers";
        const NO_KEY: &str = "A call won without its key";
        let Some((header, Answer::Acquired { token })) = operation.answer() else {
            return Ok(None);
        };
        let ceiling = self.ceiling(operation);
        let mut stays = self.stays.get(key).into_iter().flatten();
        let stay = stays.find(|stay| match token {
            Some(token) => stay.created == *token,
            None => (stay.created..stay.deleted).contains(&header.revision),
        });
        let last = stay.map_or(0, |it| it.deleted);
        self.is_known(ceiling.max(last))?;
        let Some(stay) = stay.filter(|it| it.deleted > self.floor(number)) else {
            return Ok(Some((
                NO_KEY,
                format!("{key} was not in the queue during the call"),
            )));
        };
        let Stay {
            first_from,
            deleted,
            ..
        } = *stay;
        let is_released = self.releases.get(key).is_some_and(|floor| *floor < deleted);
        Ok(if deleted != NEVER && deleted <= first_from {
            Some((
                NO_KEY,
                format!("{key} was deleted at revision {deleted}, before its turn"),
            ))
        } else if first_from >= ceiling {
            Some((
                TWO_HOLDERS,
                format!("an older key was still ahead of {key} when the call ended"),
            ))
        } else if deleted != NEVER && deleted != self.lease_end(lease) && !is_released {
            let why = format!(
                "{key} was returned, and deleted at revision {deleted}, although its client still held it and its lease lasted"
            );
            Some((TWO_HOLDERS, why))
        } else {
            None
        })
    }

    fn expiry(&self, operation: &Operation, key: &str, lease: i64) -> Judgement {
        let ceiling = self.ceiling(operation);
        self.is_known(ceiling)?;
        let is_over = ceiling == NEVER || self.lease_end(lease) < ceiling;
        let why = format!("{key} was deleted while the call waited, although its lease lasted");
        let is_excused = is_over || self.lacked_room(operation);
        Ok((!is_excused).then_some(("A waiting call lost its place", why)))
    }

    /// Whether another call with the same lease gave up during this one, under the NOSPACE alarm. That call can only
    /// delete the key.
    fn lacked_room(&self, waiting: &Operation) -> bool {
        let operations = || self.case.recording.operations.iter();
        let has_given_up = operations().any(|it| {
            it.call == waiting.call
                && it.client != waiting.client
                && !it.is_ok()
                && (waiting.invoked..=waiting.completed).contains(&it.completed)
        });
        let time =
            waiting.invoked.saturating_sub(NO_SPACE_MARGIN)..waiting.completed + NO_SPACE_MARGIN;
        let is_full = |it: &Operation| match &it.outcome {
            Outcome::Refused(why) | Outcome::Unknown(why) => {
                why.contains(NO_SPACE) && time.contains(&it.completed)
            }
            Outcome::Ok { .. } => false,
        };
        has_given_up && operations().any(is_full)
    }

    fn unrequested(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for (&key, stays) in &self.stays {
            let asked = self.joins.get(key).copied().unwrap_or(NEVER);
            if let Some(stay) = stays.iter().find(|it| it.created <= asked) {
                let why = format!("no call explains {key} at revision {}", stay.created);
                found.push(Violation::new("A key joined a queue by itself", why));
            }
        }
        found.sort_by(|one, other| one.explanation.cmp(&other.explanation));
        found
    }
}

fn stays<'a>(case: &Case<'a>) -> FxHashMap<&'a str, Vec<Stay>> {
    let log = &case.log;
    let mut all: Vec<(i64, i64, &str)> = Vec::new();
    for key in log.keys.within(&Range::prefix(format!("{QUEUE}/"))) {
        let mut created = None;
        for version in log.history(key) {
            match version.value {
                Some(_) => created = Some(version.create_revision),
                None => all.extend(
                    created
                        .take()
                        .map(|it| (it, version.revision, log.keys.name(key))),
                ),
            }
        }
        all.extend(created.map(|it| (it, NEVER, log.keys.name(key))));
    }
    all.sort_unstable();
    let (mut stays, mut free_from) = (FxHashMap::<&str, Vec<Stay>>::default(), 0);
    for (created, deleted, key) in all {
        let first_from = created.max(free_from);
        stays.entry(key).or_default().push(Stay {
            created,
            first_from,
            deleted,
        });
        free_from = free_from.max(deleted);
    }
    stays
}

fn ceilings(case: &Case<'_>) -> Vec<(u64, i64)> {
    let revisions = case.log.revisions.iter();
    let writes =
        revisions.filter_map(|it| Some((case.operation(it.operation?)?.invoked, it.revision)));
    let mut ceilings: Vec<(u64, i64)> = writes.collect();
    ceilings.sort_unstable();
    let mut lowest = NEVER;
    for (_, revision) in ceilings.iter_mut().rev() {
        lowest = lowest.min(*revision);
        *revision = lowest;
    }
    ceilings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::model_store::ModelStore;
    use crate::record::call::Txn;
    use crate::record::recording::Recording;

    fn acquire(store: &mut ModelStore, lease: i64) -> usize {
        let (key, value) = (witness(lease), "lock.3".to_owned());
        let txn = Txn {
            then: vec![Act::Put { key, value, lease }],
            ..Txn::default()
        };
        store.call("lock.3", Call::Txn(txn));
        let (name, value) = (QUEUE.to_owned(), Some("v".to_owned()));
        store.call("lock.3", Call::Acquire { name, lease, value })
    }

    /// Deletes the lease's key. A `client` named like `lock.3` counts as one of the lock workload's clients, and one
    /// named `member` doesn't.
    fn delete(store: &mut ModelStore, client: &str, lease: i64) {
        store.delete(client, &queue_key(QUEUE, lease));
    }

    fn end(mut store: ModelStore) -> Recording {
        store.put("probe.0", "probe/0", "last");
        store.end()
    }

    fn explanations(recording: &Recording) -> String {
        let finding = judge(&Case::new(recording));
        assert!(finding.evaluated > 0);
        let all = finding.violations.into_iter().map(|it| it.explanation);
        all.collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn accepts_holders_that_release_or_lose_their_lease() {
        let mut store = ModelStore::new();
        acquire(&mut store, 1);
        acquire(&mut store, 1);
        delete(&mut store, "lock.3", 1);
        acquire(&mut store, 2);
        store.expire(2);
        acquire(&mut store, 3);
        assert_eq!(explanations(&end(store)), "");
    }

    #[test]
    fn flags_a_win_while_another_key_is_ahead() {
        let mut store = ModelStore::new();
        acquire(&mut store, 1);
        acquire(&mut store, 2);
        delete(&mut store, "lock.3", 1);
        assert!(explanations(&end(store)).contains("still ahead of lock/queue/2"));
    }

    #[test]
    fn flags_a_cleanup_that_deletes_a_returned_key() {
        let mut store = ModelStore::new();
        acquire(&mut store, 1);
        delete(&mut store, "member", 1);
        assert!(explanations(&end(store)).contains("its client still held it"));
    }

    #[test]
    fn flags_a_win_after_the_lease_ended_in_the_queue() {
        let mut store = ModelStore::new();
        acquire(&mut store, 1);
        let waiter = acquire(&mut store, 2);
        store.expire(2);
        delete(&mut store, "lock.3", 1);
        let woken = store.now - 1;
        let mut recording = end(store);
        recording.operations[waiter].completed = woken;
        assert!(explanations(&recording).contains("before its turn"));
        // The same call may fail.
        recording.operations[waiter].outcome = Outcome::Unknown(SESSION_EXPIRED.into());
        assert_eq!(explanations(&recording), "");
    }

    #[test]
    fn flags_an_expiry_that_is_reported_for_a_live_lease() {
        let mut store = ModelStore::new();
        let waiter = acquire(&mut store, 1);
        let mut recording = end(store);
        recording.operations[waiter].outcome = Outcome::Unknown(SESSION_EXPIRED.into());
        assert!(explanations(&recording).contains("while the call waited"));
        // A retry that gives up is an excuse only under NOSPACE.
        let mut retry = recording.operations[waiter].clone();
        (retry.client, retry.outcome) = ("lock.4".into(), Outcome::Unknown("canceled".into()));
        recording.operations.push(retry.clone());
        assert!(explanations(&recording).contains("while the call waited"));
        (retry.call, retry.outcome) = (
            Call::Grant { id: 2, ttl: 5 },
            Outcome::Refused(NO_SPACE.into()),
        );
        recording.operations.push(retry);
        assert_eq!(explanations(&recording), "");
    }
}
