//! The traps of etcd's API: surprising behavior that clients nevertheless depend on.
//!
//! Each trap gets a new cluster. Some are only a list of requests ([`compared`]), whose responses must match those
//! recorded from a real etcd ([`transcript`]). The others are scenarios with their own checks.

mod compared;
mod difference;
mod limits;
pub mod listener;
mod members;
mod transcript;
mod users;
mod watches;

use super::erase;
use super::members::start_store;
use crate::subject::Subject;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, stream};
use lab_judges::feature::Feature;
use lab_judges::judge::finding::{Finding, Verdict};
use lab_judges::report::tree;
use lab_runs::cluster::local::Cluster;
use lab_runs::cluster::program::{self, Program};
use std::path::Path;
use std::time::Duration;
use transcript::Transcript;

/// The time limit for one trap, once its cluster serves.
const LIMIT: Duration = Duration::from_secs(30);
/// The number of the one trap that checks behavior specific to Quorate.
const ONLY_FOR_QUORATE: u32 = 20;

#[derive(Clone, Copy)]
enum Trap {
    Compared(for<'a> fn(&'a mut Transcript) -> LocalBoxFuture<'a, Result<()>>),
    Story(
        Members,
        for<'a> fn(&'a mut Cluster) -> LocalBoxFuture<'a, Result<()>>,
    ),
}

/// How many members a scenario gets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Members {
    One,
    /// Three, or one if the store doesn't support more.
    Any,
    Three,
}

macro_rules! traps {
    ($($number:literal $module:ident::$name:ident $(on $members:ident)?: $promise:literal,)*) => {
        /// Each trap's number, function name, description of the promised behavior, and implementation.
        const TRAPS: &[(u32, &str, &str, Trap)] = &[$(($number, stringify!($name), $promise, traps!($module $name $($members)?)),)*];
    };
    ($module:ident $name:ident) => { Trap::Compared(|store| Box::pin($module::$name(store))) };
    ($module:ident $name:ident $members:ident) => { Trap::Story(Members::$members, |cluster| Box::pin($module::$name(cluster))) };
}

traps! {
    1 compared::count_ignores_limit_and_filters_and_more_does_not: "A range's count ignores its limit and filters",
    2 compared::limit_interacts_with_sorting_and_counting: "A limit applies after sorting, unless no sort order is given",
    3 compared::range_ends_that_are_zero_or_before_the_key: "A range can be open-ended or backward, but needs a key",
    4 compared::the_compacted_revision_is_readable_and_the_next_one_is_the_future: "The compacted revision can still be read",
    5 compared::no_op_requests_create_no_revision: "A request that changes nothing creates no revision",
    6 compared::comparing_the_value_of_a_missing_key_is_always_false: "Comparing the value of a missing key is always false",
    7 compared::comparisons_see_the_state_before_and_errors_leave_no_trace: "Comparisons see the old state, and errors leave no trace",
    8 compared::duplicate_keys_are_refused_in_the_branch_not_taken_too: "Duplicate keys are refused in both branches",
    9 compared::a_path_of_128_operations_is_taken_and_129_is_refused: "A transaction can have 128 operations, but not 129",
    10 compared::a_put_without_a_lease_detaches_and_ignore_lease_keeps: "A put without a lease detaches the key",
    11 compared::nested_headers_carry_the_revision_at_that_point: "Each header in a transaction has the revision at that point",
    12 watches::watches_are_confirmed_first_and_get_the_right_ids on One: "Watches are confirmed first, and get the right IDs",
    13 watches::a_revision_is_one_message_and_fragments_are_contiguous on One: "A revision arrives in one response, or in fragments",
    14 watches::progress_is_never_ahead_of_an_event on Any: "Progress is never ahead of an event, or behind the watch's start",
    15 watches::deletion_at_the_compacted_revision_is_delivered on Any: "A watch gets a deletion at the compacted revision",
    16 compared::leases_have_a_minimum_ttl_and_unknown_ones_have_minus_one: "Leases have a minimum TTL, and unknown ones have -1",
    16 members::a_new_leader_extends_leases on Three: "Leases outlive a change of leader",
    17 watches::the_keys_of_an_expired_lease_go_in_one_revision_in_order on Any: "An expired lease's keys are deleted in one revision",
    18 members::a_waiter_whose_session_ended_does_not_get_the_lock on Any: "A waiter whose lease has ended doesn't get the lock",
    19 users::permissions_hold_at_apply_in_both_branches on Any: "Permissions apply to both branches, and change at once",
    20 limits::invalid_requests_are_rejected_and_change_nothing on Three: "Invalid requests are refused and change nothing",
    21 compared::some_refusals_have_the_code_unknown: "Locks and elections fail with the code Unknown",
    21 limits::the_last_member_cannot_be_removed on One: "The last member cannot be removed",
    22 compared::large_requests_get_two_errors_at_two_limits: "Large requests get two different errors, at two limits",
    23 compared::hash_kv_matches_etcd: "HashKV returns the same hash as etcd",
    24 limits::a_backup_ends_with_its_checksum on Any: "A snapshot ends with its SHA-256",
    25 members::a_stream_that_needs_a_leader_ends_without_one on Three: "A stream that requires a leader ends without one",
    26 compared::without_space_deletions_and_reads_go_through: "A NOSPACE alarm blocks puts, but not reads or deletions",
    27 limits::read_only_transaction_bypasses_the_log_unless_nested on One: "A read-only transaction bypasses the log, unless it is nested",
    28 members::a_member_alone_answers_serializable_reads_only on Three: "A member without a quorum serves only serializable reads",
    29 members::a_restart_keeps_the_revision_when_all_was_compacted on One: "The revision survives a full compaction and a restart",
    30 members::members_are_added_once_and_promoted_when_in_sync on Three: "Members are added once, and promoted only when in sync",
    31 watches::a_slow_watcher_is_canceled_rather_than_skipping_events on One: "A slow watcher is canceled rather than missing events",
}

/// The traps that use each feature. If a feature is broken, its traps are skipped, so that the defect is reported only
/// once.
const NEEDS: &[(Feature, &[u32])] = &[
    (Feature::Delete, &[5, 15, 23, 26, 29]),
    (
        Feature::Transactions,
        &[5, 6, 7, 8, 9, 11, 13, 19, 23, 26, 27],
    ),
    (Feature::Ranges, &[1, 2, 3]),
    (Feature::Watch, &[12, 13, 14, 15, 17, 25, 31]),
    (Feature::Progress, &[14]),
    (Feature::Compaction, &[4, 12, 15, 23, 26, 29, 31]),
    (Feature::Leases, &[5, 10, 11, 16, 17, 18, 23, 26]),
    (Feature::Locks, &[18]),
    (Feature::Users, &[19]),
    (Feature::Members, &[30]),
    (Feature::Hashes, &[23]),
    (Feature::Backups, &[24]),
];

pub fn is_name(name: &str) -> bool {
    TRAPS
        .iter()
        .any(|(number, ..)| name == format!("trap-{number}"))
}

/// Reports one finding for each selected trap, in order.
pub async fn findings(
    subject: &Subject,
    wanted: impl Fn(&str) -> bool,
    mut show: impl FnMut(Finding),
) {
    let traps = TRAPS
        .iter()
        .enumerate()
        .filter(|(_, trap)| wanted(&format!("trap-{}", trap.0)));
    let findings = stream::iter(traps).map(async |(at, &(number, name, promise, trap))| {
        // Traps 16 and 21 have two tests each. The second one gets the suffix "b".
        let second = if at > 0 && TRAPS[at - 1].0 == number {
            "b"
        } else {
            ""
        };
        let (judge, promise) = (
            format!("trap-{number}{second}"),
            format!("{number}{second}. {promise}"),
        );
        if number == ONLY_FOR_QUORATE && subject.store.program != Program::Quorate {
            return Finding::not_applicable(&judge, &promise, "only for Quorate");
        }
        if matches!(trap, Trap::Story(Members::Three, _)) && subject.members < 3 {
            return Finding::not_applicable(&judge, &promise, "needs three members");
        }
        let needs = NEEDS
            .iter()
            .filter(|(_, traps)| traps.contains(&number))
            .map(|it| it.0);
        let needs: Vec<Feature> = [Feature::Put].into_iter().chain(needs).collect();
        if let Some(why) = Feature::excuse(&needs, &subject.lacks) {
            return Finding::not_applicable(&judge, &promise, why);
        }
        let dir = subject.dir.join(&judge);
        let attempt = async || match Box::pin(run_trap(trap, name, subject, &dir)).await {
            Ok(Ok(Some(remark))) => Finding {
                verdict: Verdict::Known,
                ..Finding::passed(&judge, &promise, 1, remark)
            },
            Ok(outcome) => Finding::of_check(&judge, &promise, outcome.map(drop)),
            Err(error) => Finding::unknown(&judge, &promise, 0, format!("{error:#}")),
        };
        // Retry once after a transient error, which an election on a busy machine can cause. A wrong response is never
        // retried.
        let first = attempt().await;
        let is_passing = ["Unavailable", "timed out", "waited", "still missing"]
            .iter()
            .any(|it| first.summary.contains(it));
        if first.verdict.fails_run() && is_passing {
            attempt().await
        } else {
            first
        }
    });
    let mut findings = findings.buffered(subject.jobs);
    while let Some(finding) = findings.next().await {
        show(finding);
    }
}

/// Runs one trap. The outer error means that the cluster did not start. A trap that passes can return a remark.
async fn run_trap(
    trap: Trap,
    name: &str,
    subject: &Subject,
    dir: &Path,
) -> Result<Result<Option<String>>> {
    let mut remark = None;
    let outcome = match trap {
        Trap::Compared(requests) => {
            let mut store = Transcript::start(subject, dir.to_owned(), Some(name)).await?;
            let outcome = tokio::time::timeout(LIMIT, requests(&mut store)).await;
            if !store.missing.is_empty() {
                let fields = Vec::from_iter(store.missing.iter().copied()).join(" and ");
                remark = Some(format!("{fields} is missing, as in older releases of etcd"));
            }
            outcome
        }
        Trap::Story(members, story) => {
            let nodes = if members == Members::One || subject.members < 3 {
                1
            } else {
                3
            };
            let timers = subject.store.program.timers();
            let mut cluster = start_store(&subject.store, nodes, dir, timers).await?;
            let outcome = tokio::time::timeout(LIMIT, story(&mut cluster)).await;
            // Only the three-member scenarios deliberately leave a member dead.
            if members != Members::Three && cluster.member(1)?.pid().is_none() {
                return Ok(Err(anyhow::anyhow!(
                    "the store exited; {}",
                    cluster.log_tail(1)
                )));
            }
            outcome
        }
    };
    let outcome = outcome
        .ok()
        .context("a response was still missing after 30 s")
        .flatten();
    if outcome.is_ok() {
        erase(dir)?;
    }
    // Delete the members' data directories, and keep only their logs.
    (1..=3).try_for_each(|node| erase(&dir.join(program::name(node))))?;
    Ok(outcome.map(|()| remark))
}

fn own(program: Program, dir: &Path) -> Subject {
    Subject {
        store: program.into(),
        members: 3,
        lacks: Vec::new(),
        dir: dir.join(program.to_string()),
        jobs: 2,
        seed: 0,
    }
}

/// Runs the traps numbered in `only`, or all traps if it is empty, on each of `programs`.
pub async fn run(dir: &Path, programs: &[Program], only: &[u32]) -> Result<()> {
    for number in only {
        ensure!(
            TRAPS.iter().any(|it| it.0 == *number),
            "there is no trap {number}"
        );
    }
    let mut failed = String::new();
    for &program in programs {
        println!("{program}");
        let wanted =
            |name: &str| only.is_empty() || only.iter().any(|it| name == format!("trap-{it}"));
        let show = |finding: Finding| {
            print!("{}", tree::check(&finding));
            let is_exempt =
                program == Program::Etcd && finding.judge == format!("trap-{ONLY_FOR_QUORATE}");
            if finding.verdict != Verdict::Passed && !is_exempt {
                failed += &format!("\n{program}:{}", tree::check(&finding));
            }
        };
        Box::pin(findings(&own(program, dir), wanted, show)).await;
    }
    ensure!(failed.is_empty(), "traps have failed:{failed}");
    Ok(())
}

/// Rewrites `answers.txt` with the responses of a real etcd.
pub async fn record(dir: &Path) -> Result<()> {
    let etcd = Subject {
        members: 1,
        ..own(Program::Etcd, dir)
    };
    let mut paragraphs = Vec::new();
    for (_, name, _, trap) in TRAPS {
        if let Trap::Compared(requests) = trap {
            let mut store = Box::pin(Transcript::start(&etcd, etcd.dir.clone(), None)).await?;
            requests(&mut store).await?;
            paragraphs.push(format!("{name}\n{}\n", store.received.join("\n")));
        }
    }
    let file = "cluster-tests/comparisons/traps/answers.txt";
    std::fs::write(file, paragraphs.join("\n")).context(file)
}
