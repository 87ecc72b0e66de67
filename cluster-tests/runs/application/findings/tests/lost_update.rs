use super::stage::{Case, Recipe, Stage, check};

const FOUND: &[&str] = &["lost-update"];
const HINT: &[&str] = &["lost-update?"];

/// The copies take turns to read `k` and put `next(old value, copy, time)`. One put is delayed past six others.
fn race(stage: &mut Stage, next: fn(&str, usize, u64) -> String) {
    let turn = |stage: &mut Stage, copy| {
        let old = stage.get(copy, "k");
        stage.put(copy, "k", &next(&old, copy, stage.now));
    };
    for copy in [1, 2, 3].repeat(4) {
        turn(stage, copy);
    }
    let (old, sent) = (stage.get(1, "k"), stage.now);
    for copy in [2, 3].repeat(3) {
        turn(stage, copy);
    }
    stage.put(1, "k", &next(&old, 1, sent)).sent = sent;
    turn(stage, 2);
    turn(stage, 3);
}

fn plus(old: &str, step: usize) -> String {
    (old.parse().unwrap_or(0) + step).to_string()
}

const CASES: &[Case] = &[
    ("a counter", |it| race(it, |old, _, _| plus(old, 1)), FOUND),
    (
        "two copies put the same count",
        |it| super::lose_an_update(it, "k"),
        FOUND,
    ),
    (
        "a sum",
        |it| race(it, |old, copy, _| plus(old, copy * 10)),
        FOUND,
    ),
    (
        "a stock that shrinks",
        |it| race(it, |old, _, _| (old.parse().unwrap_or(500) - 1).to_string()),
        FOUND,
    ),
    (
        "a list",
        |it| race(it, |old, _, now| format!("{old},item-{now}")),
        FOUND,
    ),
    (
        "a field in JSON",
        |it| {
            race(it, |old, copy, _| {
                let count = old.rsplit(':').next().unwrap().trim_end_matches('}');
                format!(r#"{{"by":{copy},"count":{}}}"#, plus(count, 1))
            });
        },
        FOUND,
    ),
    (
        "compare and swap, or an STM, which reads again after a conflict",
        |it| {
            for copy in [1, 2, 3].repeat(4) {
                it.get(copy % 3 + 1, "k");
                let number = it.number(copy, "k");
                it.swap(copy, "k", number + 1);
            }
        },
        &[],
    ),
    (
        "a counter under a lock",
        |it| {
            for copy in [1, 2, 3].repeat(4) {
                it.lock(copy, "lock");
                let number = it.number(copy, "k");
                it.put(copy, "k", number + 1);
                it.release(copy, "lock");
            }
        },
        &[],
    ),
    (
        "each copy puts its own count",
        |it| {
            for (count, copy) in [1, 2, 3].repeat(8).into_iter().enumerate() {
                it.put(copy, "k", count / 3);
            }
        },
        &[],
    ),
    (
        "a heartbeat that every copy watches",
        |it| {
            (1..=3).for_each(|copy| it.watch(copy, "k", 0));
            let sent = [1, 2, 3].repeat(5).into_iter().map(|copy| {
                it.wait(it.revision.cast_unsigned());
                it.put(copy, "k", it.now).sent
            });
            let sent = Vec::from_iter(sent)[10];
            it.put(1, "k", sent).sent = sent;
            it.put(2, "k", it.now);
        },
        &[],
    ),
    (
        "an idempotent put",
        |it| race(it, |_, _, _| "ready".to_owned()),
        &[],
    ),
    (
        "a status that is read first",
        |it| race(it, |_, copy, _| copy.to_string()),
        HINT,
    ),
    (
        "a time that is read first",
        |it| race(it, |_, _, now| (1_800_000_000_000 + now).to_string()),
        HINT,
    ),
    (
        "an uptime that is read first",
        |it| race(it, |_, copy, now| (now + copy as u64).to_string()),
        HINT,
    ),
];

#[test]
fn update_is_lost_only_from_a_key_that_accumulates() {
    check(Recipe::Queue, CASES);
}
