//! Queues of jobs.

use super::relay::Fault::{HoldRequest, LoseResponse};
use super::relay::Relay;
use super::{Store, TTL, on_both_stores};
use crate::harness::eventually;
use futures_util::future::{join_all, select_all};
use quorate::client::{ErrorKind, Job, Queue};
use std::time::Duration;

on_both_stores!(
    every_job_is_finished_once_and_leaves_no_key,
    only_the_current_claim_finishes_a_job,
    a_job_comes_back_when_its_worker_dies,
    lost_messages_neither_repeat_nor_lose_a_job,
    a_job_that_keeps_failing_is_set_aside,
    a_canceled_claim_is_not_an_attempt,
    a_claim_does_not_pay_for_waiting_jobs,
    a_job_wakes_two_of_fifty_workers,
);

async fn next(queue: &Queue<i64>) -> Job<i64> {
    let claim = tokio::time::timeout(crate::harness::TIMEOUT, queue.claim(TTL));
    claim.await.unwrap().unwrap()
}

async fn finish(job: &Job<i64>) -> Result<i64, quorate::client::WriteError> {
    job.finish_with(async |t| t.add("total", **job).await).await
}

async fn every_job_is_finished_once_and_leaves_no_key(store: &Store) {
    let mut workers = Vec::new();
    for relay in join_all((0..3).map(|_| store.relay())).await {
        for _ in 0..2 {
            let queue = relay.client.prefix("app/").queue::<i64>("q");
            workers.push(tokio::spawn(async move {
                for _ in 0..5 {
                    let job = next(&queue).await;
                    assert_eq!((job.attempt(), job.id()), (1, *job));
                    finish(&job).await.unwrap();
                }
            }));
        }
    }
    let queue = store.direct.queue::<i64>("app/q");
    for job in 1..=30 {
        assert_eq!(queue.push(&job).await.unwrap(), job);
    }
    join_all(workers).await.into_iter().for_each(Result::unwrap);
    assert_eq!(store.number("app/total").await, 30 * 31 / 2);
    assert!(queue.backlog().await.unwrap().is_empty());
    let is_clean = async || store.keys("app/q/").await == ["app/q/state/head", "app/q/state/tail"];
    eventually("a clean queue", async || is_clean().await.then_some(())).await;

    let elsewhere = store.direct.prefix("other/");
    let outside = elsewhere.transact(async |t| t.push(&queue, &1).await).await;
    assert_eq!(outside.unwrap_err().kind(), ErrorKind::InvalidRequest);
}

async fn only_the_current_claim_finishes_a_job(store: &Store) {
    let queue = store.direct.queue::<i64>("q");
    queue.push(&7).await.unwrap();
    let paused = next(&queue).await;
    assert!(queue.try_claim(TTL).await.unwrap().is_none());
    store.expire("q/state/slots/0/claim").await;
    assert_eq!(finish(&paused).await.unwrap_err().kind(), ErrorKind::Lost);
    let current = next(&queue).await;
    assert!(current.attempt() == 2 && current.token() > paused.token());
    assert_eq!(finish(&paused).await.unwrap_err().kind(), ErrorKind::Lost);
    assert_eq!(
        paused.fail("late").await.unwrap_err().kind(),
        ErrorKind::Lost
    );
    assert_eq!(finish(&current).await.unwrap(), 7);
    assert_eq!(finish(&current).await.unwrap_err().kind(), ErrorKind::Lost);
}

async fn a_job_comes_back_when_its_worker_dies(store: &Store) {
    let (queue, endpoint) = (store.direct.queue("q"), store.server.place.endpoint.clone());
    queue.push(&7).await.unwrap();
    // The worker's runtime ends without a word to the cluster.
    let worker = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(async {
            let queue = super::connect(&endpoint).await.queue::<i64>("q");
            queue.claim(Duration::from_secs(2)).await.unwrap()
        })
    });
    let dead = worker.await.unwrap();
    let job = next(&queue).await;
    assert_eq!((*job, job.attempt()), (7, dead.attempt() + 1));
}

async fn lost_messages_neither_repeat_nor_lose_a_job(store: &Store) {
    let (relay, mut total) = (store.relay().await, 0);
    let queue = relay.client.queue::<i64>("q");
    for faults in [
        &[LoseResponse][..],
        &[HoldRequest],
        &[HoldRequest, LoseResponse],
    ] {
        relay.inject(faults);
        queue.push(&1).await.unwrap();
        relay.inject(faults);
        let job = next(&queue).await;
        assert_eq!(job.attempt(), 1);
        relay.inject(faults);
        job.fail("once").await.unwrap();
        let job = next(&queue).await;
        assert_eq!(job.attempt(), 2);
        relay.inject(faults);
        total += 1;
        assert_eq!(finish(&job).await.unwrap(), total);
        assert!(relay.traffic.lock().faults.is_empty());
        assert!(!relay.deliver_late(&store.direct).await);
        assert!(queue.backlog().await.unwrap().is_empty());
    }
}

async fn a_job_that_keeps_failing_is_set_aside(store: &Store) {
    let queue = store.direct.queue::<i64>("q").max_attempts(2);
    queue.push(&1).await.unwrap();
    queue.push(&2).await.unwrap();
    store.direct.queue("q").push(&"three").await.unwrap();
    queue.push(&4).await.unwrap();
    for _ in 0..2 {
        next(&queue).await.fail("no disk").await.unwrap();
    }
    for _ in 0..2 {
        assert_eq!(*next(&queue).await, 2);
        store.becomes("q/state/slots/0/claim", None).await;
    }
    assert_eq!(finish(&next(&queue).await).await.unwrap(), 4);
    assert!(queue.backlog().await.unwrap().is_empty());

    let failed = queue.failed().to_vec().await.unwrap();
    let expected = [
        ("1", 2, "no disk"),
        ("2", 2, "dropped"),
        ("\"three\"", 0, "expected i64"),
    ];
    assert_eq!(failed.len(), 3);
    for (job, (json, attempts, error)) in failed.iter().zip(expected) {
        assert!(
            job.json == json && job.attempts == attempts && job.error.contains(error),
            "{job:?}"
        );
    }
    assert_eq!(queue.requeue(1).await.unwrap(), Some(5));
    assert_eq!(queue.requeue(1).await.unwrap(), None);
    for (id, was_failed) in [(2, true), (3, true), (3, false), (5, false)] {
        assert_eq!(queue.discard(id).await.unwrap(), was_failed);
    }
    assert_eq!(finish(&next(&queue).await).await.unwrap(), 5);
    assert_eq!(store.keys("q/").await, ["q/state/head", "q/state/tail"]);
}

async fn a_canceled_claim_is_not_an_attempt(store: &Store) {
    let queue = store.direct.queue::<i64>("q");
    queue.push(&7).await.unwrap();
    let mut claim = Box::pin(queue.claim(TTL));
    assert!(futures_util::FutureExt::now_or_never(&mut claim).is_none());
    store.becomes("q/state/slots/0/claim", Some("")).await;
    drop(claim);
    assert_eq!(next(&queue).await.attempt(), 1);
}

async fn a_claim_does_not_pay_for_waiting_jobs(store: &Store) {
    let mut costs = Vec::new();
    for (name, batches) in [("short", 1), ("long", 20)] {
        let relay = store.relay().await;
        let queue = store.direct.queue::<i64>(name);
        for _ in 0..batches {
            let push = store.direct.transact(async |t| {
                for job in 0..100 {
                    t.push(&queue, &job).await?;
                }
                Ok(())
            });
            push.await.unwrap();
        }
        assert_eq!(queue.backlog().await.unwrap().waiting, batches * 100);
        let queue = relay.client.queue(name);
        for _ in 0..3 {
            next(&queue).await.finish().await.unwrap();
        }
        let traffic = relay.traffic.lock();
        costs.push((traffic.calls, traffic.counted));
    }
    assert_eq!(costs[0], costs[1]);
}

async fn a_job_wakes_two_of_fifty_workers(store: &Store) {
    let (mut relays, mut workers) = (Vec::new(), Vec::new());
    for _ in 0..50 {
        let relay = store.relay().await;
        let queue = relay.client.queue::<i64>("q");
        workers.push(tokio::spawn(async move { queue.claim(TTL).await }));
        // Each worker opens two watches, and then makes no call until it is woken.
        let is_asleep = async || (relay.traffic.lock().watches >= 2).then_some(());
        eventually("an idle worker", is_asleep).await;
        relays.push(relay);
    }
    let calls = |relays: &[Relay]| Vec::from_iter(relays.iter().map(|it| it.traffic.lock().calls));
    let (before, watches) = (calls(&relays), relays[1].traffic.lock().watches);
    store.direct.queue("q").push(&7).await.unwrap();
    let (job, _, _others) = select_all(workers).await;
    let job = job.unwrap().unwrap();
    let has_taken_over = async || (relays[1].traffic.lock().watches >= watches + 2).then_some(());
    eventually("the successor", has_taken_over).await;
    job.finish().await.unwrap();
    let woken = calls(&relays)
        .iter()
        .zip(&before)
        .filter(|(now, before)| now > before)
        .count();
    println!("one job woke {woken} of 50 workers");
    assert_eq!(woken, 2);
}
