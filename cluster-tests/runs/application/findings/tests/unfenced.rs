use super::stage::{Case, Recipe, Stage, check};

const FOUND: &[&str] = &["unfenced-write"];
const HINT: &[&str] = &["unfenced-write?"];

/// Copy 1 works under the lock and loses it, and copy 2 takes over. Returns a time at which copy 1 still held it.
fn take_over(stage: &mut Stage, work: fn(&mut Stage, usize)) -> u64 {
    stage.lock(1, "lock");
    (0..3).for_each(|_| work(stage, 1));
    let held = stage.now;
    stage.expire(1, "lock");
    stage.lock(2, "lock");
    work(stage, 2);
    held
}

/// After the takeover, both copies work once a second.
fn both_work(stage: &mut Stage, seconds: usize, work: fn(&mut Stage, usize)) {
    take_over(stage, work);
    for _ in 0..seconds {
        stage.wait(1000);
        work(stage, 1);
        work(stage, 2);
    }
}

fn plan(stage: &mut Stage, copy: usize) {
    stage.put(copy, "plan", &format!("of-copy-{copy}"));
}

fn count(stage: &mut Stage, copy: usize) {
    let number = stage.number(copy, "n");
    stage.swap(copy, "n", number + 1);
}

fn add_job(stage: &mut Stage, copy: usize) {
    let key = format!("jobs/{}", stage.revision);
    stage.put(copy, &key, "job");
}

fn plan_in_flight(stage: &mut Stage) {
    let held = take_over(stage, plan);
    plan(stage, 1);
    stage.last().sent = held;
}

const BUGS: &[Case] = &[
    ("ignores the loss", |it| both_work(it, 5, plan), FOUND),
    (
        "compares only its data",
        |it| both_work(it, 5, count),
        FOUND,
    ),
    ("creates new keys", |it| both_work(it, 5, add_job), FOUND),
    ("a write in flight stays", plan_in_flight, FOUND),
    (
        "a write in flight is read",
        |it| {
            plan_in_flight(it);
            it.get(3, "plan");
            plan(it, 2);
        },
        FOUND,
    ),
    (
        "times out and releases, and then its write lands",
        |it| {
            let held = take_over(it, plan);
            it.release(1, "lock");
            plan(it, 1);
            it.last().sent = held;
        },
        FOUND,
    ),
    (
        "is frozen between its read and its put",
        |it| {
            it.lock(1, "lock");
            it.put(1, "n", 1);
            it.get(1, "n");
            it.expire(1, "lock");
            it.lock(2, "lock");
            it.put(2, "n", 5);
            it.put(1, "n", 2);
        },
        FOUND,
    ),
    (
        "another copy set the first value",
        |it| {
            it.swap(3, "n", 0);
            both_work(it, 5, count);
        },
        FOUND,
    ),
];

const CORRECT: &[Case] = &[
    (
        "compares its data, and soon steps down",
        |it| both_work(it, 2, count),
        &[],
    ),
    (
        "every copy writes one heartbeat key",
        |it| {
            both_work(it, 5, |it, copy| {
                plan(it, copy);
                plan(it, 3);
            });
        },
        &[],
    ),
    (
        "each leader writes its own key",
        |it| {
            both_work(it, 5, |it, copy| {
                _ = it.put(copy, &format!("status-{copy}"), copy);
            });
        },
        &[],
    ),
    (
        "registers with a lease",
        |it| {
            both_work(it, 5, |it, copy| {
                _ = it.txn((copy, 7), &[], &[("up", Some("yes"))]);
            });
        },
        &[],
    ),
    (
        "resigns, and then writes a shared key",
        |it| {
            take_over(it, plan);
            it.release(1, "lock");
            for _ in 0..5 {
                it.wait(1000);
                plan(it, 1);
            }
        },
        &[],
    ),
    (
        "a write in flight lands before the next holder's",
        |it| {
            it.lock(1, "lock");
            plan(it, 1);
            let held = it.now;
            it.expire(1, "lock");
            it.lock(2, "lock");
            plan(it, 1);
            it.last().sent = held;
            plan(it, 2);
        },
        &[],
    ),
    (
        "another task writes under another lock",
        |it| {
            both_work(it, 5, |it, copy| {
                it.lock(copy, "other");
                plan(it, copy);
                it.release(copy, "other");
            });
        },
        &[],
    ),
    (
        "wins the lock back",
        |it| {
            take_over(it, plan);
            it.release(2, "lock");
            it.lock(1, "lock");
            for _ in 0..5 {
                it.wait(1000);
                plan(it, 1);
            }
        },
        &[],
    ),
    (
        "a status in flight is replaced before anyone reads it",
        |it| {
            plan_in_flight(it);
            plan(it, 2);
        },
        HINT,
    ),
    (
        "a write in flight has the same value as the next holder's",
        |it| {
            let held = take_over(it, |it, copy| _ = it.put(copy, "ready", "yes"));
            it.put(1, "ready", "yes").sent = held;
        },
        HINT,
    ),
    (
        "notes that it has stepped down",
        |it| {
            take_over(it, plan);
            it.put(1, "plan", "stepped-down");
        },
        HINT,
    ),
];

#[test]
fn only_a_deposed_holder_that_does_damage_is_found_with_every_recipe() {
    for recipe in [Recipe::Queue, Recipe::LockCall, Recipe::OneKey] {
        check(recipe, BUGS);
        check(recipe, CORRECT);
    }
}

#[test]
fn contender_that_still_waits_is_not_a_holder() {
    let waits: Case = (
        "a waiting copy writes too",
        |it| {
            it.lock(1, "lock");
            it.lock(2, "lock");
            plan(it, 1);
            plan(it, 2);
            it.expire(1, "lock");
            for _ in 0..5 {
                it.wait(1000);
                plan(it, 2);
                plan(it, 1);
            }
        },
        &[],
    );
    check(Recipe::Queue, &[waits]);
    check(Recipe::LockCall, &[waits]);
}

#[test]
fn release_must_not_delete_the_next_holders_key() {
    let blind: Case = (
        "deletes without a comparison",
        |it| {
            take_over(it, plan);
            it.delete(1, "lock");
        },
        FOUND,
    );
    let forced: Case = (
        "a copy that never held it breaks the lock",
        |it| {
            take_over(it, plan);
            it.delete(3, "lock");
        },
        &[],
    );
    check(Recipe::OneKey, &[blind, forced]);
}

#[test]
fn sentence_names_the_copy_the_key_and_the_lock() {
    let found = Stage::run(Recipe::Queue, |it| both_work(it, 5, count));
    assert_eq!(
        found[0].sentence,
        "Copy 1 wrote n 5 times after it had lost the lock lock, without comparing its key."
    );
    let actors = Vec::from_iter(found[0].steps.iter().map(|it| (it.copy, it.is_offender)));
    let (holds, offends) = ((Some(1), false), (Some(1), true));
    assert_eq!(
        actors,
        [holds, (None, false), (Some(2), false), offends, offends]
    );
}
