use super::stage::{Case, Recipe, Stage, check};

const FOUND: &[&str] = &["stale-view"];
const HINT: &[&str] = &["stale-view?"];

/// Copy 1 watches two changes, and misses a third. Returns the revision at which it must resume.
fn miss(stage: &mut Stage) -> i64 {
    stage.watch(1, "config/", 0);
    stage.put(2, "config/a", 1);
    stage.put(2, "config/b", 1);
    stage.end_watch(true);
    stage.put(2, "config/a", 2);
    stage.revision
}

/// Copy 1 reads the keys first, and the change that it misses is compacted.
fn compact(stage: &mut Stage) {
    stage.get(1, "config/");
    let next = miss(stage);
    stage.put(2, "other", 1);
    stage.watch_compacted(1, "config/", next);
}

const CASES: &[Case] = &[
    (
        "watches from now",
        |it| {
            compact(it);
            it.watch(1, "config/", 0);
        },
        FOUND,
    ),
    (
        "watches from the compaction",
        |it| {
            compact(it);
            it.watch(1, "config/", it.revision);
        },
        FOUND,
    ),
    (
        "never notices that the watch has ended",
        |it| {
            compact(it);
            it.wait(6000);
        },
        FOUND,
    ),
    (
        "watches from now after a lost connection",
        |it| {
            it.get(1, "config/");
            miss(it);
            it.watch(1, "config/", 0);
        },
        FOUND,
    ),
    (
        "reads, and watches again",
        |it| {
            compact(it);
            it.get(1, "config/");
            it.watch(1, "config/", it.revision + 1);
        },
        &[],
    ),
    (
        "watches again, and then reads",
        |it| {
            compact(it);
            it.watch(1, "config/", 0);
            it.wait(30_000);
            it.get(1, "config/");
        },
        &[],
    ),
    (
        "resumes in time",
        |it| {
            it.get(1, "config/");
            let next = miss(it);
            it.watch(1, "config/", next);
        },
        &[],
    ),
    ("is stopped before it can read", compact, &[]),
    (
        "a second watch has the change",
        |it| {
            it.watch(1, "config/a", 0);
            compact(it);
            it.watch(1, "config/", 0);
        },
        &[],
    ),
    (
        "the key has its old value again",
        |it| {
            compact(it);
            it.put(2, "config/a", 1);
            it.watch(1, "config/", 0);
        },
        &[],
    ),
    (
        "made the last change itself",
        |it| {
            compact(it);
            it.put(1, "config/a", 3);
            it.watch(1, "config/", 0);
        },
        &[],
    ),
    (
        "cancels its watch, and later watches again",
        |it| {
            it.get(1, "config/");
            miss(it);
            it.transcript.subscriptions[0].is_broken = false;
            it.watch(1, "config/", 0);
        },
        &[],
    ),
    (
        "gives up waiting for a lock",
        |it| {
            let key = it.lock(2, "lock");
            it.lock(1, "lock");
            it.expire(2, "lock");
            it.watch_compacted(1, &key, it.revision);
            it.wait(6000);
        },
        &[],
    ),
    (
        "only logs events",
        |it| {
            miss(it);
            it.watch(1, "config/", 0);
        },
        HINT,
    ),
    (
        "watches only while it leads",
        |it| {
            it.lock(1, "lock");
            compact(it);
            it.expire(1, "lock");
            it.wait(6000);
        },
        HINT,
    ),
];

#[test]
fn view_is_stale_only_if_the_copy_keeps_one_and_never_reads_the_missed_change() {
    check(Recipe::Queue, CASES);
}
