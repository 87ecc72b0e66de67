use super::*;
use futures_util::FutureExt;
use std::sync::Arc;

const MIB: usize = 1 << 20;

/// The pool for lists has 64 MiB.
fn memory() -> Arc<Memory> {
    Memory::new(Budget {
        limit: Some(256 * MIB),
    })
}

fn holding(memory: &Arc<Memory>, bytes: usize) -> Option<Reservation> {
    let mut reservation = memory.reserve(Pool::Responses);
    reservation.try_resize(bytes).then_some(reservation)
}

#[test]
fn lists_wait_in_order_while_smaller_responses_pass() {
    let memory = memory();
    let held = holding(&memory, 40 * MIB).unwrap();
    let mut shortage = Box::pin(memory.shortage(Pool::Lists));
    assert!((&mut shortage).now_or_never().is_none());
    let [mut first, mut second] = [(); 2].map(|()| memory.reserve(Pool::Responses));
    let mut first_wait = Box::pin(first.wait_for(60 * MIB));
    let mut second_wait = Box::pin(second.wait_for(10 * MIB));
    assert!((&mut first_wait).now_or_never().is_none());
    assert!((&mut second_wait).now_or_never().is_none());
    assert!(shortage.now_or_never().is_some());
    assert!(holding(&memory, 10 * MIB).is_none());
    assert!(holding(&memory, MIB).is_some());
    drop(held);
    assert!(first_wait.now_or_never().is_some());
    assert!((&mut second_wait).now_or_never().is_none());
    assert!(first.try_resize(61 * MIB), "it has waited its turn");
    drop(first);
    assert!(second_wait.now_or_never().is_some());
    drop(second);
    for pool in Pool::ALL {
        assert_eq!(
            memory.level(pool),
            Level {
                used: 0,
                waiting: 0
            }
        );
    }
}

#[test]
fn call_overtakes_the_backlog_of_another_connection_from_the_same_address() {
    let memory = memory();
    let held = holding(&memory, 40 * MIB).unwrap();
    let served = parking_lot::Mutex::new(Vec::new());
    let call = async |connection| {
        let waiter = Waiter {
            connection,
            ..Waiter::default()
        };
        memory
            .reserve(Pool::Responses)
            .wait_as(waiter, None, 60 * MIB)
            .await;
        served.lock().push(connection);
    };
    let mut calls = Vec::from_iter([1; 20].into_iter().chain([2]).map(|it| Box::pin(call(it))));
    calls.retain_mut(|it| it.now_or_never().is_none());
    drop(held);
    for _ in 0..calls.len() {
        calls.retain_mut(|it| it.now_or_never().is_none());
    }
    assert!(calls.is_empty());
    assert!(served.lock()[..3].contains(&2));
}

#[test]
fn list_keeps_its_place_while_it_is_measured() {
    let (memory, waiter) = (memory(), Waiter::default());
    let held = holding(&memory, 40 * MIB).unwrap();
    let place = memory.first_list(waiter).now_or_never().unwrap();
    let [mut list, mut later] = [(); 2].map(|()| memory.reserve(Pool::Responses));
    let mut later = Box::pin(later.wait_for(60 * MIB));
    assert!((&mut later).now_or_never().is_none());
    drop(held);
    assert!((&mut later).now_or_never().is_none());
    assert!(
        list.wait_as(waiter, Some(&place), 60 * MIB)
            .now_or_never()
            .is_some()
    );
    drop((list, place));
    assert!(later.now_or_never().is_some());
}

#[test]
fn canceled_wait_blocks_nobody() {
    let memory = memory();
    let _held = holding(&memory, 40 * MIB).unwrap();
    let mut canceled = memory.reserve(Pool::Responses);
    assert!(canceled.wait_for(60 * MIB).now_or_never().is_none());
    assert!(holding(&memory, 10 * MIB).is_some());
}

#[test]
fn refused_read_learns_how_much_it_needs() {
    let memory = memory();
    let _held = holding(&memory, 40 * MIB).unwrap();
    let mut reservation = memory.reserve(Pool::Responses);
    let mut allowance = Allowance::new(&mut reservation, 2);
    assert_eq!((0..32).filter(|_| allowance.take(MIB)).count(), 12);
    assert_eq!(allowance.shortfall(), Some(64 * MIB));
    assert!(!allowance.can_never_fit());
    assert!(!allowance.take(1) && allowance.can_never_fit());
    assert_eq!(memory.level(Pool::Responses).used, 0);
}

#[test]
fn any_size_fits_without_a_limit() {
    let mut reservation = Memory::new(Budget::default()).reserve(Pool::Responses);
    assert!(Allowance::new(&mut reservation, 4).take(2000 * MIB));
}

#[test]
fn overfull_pool_is_no_shortage_while_nobody_waits() {
    let memory = memory();
    let mut held = Pool::ALL.map(|pool| memory.reserve(pool));
    for reservation in &mut held {
        reservation.resize(100 * MIB);
    }
    assert!(
        Pool::ALL
            .iter()
            .all(|pool| memory.shortage(*pool).now_or_never().is_none())
    );
}

#[test]
fn raised_limit_ends_a_wait_and_a_lowered_one_starts_it() {
    let memory = memory();
    let _held = holding(&memory, 40 * MIB).unwrap();
    // Under a limit of 8000 MiB, the 60 MiB fit in the `Responses` pool, so the waiter also changes pools.
    for limit in [512 * MIB, 8000 * MIB] {
        memory.set_budget(Budget {
            limit: Some(256 * MIB),
        });
        let mut list = memory.reserve(Pool::Responses);
        let mut wait = Box::pin(list.wait_for(60 * MIB));
        assert!((&mut wait).now_or_never().is_none());
        memory.set_budget(Budget { limit: Some(limit) });
        assert!(wait.now_or_never().is_some());
    }
}

#[test]
fn small_events_of_many_stalled_watchers_are_a_shortage() {
    let memory = memory();
    let mut held = [(); 300].map(|()| memory.reserve(Pool::Events));
    for reservation in &mut held {
        reservation.resize(SMALL_BYTES);
    }
    assert!(memory.shortage(Pool::Streams).now_or_never().is_some());
    drop(held);
    assert!(memory.shortage(Pool::Streams).now_or_never().is_none());
}

#[test]
fn added_limit_counts_streams_but_not_requests() {
    let (early, late) = (memory(), Memory::new(Budget::default()));
    late.set_budget(early.budget());
    assert!(late.reserve_if_limited(Pool::Streams).is_some());
    assert!(late.reserve_if_limited(Pool::Requests).is_none());
    assert!(early.reserve_if_limited(Pool::Requests).is_some());
}
