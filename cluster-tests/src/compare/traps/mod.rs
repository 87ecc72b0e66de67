//! The traps of etcd's API: surprising behavior that clients nevertheless depend on.
//!
//! Each trap gets a new cluster. Some are only a list of requests ([`compared`]), whose responses must be those that a real etcd
//! gave ([`transcript`]). The others are stories with their own checks.

mod compared;
mod limits;
pub(crate) mod listener;
mod members;
mod transcript;
mod users;
mod watches;

use super::erase;
use super::members::start_store;
use crate::cluster::local::Cluster;
use crate::cluster::program::{self, Program};
use crate::feature::Feature;
use crate::judge::finding::{Finding, Verdict};
use crate::report::tree;
use crate::trial::Subject;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, stream};
use std::path::Path;
use std::time::Duration;
use transcript::Transcript;

/// For one trap, once its cluster serves.
const LIMIT: Duration = Duration::from_secs(30);
/// It checks a choice of Quorate's own.
const ONLY_FOR_QUORATE: u32 = 20;

#[derive(Clone, Copy)]
enum Trap {
    Compared(for<'a> fn(&'a mut Transcript) -> LocalBoxFuture<'a, Result<()>>),
    Story(
        Members,
        for<'a> fn(&'a mut Cluster) -> LocalBoxFuture<'a, Result<()>>,
    ),
}

/// How many members a story gets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Members {
    One,
    /// Three, or one if the store has no more.
    Any,
    Three,
}

macro_rules! traps {
    ($($number:literal $room:ident::$name:ident $(on $members:ident)?: $promise:literal,)*) => {
        /// Number, name, promise and code.
        const TRAPS: &[(u32, &str, &str, Trap)] = &[$(($number, stringify!($name), $promise, traps!($room $name $($members)?)),)*];
    };
    ($room:ident $name:ident) => { Trap::Compared(|store| Box::pin($room::$name(store))) };
    ($room:ident $name:ident $members:ident) => { Trap::Story(Members::$members, |cluster| Box::pin($room::$name(cluster))) };
}

traps! {
    1 compared::count_ignores_limit_and_filters_and_more_does_not: "A range's count ignores its limit and filters",
    2 compared::a_limit_meets_sorting_and_counting: "A limit applies after sorting, unless no sort order is given",
    3 compared::range_ends_that_are_zero_or_before_the_key: "A range can be open-ended or backward, but needs a key",
    4 compared::the_compacted_revision_is_readable_and_the_next_one_is_the_future: "The compacted revision can still be read",
    5 compared::what_changes_nothing_makes_no_revision: "A request that changes nothing creates no revision",
    6 compared::comparing_the_value_of_a_missing_key_is_false_whatever_is_asked: "Comparing the value of a missing key is always false",
    7 compared::comparisons_see_the_state_before_and_errors_leave_no_trace: "Comparisons see the old state, and errors leave no trace",
    8 compared::duplicate_keys_are_refused_in_the_branch_not_taken_too: "Duplicate keys are refused in both branches",
    9 compared::a_path_of_128_operations_is_taken_and_129_is_refused: "A transaction can have 128 operations, but not 129",
    10 compared::a_put_without_a_lease_detaches_and_ignore_lease_keeps: "A put without a lease detaches the key",
    11 compared::headers_carry_the_revision_at_their_place: "Each header in a transaction has the revision at that point",
    12 watches::created_comes_first_and_ids_are_the_clients_or_the_servers on One: "Watches are confirmed first, and get the right IDs",
    13 watches::a_revision_is_one_message_and_fragments_are_contiguous on One: "A revision arrives in one response, or in fragments",
    14 watches::progress_is_never_ahead_of_an_event on Any: "Progress is never ahead of an event, or behind the watch's start",
    15 watches::a_deletion_at_the_compacted_revision_is_still_told on Any: "A watch gets a deletion at the compacted revision",
    16 compared::leases_have_a_least_time_and_unknown_ones_are_minus_one: "Leases have a minimum TTL, and unknown ones have -1",
    16 members::a_new_leader_extends_leases on Three: "Leases outlive a change of leader",
    17 watches::the_keys_of_an_expired_lease_go_in_one_revision_in_order on Any: "An expired lease's keys are deleted in one revision",
    18 members::a_waiter_whose_session_ended_does_not_get_the_lock on Any: "A waiter whose lease has ended doesn't get the lock",
    19 users::permissions_hold_at_apply_in_both_branches on Any: "Permissions apply to both branches, and change at once",
    20 limits::what_cannot_be_applied_is_refused_and_changes_nothing on Three: "Invalid requests are refused and change nothing",
    21 compared::some_refusals_have_the_code_unknown: "Locks and elections fail with the code Unknown",
    21 limits::the_last_member_cannot_be_removed on One: "The last member cannot be removed",
    22 compared::too_large_is_said_in_two_ways_at_two_limits: "Large requests get two different errors, at two limits",
    23 compared::the_hash_of_all_pairs_is_etcds_bit_by_bit: "HashKV returns the same hash as etcd",
    24 limits::a_backup_ends_with_its_checksum on Any: "A snapshot ends with its SHA-256",
    25 members::a_stream_that_needs_a_leader_ends_without_one on Three: "A stream that requires a leader ends without one",
    26 compared::without_space_deletions_and_reads_go_through: "A NOSPACE alarm blocks puts, but not reads or deletions",
    27 limits::a_transaction_that_only_reads_is_no_write_and_a_nested_one_is on One: "A read-only transaction bypasses the log, unless it is nested",
    28 members::a_member_alone_answers_serializable_reads_only on Three: "A member without a quorum serves only serializable reads",
    29 members::a_restart_keeps_the_revision_when_all_was_compacted on One: "The revision survives a full compaction and a restart",
    30 members::members_are_added_once_and_promoted_when_in_step on Three: "Members are added once, and promoted only when in sync",
    31 watches::a_slow_watcher_is_canceled_rather_than_skipping_events on One: "A slow watcher is canceled rather than missing events",
}

/// Which traps use a feature. One that is broken would otherwise be reported again by each of them.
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

/// One finding for each trap that is wanted, in order.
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
        // Two numbers have two traps each.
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
            return Finding::not_applicable(&judge, &promise, "not asked of other stores");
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
        let attempt = async || match Box::pin(walk_into(trap, name, subject, &dir)).await {
            Ok(outcome) => Finding::of_check(&judge, &promise, outcome),
            Err(error) => Finding::unknown(&judge, &promise, 0, format!("{error:#}")),
        };
        // An election on a busy machine can spoil one attempt. A wrong response stands.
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

/// The outer error is that of a cluster that did not start.
async fn walk_into(trap: Trap, name: &str, subject: &Subject, dir: &Path) -> Result<Result<()>> {
    let outcome = match trap {
        Trap::Compared(requests) => {
            let mut store = Transcript::start(subject, dir.to_owned(), Some(name)).await?;
            tokio::time::timeout(LIMIT, requests(&mut store)).await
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
            // Only the stories of three members leave one dead on purpose.
            if members != Members::Three && cluster.member(1)?.pid().is_none() {
                return Ok(Err(anyhow::anyhow!(
                    "the store exited; {}",
                    cluster.last_words(1)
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
    // Only the logs are worth keeping.
    (1..=3).try_for_each(|node| erase(&dir.join(program::name(node))))?;
    Ok(outcome)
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

/// Runs all traps, or only these, on each of these servers.
///
/// # Errors
/// A trap fails, or is not asked without a reason.
pub async fn run(dir: &Path, programs: &[Program], only: &[u32]) -> Result<()> {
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
///
/// # Errors
/// etcd doesn't start, or the file cannot be written.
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
            paragraphs.push(format!("{name}\n{}\n", store.heard.join("\n")));
        }
    }
    let file = "cluster-tests/src/compare/traps/answers.txt";
    std::fs::write(file, paragraphs.join("\n")).context(file)
}
