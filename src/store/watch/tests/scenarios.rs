//! Specific cases: watch IDs, slow clients and progress notices.

use super::{Client, TINY, World};
use crate::watch::{Ask, Interest, Limits, Next, Notice, Refused, Stream, catch_up};
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd};
use std::task::{Context, Poll, Waker};

fn all_of(start: u8, end: RangeEnd) -> Interest {
    Interest {
        range: KeyRange {
            start: Bytes::copy_from_slice(&[start]),
            end,
        },
        puts: true,
        deletes: true,
    }
}

#[test]
fn creating_a_watcher_requires_an_unused_id_and_a_nonempty_range() {
    let world = World::new(TINY);
    let mut stream = world.hub.open();
    let ask = |id, end| Ask {
        id,
        interest: all_of(1, end),
        start: 0,
        with_previous: false,
    };
    let create = |stream: &Stream, id, end| {
        let created = stream.create(&ask(id, end), || 1);
        created.map(|created| created.id)
    };
    assert_eq!(create(&stream, 0, RangeEnd::Single), Ok(0));
    assert_eq!(create(&stream, 1, RangeEnd::Single), Ok(1));
    // An automatic ID skips those in use.
    assert_eq!(create(&stream, 0, RangeEnd::Single), Ok(2));
    let refused = create(&stream, 1, RangeEnd::Single);
    assert_eq!(refused, Err(Refused::DuplicateId));
    let empty = RangeEnd::Before(Bytes::from_static(&[1]));
    assert_eq!(create(&stream, 9, empty), Err(Refused::EmptyRange));
    assert!(stream.cancel(1));
    assert!(!stream.cancel(1));
    assert_eq!(create(&stream, 1, RangeEnd::Unbounded), Ok(1));
    assert_eq!(world.hub.counts().watchers, 3);
}

#[test]
fn slow_watcher_uses_bounded_memory_without_delaying_other_watchers() {
    let mut world = World::new(Limits::default());
    let (mut idle, mut busy) = (Client::new(&world.hub), Client::new(&world.hub));
    for client in [&mut idle, &mut busy] {
        client.watch(&world, all_of(0, RangeEnd::Unbounded), 0, false);
    }
    for _ in 0..300 {
        world.write(&[(1, Some(60_000))], true);
        busy.settle(&world);
    }
    let counts = world.hub.counts();
    assert_eq!(counts.slow_watchers, 1, "only the idle watcher should lag");
    assert!(counts.pending_events * 60_000 <= Limits::default().queue_bytes as u64);
    busy.check(&world);
    idle.settle(&world);
    idle.check(&world);
    assert_eq!(world.hub.counts().slow_watchers, 0);
}

#[test]
fn watcher_that_starts_in_the_future_blocks_stream_wide_progress() {
    let mut world = World::new(TINY);
    let mut client = Client::new(&world.hub);
    assert!(!client.stream.progress(None), "progress needs a watcher");
    client.watch(&world, all_of(0, RangeEnd::Unbounded), 0, false);
    assert!(client.stream.progress(None));
    // A watcher that starts in the future blocks stream-wide progress until its start revision is reached.
    client.watch(&world, all_of(0, RangeEnd::Single), 3, false);
    assert!(!client.stream.progress(None));
    assert!(client.stream.progress(Some(0)));
    assert!(!client.stream.progress(Some(1)));
    world.write(&[(1, Some(1))], true);
    assert!(!client.stream.progress(None));
    world.write(&[(1, Some(1))], true);
    assert!(client.stream.progress(None));
    client.settle(&world);
    // The first stream-wide progress notice was dropped, because the client would have applied it to the second watcher
    // too.
    assert_eq!(client.progress, [1, 3]);
}

#[test]
fn slow_client_gets_progress_for_all_its_watchers_in_turn() {
    const WATCHERS: i64 = 300;
    let world = World::new(TINY);
    let mut client = Client::new(&world.hub);
    for _ in 0..WATCHERS {
        client.watch(&world, all_of(0, RangeEnd::Single), 0, false);
    }
    let mut notified = std::collections::BTreeSet::new();
    // In each interval, the client reads a third of the notices.
    for _ in 0..3 {
        assert!((0..WATCHERS).all(|id| client.stream.progress(Some(id))));
        for _ in 0..WATCHERS / 3 {
            let next = client
                .stream
                .poll_next(&mut Context::from_waker(Waker::noop()));
            let Poll::Ready(Next::Notice(notice)) = next else {
                panic!("{next:?}");
            };
            notified.extend(notice.id());
        }
    }
    assert!(notified.into_iter().eq(0..WATCHERS));
}

#[test]
fn catch_up_events_do_not_overtake_a_queued_progress_notice() {
    let mut world = World::new(TINY);
    let mut client = Client::new(&world.hub);
    client.watch(&world, all_of(0, RangeEnd::Unbounded), 0, false);
    for _ in 0..TINY.notices_per_step {
        world.write(&[(1, Some(1))], true);
    }
    assert!(client.stream.progress(None));
    world.write(&[(1, Some(1))], false);
    // The test client asserts that a progress notice never reports a revision below its last event.
    client.settle(&world);
    assert_eq!(client.progress, [3]);
    client.check(&world);
}

/// Maximum size of a notice: the limit for one step, plus the revision that crosses it.
fn notice_bytes_max(limits: &Limits, revision_bytes: usize) -> usize {
    limits.step_bytes + revision_bytes
}

#[test]
fn catch_up_reads_the_next_step_only_after_the_last_is_delivered() {
    let limits = Limits {
        join_revisions: 1_000,
        ..TINY
    };
    let mut world = World::new(limits);
    for _ in 0..30 {
        world.write(&[(1, Some(10))], true);
    }
    let mut client = Client::new(&world.hub);
    // The watcher becomes synced immediately, with thirty revisions to read at three per step.
    client.watch(&world, all_of(0, RangeEnd::Unbounded), 2, false);
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..10 {
        assert!(client.advance(&world), "expected a plan");
        assert!(client.advance(&world), "expected the plan to be executed");
        let told = client.watchers[&0].told.len();
        let Poll::Ready(Next::Notice(notice)) = client.stream.poll_next(&mut context) else {
            panic!("more was read before the last step was delivered");
        };
        client.hear(&world, &notice);
        assert_eq!(client.watchers[&0].told.len(), told + 3);
    }
    client.settle(&world);
    client.check(&world);
}

#[test]
fn large_batch_is_split_into_several_notices() {
    let limits = Limits {
        step_bytes: 4_000,
        ..Limits::default()
    };
    let mut world = World::new(limits);
    let mut client = Client::new(&world.hub);
    client.watch(&world, all_of(0, RangeEnd::Unbounded), 0, false);
    let command = vec![(1, Some(500)), (2, Some(500))];
    world.write_all(&vec![command; 50], true);
    client.settle(&world);
    client.check(&world);
    let largest = client.notices.iter().max();
    assert!(largest <= Some(&notice_bytes_max(&limits, 2_000)));
    assert!(client.notices.len() > 10, "{:?}", client.notices);
}

#[test]
fn previous_key_values_count_toward_the_catch_up_step_size() {
    let limits = Limits {
        step_revisions: 1_000,
        step_bytes: 20_000,
        ..TINY
    };
    let mut world = World::new(limits);
    let keys = 0..50;
    let puts: Vec<_> = keys.clone().map(|key| vec![(key, Some(10_000))]).collect();
    world.write_all(&puts, true);
    let from = world.writer.head().revision + 1;
    let deletions: Vec<_> = keys.map(|key| vec![(key, None)]).collect();
    world.write_all(&deletions, true);
    let mut client = Client::new(&world.hub);
    client.watch(&world, all_of(0, RangeEnd::Unbounded), from, true);
    client.settle(&world);
    client.check(&world);
    let largest = client.notices.iter().max();
    assert!(largest <= Some(&notice_bytes_max(&limits, 11_000)));
}

#[test]
fn assigned_watch_id_is_not_one_with_an_undelivered_cancellation() {
    let mut world = World::new(TINY);
    for _ in 0..9 {
        world.write(&[(1, Some(1))], true);
    }
    world.compact(0);
    let mut stream = world.hub.open();
    let create = |stream: &Stream, id, start| {
        let ask = Ask {
            id,
            interest: all_of(0, RangeEnd::Unbounded),
            start,
            with_previous: false,
        };
        stream.create(&ask, || 10).unwrap().id
    };
    assert_eq!([create(&stream, 0, 0), create(&stream, 1, 2)], [0, 1]);
    let mut context = Context::from_waker(Waker::noop());
    let Poll::Ready(Next::Behind(plan)) = stream.poll_next(&mut context) else {
        panic!("a watcher that starts in the past should catch up");
    };
    let caught = catch_up::read(&world.writer.store().view().unwrap(), &plan).unwrap();
    stream.caught_up(plan, caught);
    assert_eq!(world.hub.counts().watchers, 1);
    assert_eq!(create(&stream, 0, 0), 2);
}

#[test]
fn watch_id_stays_reserved_until_its_cancellation_is_delivered() {
    let mut world = World::new(TINY);
    for _ in 0..9 {
        world.write(&[(1, Some(1))], true);
    }
    world.compact(0);
    let mut stream = world.hub.open();
    let ask = Ask {
        id: 7,
        interest: all_of(0, RangeEnd::Unbounded),
        start: 2,
        with_previous: false,
    };
    let create = |stream: &Stream| stream.create(&ask, || 10).map(|created| created.id);
    assert_eq!(create(&stream), Ok(7));
    let mut context = Context::from_waker(Waker::noop());
    let Poll::Ready(Next::Behind(plan)) = stream.poll_next(&mut context) else {
        panic!("a watcher that starts in the past should catch up");
    };
    let caught = catch_up::read(&world.writer.store().view().unwrap(), &plan).unwrap();
    stream.caught_up(plan, caught);
    // The watcher has ended, but its ID is still reserved, because the client would apply the undelivered cancellation
    // to a new watcher with that ID.
    assert_eq!(world.hub.counts().watchers, 0);
    assert_eq!(create(&stream), Err(Refused::DuplicateId));
    let end = stream.poll_next(&mut context);
    assert!(matches!(
        end,
        Poll::Ready(Next::Notice(Notice::Compacted { id: 7, .. }))
    ));
    assert_eq!(create(&stream), Ok(7));
}
