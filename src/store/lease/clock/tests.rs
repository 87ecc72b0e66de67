use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn lease(id: LeaseId, ttl: i64, granted_at: u64) -> Lease {
    Lease {
        id,
        ttl,
        remaining: 0,
        granted_at,
    }
}

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn ids(ended: &[Ended]) -> Vec<LeaseId> {
    ended.iter().map(|ended| ended.id).collect()
}

#[test]
fn renewal_restores_the_full_ttl() {
    let mut clock = LeaseClock::default();
    clock.granted(&lease(1, 10, 5), at(100));
    clock.granted(&lease(2, 10, 6), at(101));
    assert_eq!(clock.next(), Some(at(110)));
    let renewed = Renewal::Renewed {
        ttl: 10,
        mark: None,
    };
    assert_eq!(clock.renew(1, at(109)), renewed);
    assert_eq!(
        clock.left(1, at(110)),
        Some(Left {
            seconds: 9,
            ttl: 10
        })
    );
    assert_eq!(clock.take_ended(at(110), 9), []);
    assert_eq!(ids(&clock.take_ended(at(111), 9)), [2]);
    assert_eq!(
        clock.renew(2, at(111)),
        Renewal::Ending,
        "the lease expires at 111"
    );
    assert_eq!(clock.renew(2, at(112)), Renewal::Ending);
    assert_eq!(clock.left(2, at(112)), None);
    assert_eq!(clock.renew(3, at(112)), Renewal::Unknown);
    assert_eq!(ids(&clock.take_ended(at(119), 9)), [1]);
}

#[test]
fn expired_lease_is_returned_again_only_after_a_failed_revoke() {
    let mut clock = LeaseClock::default();
    for id in 1..=5 {
        clock.granted(&lease(id, id, 0), at(0));
    }
    assert_eq!(ids(&clock.take_ended(at(9), 2)), [1, 2]);
    let rest = clock.take_ended(at(9), 9);
    assert_eq!(ids(&rest), [3, 4, 5]);
    assert_eq!(clock.next(), None);
    clock.not_revoked(&rest[1], at(12), at(9));
    assert_eq!(clock.take_ended(at(11), 9), []);
    assert_eq!(
        clock.renew(4, at(11)),
        Renewal::Ending,
        "a failed revoke must not revive the lease"
    );
    assert_eq!(clock.take_ended(at(12), 9), [rest[1]]);
    // The ID is granted again. The old revoke's failure must not affect the new lease.
    clock.granted(&lease(4, 60, 7), at(13));
    clock.not_revoked(&rest[1], at(14), at(13));
    assert_eq!(clock.take_ended(at(20), 9), []);
    clock.gone(4);
    assert_eq!(clock.renew(4, at(20)), Renewal::Unknown);
}

#[test]
fn inherited_lease_gets_its_remaining_ttl_plus_the_grace_period() {
    let mut clock = LeaseClock::default();
    clock.inherited(&lease(1, 100, 0), at(50), at(1));
    let noted = Lease {
        remaining: 30,
        ..lease(2, 100, 0)
    };
    clock.inherited(&noted, at(50), at(1));
    assert_eq!(clock.end(1), Some(at(151)));
    assert_eq!(clock.end(2), Some(at(81)));
    // An immediate renewal must not remove the grace period.
    clock.renew(1, at(50));
    assert_eq!(clock.end(1), Some(at(151)));
    let Renewal::Renewed {
        mark: Some(mark), ..
    } = clock.renew(2, at(51))
    else {
        panic!("an earlier leader's checkpoint must be cleared");
    };
    assert_eq!(clock.end(2), Some(at(151)));
    clock.unmarked(&mark);
    let renewed = Renewal::Renewed {
        ttl: 100,
        mark: None,
    };
    assert_eq!(clock.renew(2, at(52)), renewed);
}

#[test]
fn renewing_a_long_lease_clears_its_checkpoint() {
    let mut clock = LeaseClock::default();
    clock.granted(&lease(1, 300, 3), at(0));
    clock.granted(&lease(2, 1000, 4), at(0));
    let half = Duration::from_millis(500);
    assert_eq!(clock.take_marks(at(299), 9), []);
    let marks = clock.take_marks(at(300) + half, 9);
    let mark = LeaseMark {
        id: 2,
        granted_at: 4,
        remaining: 700,
    };
    assert_eq!(
        marks,
        [mark],
        "expected only the long lease, with its time rounded up"
    );
    assert_eq!(clock.take_marks(at(600), 9), []);
    let Renewal::Renewed {
        mark: Some(first), ..
    } = clock.renew(2, at(590))
    else {
        panic!("the checkpoint must be cleared");
    };
    // A second checkpoint is proposed before the first is cleared, so the lease stays checkpointed.
    assert_eq!(clock.take_marks(at(890), 9).len(), 1);
    clock.unmarked(&first);
    assert!(matches!(
        clock.renew(2, at(891)),
        Renewal::Renewed { mark: Some(_), .. }
    ));
    // Checkpoints stop in the lease's last five minutes.
    assert_eq!(clock.take_marks(at(1191), 9).len(), 1);
    assert_eq!(clock.take_marks(at(1491), 9).len(), 1);
    assert_eq!(clock.take_marks(at(1791), 9).len(), 1);
    assert_eq!(clock.take_marks(at(1890), 9), []);
}

#[test]
fn clock_restart_revives_expired_leases_unless_their_revoke_was_started() {
    let mut clock = LeaseClock::default();
    for (id, ttl) in [(1, 1), (2, 2), (3, 3), (4, 60)] {
        clock.granted(&lease(id, ttl, 0), at(0));
    }
    let taken = clock.take_ended(at(2), 9);
    // The revoke's outcome is unknown, so it may still commit.
    clock.not_revoked(&taken[1], at(4), at(3));
    clock.restart(at(5), at(1));
    assert_eq!([3, 4].map(|id| clock.end(id)), [Some(at(9)), Some(at(66))]);
    assert_eq!(
        [1, 2].map(|id| clock.renew(id, at(5))),
        [Renewal::Ending; 2]
    );
    assert_eq!(ids(&clock.take_ended(at(8), 9)), [2]);
}

#[test]
fn clock_restart_resumes_a_long_lease_from_its_checkpoint_until_it_is_renewed() {
    let mut clock = LeaseClock::default();
    clock.granted(&lease(1, 1000, 0), at(0));
    assert_eq!(clock.take_marks(at(300), 9).len(), 1);
    for now in [400, 450] {
        clock.restart(at(now), at(1));
        assert_eq!(clock.end(1), Some(at(now + 701)));
    }
    assert!(matches!(
        clock.renew(1, at(460)),
        Renewal::Renewed { mark: Some(_), .. }
    ));
    clock.restart(at(500), at(1));
    assert_eq!(clock.end(1), Some(at(1501)));
}

#[derive(Clone, Debug)]
enum Step {
    Granted(LeaseId, i64),
    Gone(LeaseId),
    Renew(LeaseId),
    Take(usize),
    Fail,
    Pass(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let id = || 1i64..6;
    prop_oneof![
        3 => (id(), 1i64..900).prop_map(|(id, ttl)| Step::Granted(id, ttl)),
        1 => id().prop_map(Step::Gone),
        3 => id().prop_map(Step::Renew),
        2 => (0usize..3).prop_map(Step::Take),
        1 => Just(Step::Fail),
        4 => (0u64..400).prop_map(Step::Pass),
    ]
}

proptest! {
    /// Compares which leases expire, and in which order, with a table that is scanned linearly.
    #[test]
    fn lease_clock_matches_a_naive_model(steps in proptest::collection::vec(step(), 1..80)) {
        let mut clock = LeaseClock::default();
        // The model's state per lease: its expiry, whether its revoke is in flight, `granted_at` and its TTL.
        let mut table: BTreeMap<LeaseId, (Duration, bool, u64, i64)> = BTreeMap::new();
        let (mut now, mut serial, mut taken) = (Duration::ZERO, 0, Vec::new());
        for step in steps {
            match step {
                Step::Granted(id, ttl) => {
                    serial += 1;
                    clock.granted(&lease(id, ttl, serial), now);
                    table.insert(id, (now + seconds(ttl), false, serial, ttl));
                }
                Step::Gone(id) => {
                    clock.gone(id);
                    table.remove(&id);
                }
                Step::Renew(id) => {
                    let expected = match table.get_mut(&id) {
                        None => Renewal::Unknown,
                        Some((end, ..)) if *end <= now => Renewal::Ending,
                        Some((end, _, _, ttl)) => {
                            *end = now + seconds(*ttl);
                            Renewal::Renewed { ttl: *ttl, mark: None }
                        }
                    };
                    let renewal = match clock.renew(id, now) {
                        Renewal::Renewed { ttl, .. } => Renewal::Renewed { ttl, mark: None },
                        other => other,
                    };
                    prop_assert_eq!(renewal, expected);
                }
                Step::Take(max) => {
                    let mut ended: Vec<_> = table
                        .iter_mut()
                        .filter(|(_, (end, out, ..))| *end <= now && !*out)
                        .collect();
                    ended.sort_by_key(|(id, (end, ..))| (*end, **id));
                    ended.truncate(max);
                    let mut expected = Vec::new();
                    for (id, (_, out, granted_at, _)) in ended {
                        *out = true;
                        expected.push(Ended { id: *id, granted_at: *granted_at });
                    }
                    let found = clock.take_ended(now, max);
                    prop_assert_eq!(&found, &expected);
                    taken.extend(found);
                }
                Step::Fail => {
                    for ended in taken.drain(..) {
                        clock.not_revoked(&ended, now, now);
                        if let Some((end, out, granted_at, _)) = table.get_mut(&ended.id)
                            && *granted_at == ended.granted_at
                        {
                            // The lease is requeued at the current time, regardless of when it expired.
                            *end = if *out { now } else { *end };
                            *out = false;
                        }
                    }
                }
                Step::Pass(seconds) => {
                    now += at(seconds);
                    clock.take_marks(now, 3);
                }
            }
            prop_assert_eq!(clock.len(), table.len());
            let waiting = table.values().filter(|(_, out, ..)| !out).count();
            prop_assert_eq!(clock.by_end.len(), waiting);
            for (id, (end, ..)) in &table {
                let left = clock.left(*id, now).map(|left| left.seconds);
                let expected = end.checked_sub(now).filter(|it| !it.is_zero());
                prop_assert_eq!(left, expected.map(|it| i64::try_from(it.as_secs()).unwrap()));
            }
            let checkpoints = clock.records.values().filter(|it| it.checkpoint.is_some());
            prop_assert_eq!(clock.by_checkpoint.len(), checkpoints.count());
        }
    }
}
