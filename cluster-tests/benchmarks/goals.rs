//! The performance goals: the minimums (`floor`) and targets (`aim`), in numbered rows.
//!
//! Goals for CPU time are fractions of etcd's time in the same run, because this machine may be half as fast as the one
//! on which the goals were set.

/// A bound on one of Quorate's figures.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bound {
    /// A multiple of etcd's figure in the same run.
    TimesAtLeast(f64),
    TimesAtMost(f64),
    AtMost(f64),
    AtLeast(f64),
    /// A fraction of what an empty handler reaches with the same client ([`super::empty`]).
    OfCeiling(f64),
    /// Meeting either bound is enough.
    Either(&'static Bound, &'static Bound),
}

/// The goal for one figure, with its row in the benchmark's report.
#[derive(Clone, Copy, Debug)]
pub struct Goal {
    pub row: u8,
    /// Matches [`super::figures::Figure::name`].
    pub figure: &'static str,
    pub floor: Bound,
    pub aim: Bound,
}

use Bound::{AtLeast, AtMost, Either, OfCeiling, TimesAtLeast, TimesAtMost};

const fn goal(row: u8, figure: &'static str, floor: Bound, aim: Bound) -> Goal {
    Goal {
        row,
        figure,
        floor,
        aim,
    }
}

const NEAR_CEILING: Bound = OfCeiling(0.85);
/// A bound that every value meets, for goals that have no minimum.
const ANY: Bound = AtMost(f64::INFINITY);

/// The goals, in the order of their row numbers.
pub const GOALS: &[Goal] = &[
    goal(
        1,
        "put c=256, servers",
        TimesAtMost(55.0 / 106.0),
        TimesAtMost(38.0 / 106.0),
    ),
    goal(
        1,
        "put c=64, servers",
        TimesAtMost(70.0 / 128.0),
        TimesAtMost(48.0 / 128.0),
    ),
    goal(2, "put c=64, rate", TimesAtLeast(2.0), TimesAtLeast(3.0)),
    goal(2, "put c=256, rate", TimesAtLeast(2.0), TimesAtLeast(3.0)),
    goal(2, "put c=1000, rate", TimesAtLeast(2.0), TimesAtLeast(3.0)),
    goal(3, "put c=64, p99", TimesAtMost(0.5), TimesAtMost(0.334)),
    goal(3, "put c=256, p99", TimesAtMost(0.5), TimesAtMost(0.334)),
    goal(3, "put c=1000, p99", TimesAtMost(0.5), TimesAtMost(0.334)),
    goal(4, "put c=1, p50", TimesAtMost(0.5), TimesAtMost(0.5)),
    goal(4, "put c=1, (p50 - round trip) / fsync", ANY, AtMost(1.5)),
    goal(
        5,
        "get c=64, rate",
        TimesAtLeast(2.5),
        Either(&TimesAtLeast(4.0), &NEAR_CEILING),
    ),
    goal(
        5,
        "get c=256, rate",
        TimesAtLeast(2.5),
        Either(&TimesAtLeast(4.0), &NEAR_CEILING),
    ),
    goal(
        5,
        "get c=64, servers",
        TimesAtMost(30.0 / 91.0),
        TimesAtMost(15.0 / 91.0),
    ),
    goal(
        5,
        "get c=256, servers",
        TimesAtMost(30.0 / 91.0),
        TimesAtMost(15.0 / 91.0),
    ),
    goal(
        6,
        "serializable get c=256, rate",
        TimesAtLeast(1.6),
        Either(&TimesAtLeast(2.5), &NEAR_CEILING),
    ),
    goal(
        7,
        "compare-and-put c=256, rate",
        TimesAtLeast(3.0),
        TimesAtLeast(4.0),
    ),
    goal(8, "bulk load, keys", TimesAtLeast(2.5), TimesAtLeast(4.0)),
    goal(
        9,
        "list of 1000 out of 1M, servers",
        TimesAtMost(0.05),
        TimesAtMost(0.02),
    ),
    goal(
        10,
        "100 watchers, events",
        TimesAtLeast(2.0),
        TimesAtLeast(4.0),
    ),
    goal(
        10,
        "100 watchers, server per event",
        TimesAtMost(0.5),
        TimesAtMost(0.8 / 3.4),
    ),
    goal(
        11,
        "lease keep-alive, servers",
        TimesAtMost(0.5),
        TimesAtMost(0.334),
    ),
    goal(12, "memory at 1M keys", TimesAtMost(0.5), AtMost(300.0)),
    goal(12, "memory idle", TimesAtMost(0.5), AtMost(25.0)),
    goal(13, "restart at 1M keys", AtMost(2.0), AtMost(1.0)),
    goal(
        13,
        "restart at 1M keys after kill -9",
        AtMost(2.0),
        AtMost(1.0),
    ),
    goal(14, "leader killed, worst gap", AtMost(1.5), AtMost(0.6)),
    goal(15, "leader stopped, failed", AtMost(0.0), AtMost(0.0)),
    goal(15, "leader stopped, worst gap", ANY, AtMost(0.050)),
    goal(16, "compaction, p99 ratio", AtMost(2.0), AtMost(1.2)),
    goal(16, "compaction, worst gap", AtMost(0.300), AtMost(0.050)),
    goal(16, "compaction, failed", AtMost(0.0), AtMost(0.0)),
    goal(17, "defragment, failed", AtMost(0.0), AtMost(0.0)),
    goal(17, "defragment, p99 ratio", ANY, AtMost(1.2)),
    goal(
        18,
        "snapshot of 2 GB, share of the disk",
        AtLeast(0.5),
        AtLeast(0.8),
    ),
    goal(18, "snapshot of 2 GB, p99 ratio", ANY, AtMost(1.2)),
    goal(19, "overload, goodput", AtLeast(0.8), AtLeast(0.9)),
    goal(19, "overload, memory", ANY, AtMost(1.25)),
    goal(20, "put, TLS and a user to plain", ANY, AtMost(1.15)),
    goal(21, "get, TLS and a user to plain", ANY, AtMost(1.15)),
    goal(22, "1000 pages, p99 ratio", ANY, AtMost(1.10)),
    goal(23, "sampling, a member each second", ANY, AtMost(10_000.0)),
    goal(24, "a healthy bucket, servers ratio", ANY, AtMost(1.05)),
    goal(25, "scrubbing, p99 ratio", ANY, AtMost(1.10)),
    goal(26, "repair of 2 GB, took", ANY, AtMost(30.0)),
    goal(27, "Go client, put c=256, rate", ANY, TimesAtLeast(3.0)),
    goal(27, "Go client, get c=256, rate", ANY, TimesAtLeast(3.0)),
    goal(28, "put of 10 kB c=64, rate", ANY, TimesAtLeast(2.5)),
    goal(29, "control plane, nodes", ANY, TimesAtLeast(3.0)),
    goal(
        30,
        "list of 10 kB, rate",
        TimesAtLeast(1.0),
        TimesAtLeast(1.0),
    ),
    goal(
        30,
        "old watch of 10 kB, events",
        TimesAtLeast(1.0),
        TimesAtLeast(1.0),
    ),
    goal(
        31,
        "flood of small puts, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        31,
        "flood of large puts, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        31,
        "flood of lists, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        31,
        "flood of small puts from 200 connections, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        31,
        "flood of large puts from 200 connections, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        31,
        "flood of lists from 50 connections, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        31,
        "flood of pages, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        31,
        "flood of transactions with lists, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        31,
        "flood of puts over a quota, quiet p99",
        TimesAtMost(1.0),
        AtMost(50.0),
    ),
    goal(
        32,
        "30 ms apart, put c=1, p50",
        TimesAtMost(1.0),
        TimesAtMost(1.0),
    ),
    goal(
        32,
        "30 ms apart, 1000 puts/s, p50",
        TimesAtMost(1.0),
        TimesAtMost(1.0),
    ),
    goal(33, "idle, CPU", ANY, TimesAtMost(0.33)),
    goal(33, "idle, network", ANY, TimesAtMost(1.0)),
    goal(33, "put:10, CPU", ANY, TimesAtMost(0.4)),
    goal(33, "put:100, CPU", ANY, TimesAtMost(0.45)),
    goal(33, "put:1000, CPU", ANY, TimesAtMost(0.45)),
    goal(33, "transaction:300, CPU", ANY, TimesAtMost(0.5)),
    goal(33, "transaction:300, write to event", ANY, TimesAtMost(0.8)),
    goal(33, "get:10, CPU", ANY, TimesAtMost(0.33)),
    goal(33, "get:100, CPU", ANY, TimesAtMost(0.33)),
    goal(33, "get:1000, CPU", ANY, TimesAtMost(0.33)),
    goal(33, "renewal:100, CPU", ANY, TimesAtMost(0.33)),
    goal(34, "12 idle replicas, CPU ratio", ANY, AtMost(5.0)),
    goal(34, "12 idle replicas, network ratio", ANY, AtMost(5.0)),
    goal(
        35,
        "10,000 watchers on replicas, leader ratio",
        ANY,
        AtMost(0.1),
    ),
    goal(
        36,
        "one replica frozen and one joining, p99 ratio",
        ANY,
        AtMost(1.2),
    ),
    goal(37, "swap at 2 GB, after the timeout", ANY, AtMost(1.0)),
    goal(
        38,
        "adding a member to 200 MB, servers",
        ANY,
        TimesAtMost(0.5),
    ),
];
