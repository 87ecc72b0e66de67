//! Recognizes keys that may be locks or elections. Deleting one gives the lock a second holder, and restoring one gives
//! it to a client that will never release it.

use quorate_base::types::Revision;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::Difference;

/// A lease ID with fewer digits than this can match the end of a key by chance, so it counts only as a whole word.
const DISTINCT_DIGITS: usize = 8;

/// Whether the key has been deleted since `target`, although its lease is still alive. That is how a lock is released.
pub(super) fn lost_its_lease_by_deletion(difference: &Difference, target: Revision) -> bool {
    let Difference { then, now, .. } = difference;
    then.as_ref().is_some_and(|it| it.lease != 0)
        && !difference.lease_ended
        && now.as_ref().is_none_or(|it| it.create_revision > target)
}

/// Whether reverting this key to `target` could change who holds a lock. `was_swept` says whether it was deleted with its
/// whole folder.
pub(super) fn may_be_lock(difference: &Difference, target: Revision, was_swept: bool) -> bool {
    // This covers locks with a fixed name, such as Patroni's, even if another client held them at the target.
    let is_new_and_leased = |now: &KeyValue| now.lease != 0 && now.create_revision > target;
    let Difference { then, now, .. } = difference;
    // A lock with a fixed name can also change hands by being overwritten, with the new holder's name and lease.
    let [before, after] = [then, now].map(|pair| pair.as_ref().map_or(0, |it| it.lease));
    let is_taken_over = before != 0 && after != 0 && before != after && !difference.same_value;
    is_taken_over
        || (lost_its_lease_by_deletion(difference, target) && !was_swept)
        || now.iter().any(is_new_and_leased)
        || then.iter().chain(now).any(ends_in_own_lease)
}

/// Whether the key ends in its lease's ID. etcd writes the ID in hex, and the elections of Node's client use decimal.
fn ends_in_own_lease(pair: &KeyValue) -> bool {
    let ends_in = |id: String| {
        pair.key.strip_suffix(id.as_bytes()).is_some_and(|rest| {
            id.len() >= DISTINCT_DIGITS || !rest.last().is_some_and(u8::is_ascii_alphanumeric)
        })
    };
    let id = pair.lease.unsigned_abs();
    id != 0 && (ends_in(format!("{id:x}")) || ends_in(id.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_told_apart_from_other_leased_keys() {
        const ID: i64 = 0x094d_77aa_9e38_260f;
        let decimal = format!("election/{ID}");
        // Each version is a lease and a create revision. The target is revision 5.
        for (key, then, now, expected) in [
            ("lock/94d77aa9e38260f", Some((ID, 2)), None, true),
            ("lock/094d77aa9e38260f", Some((ID, 2)), Some((ID, 2)), true),
            (&decimal, Some((ID, 2)), None, true),
            ("lock/-1f", Some((-31, 2)), None, true),
            ("leader", None, Some((ID, 6)), true),
            ("leader", Some((7, 2)), Some((ID, 6)), true),
            ("leader", Some((7, 2)), Some((ID, 2)), true),
            ("service", Some((ID, 2)), Some((ID, 2)), false),
            ("service", Some((ID, 2)), None, false),
            ("service", Some((0, 5)), Some((ID, 5)), false),
            ("node17", Some((7, 2)), None, false),
            ("job/0", None, Some((0, 6)), false),
        ] {
            let pair = |(lease, create_revision)| KeyValue {
                key: key.to_owned().into(),
                lease,
                create_revision,
                ..KeyValue::default()
            };
            let difference = Difference {
                then: then.map(pair),
                now: now.map(pair),
                ..Difference::default()
            };
            assert_eq!(
                may_be_lock(&difference, 5, true),
                expected,
                "{difference:?}"
            );
            let is_released = then.is_some() && now.is_none();
            assert_eq!(
                may_be_lock(&difference, 5, false),
                expected || is_released,
                "{difference:?}"
            );
        }
    }
}
