use super::stage::{Case, Recipe, Stage, check};

const FOUND: &[&str] = &["applied-twice"];
const HINT: &[&str] = &["applied-twice?"];

/// Copy 1 submits ten orders. It loses the response to the last one, and submits order `then`.
fn orders(stage: &mut Stage, then: i64, submit: fn(&mut Stage, i64)) {
    for order in 1..=10 {
        stage.wait(500);
        submit(stage, order);
    }
    stage.lose_response();
    submit(stage, then);
}

fn enqueue(stage: &mut Stage, order: i64) {
    let key = format!("jobs/{}", stage.revision);
    stage.swap(1, &key, &format!("order-{order}"));
}

fn by_id(stage: &mut Stage, order: i64) {
    stage.put(1, &format!("jobs/{order}"), &format!("order-{order}"));
}

fn append(stage: &mut Stage, order: i64) {
    let old = stage.get(1, "list");
    let old = old.strip_suffix(']').unwrap_or("[0");
    stage.swap(1, "list", &format!("{old},{order}]"));
}

fn increment(stage: &mut Stage, _: i64) {
    let number = stage.number(1, "n");
    stage.swap(1, "n", number + 1);
}

const CASES: &[Case] = &[
    (
        "enqueues an order again",
        |it| orders(it, 10, enqueue),
        FOUND,
    ),
    ("appends an order again", |it| orders(it, 10, append), FOUND),
    (
        "the member died before it responded",
        |it| {
            orders(it, 10, enqueue);
            it.transcript.exchanges[9].response = None;
        },
        FOUND,
    ),
    (
        "the first attempt lands after the second",
        |it| {
            orders(it, 11, enqueue);
            let sent = it.last().sent - 1;
            enqueue(it, 11);
            it.lose_response();
            it.last().sent = sent;
        },
        FOUND,
    ),
    (
        "also consumes the orders",
        |it| {
            orders(it, 10, enqueue);
            (1..=11).for_each(|job| it.delete(1, &format!("jobs/{job}")));
        },
        FOUND,
    ),
    (
        "continues with the next order",
        |it| orders(it, 11, enqueue),
        &[],
    ),
    ("appends the next order", |it| orders(it, 11, append), &[]),
    ("puts the same key again", |it| orders(it, 10, by_id), &[]),
    (
        "orders are often alike",
        |it| {
            enqueue(it, 3);
            orders(it, 10, enqueue);
        },
        &[],
    ),
    (
        "too few orders show that they are unique",
        |it| {
            enqueue(it, 1);
            it.lose_response();
            enqueue(it, 1);
        },
        &[],
    ),
    (
        "removes the duplicate",
        |it| {
            orders(it, 10, enqueue);
            it.delete(1, "jobs/10");
        },
        &[],
    ),
    (
        "registers again with a new lease",
        |it| {
            orders(it, 10, |it, order| {
                let (key, value) = (format!("workers/{}", it.revision), order.to_string());
                it.txn((1, it.revision), &[], &[(&key, Some(&value))]);
            });
        },
        &[],
    ),
    (
        "increments at its usual pace",
        |it| {
            orders(it, 0, |it, order| {
                it.wait(1000);
                increment(it, order);
            });
        },
        &[],
    ),
    (
        "increments again at once",
        |it| orders(it, 0, increment),
        HINT,
    ),
    (
        "puts a key again that was consumed",
        |it| {
            (1..=10).for_each(|order| by_id(it, order));
            it.lose_response();
            it.delete(2, "jobs/10");
            by_id(it, 10);
        },
        HINT,
    ),
];

#[test]
fn write_is_applied_twice_only_if_a_unique_entry_exists_twice() {
    check(Recipe::Queue, CASES);
}
