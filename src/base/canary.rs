//! Bugs that can be planted, to check that the tests detect them.
//!
//! A canary is a known bug at one place in the product, which the cluster tests must catch. This shows that their
//! checkers can detect a real failure. `cluster-tests canaries` plants each bug in turn, and reports which checker
//! caught it, when, and with which seed.
//!
//! **The shipped binary has none of them.** They require the cargo feature `canaries`, which is off by default. The
//! binary with that feature is called `quorate-canaries`, and its `--version` names the bug that `QUORATE_CANARY`
//! planted. In every other build, [`planted`] is a constant `false`, so the buggy code is compiled out. Only this file,
//! [`mark`](crate::mark) and [`knob`](crate::knob) check the feature.

/// The bugs. Each comment describes the mistake and when it becomes visible.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Canary {
    /// A linearizable read is served like a serializable one, from this member's applied state. etcd before 3.1 did
    /// this unless asked for a quorum (Jepsen's "etcd and Consul", 2014). Seen when a client writes to one member and
    /// reads from another.
    StaleRead,
    /// A leader serves reads without confirming its leadership, as if its lease never expired (Raft thesis 6.4.1
    /// without the bound on clock drift; etcd's `ReadOnlyLeaseBased` after a pause). Seen when a leader is partitioned
    /// or paused while its clients can still reach it.
    LeaseReadWithoutBound,
    /// The log reports entries as durable when they have been written but not synced, as with `--unsafe-no-fsync` or a
    /// disk that ignores flushes. Killing the process loses nothing. Seen after a power cut.
    AcknowledgeBeforeFsync,
    /// A vote is reported as saved but isn't written. A killed member then restarts in an old term, and can vote twice
    /// in one term (Raft thesis 3.8; etcd-io/raft's `MustSync`). Seen when all members are killed: terms go backward,
    /// and openraft stops a member that is elected in a term below its log's.
    VoteNotDurable,
    /// Watchers aren't notified when a snapshot replaces the state, so they continue after the snapshot and miss the
    /// events in between. Seen when a follower with watchers is partitioned until the entries that it lacks are purged.
    WatchOverSnapshotGap,
    /// A watch that resumes from a revision also gets the previous revision (etcd's robustness property "unique"). Seen
    /// when a watcher resumes after its member is killed.
    WatchDuplicateOnResume,
    /// Each event of a revision is sent in its own response, with no sign that more follow. A client that resumes in
    /// between gets half a transaction (etcd's robustness property "atomic"). Seen by a client that watches two keys of
    /// a transaction.
    TxnNotAtomicInWatch,
    /// A watch response's header has the store's revision at the time of sending, so a client that resumes after it
    /// skips events. Seen when a watcher catches up while clients write.
    WatchHeaderAhead,
    /// An event's previous key-value pair is read at the latest revision instead of the event's. Seen by a watcher with
    /// `prev_kv`, which etcd's robustness tests also check against the history.
    PrevKvOfLatest,
    /// Watchers that are catching up miss the deletions just after the compacted revision (etcd issues 18089 and 19179,
    /// which lost those at the compacted revision itself). Seen when a watcher resumes soon after a compaction to a
    /// recent revision.
    CompactionLosesDelete,
    /// A reopened state resumes one revision too early, and so reuses a revision (etcd issue 17780: the last revision
    /// had been compacted when the member crashed). Seen when a member is killed.
    RevisionReusedAfterCrash,
    /// Every member expires leases by its own clock, which misses the renewals that other members handled (etcd issue
    /// 15247, where a deposed leader did this). Seen as soon as a lease is kept alive for longer than its TTL.
    LeaseExpiryByLocalClock,
    /// The lease clock keeps running while the leader has no quorum, so leases are revoked when the quorum returns. Seen
    /// when the followers are down for longer than a TTL, and the leader keeps its term.
    LeaseClockIgnoresOutage,
    /// A member swaps the first two commands of a batch, unless one of its own clients is waiting for either. Seen
    /// under concurrent writes, as members with different revisions.
    ApplyOrderSwapped,
    /// A command that deletes several keys visits them in hash map order, which differs between members (etcd sorts a
    /// lease's keys in `lessor.Revoke` for this reason). Seen when a range of keys is deleted, as members with
    /// different events.
    NonDeterministicApply,
    /// A batch with an unknown outcome is proposed again, although duplicates can't be detected (Raft thesis 6.3
    /// without sessions). Seen when the leader is killed or cut off, as a write that is applied twice.
    UnknownProposalRetried,
    /// A write is proposed again as soon as a later term has a leader, before any entry of that term is applied. Seen
    /// when the new leader commits the old one's last entries, as a write that is applied twice.
    ProposedAgainEarly,
    /// A batch takes effect although it was proposed for an earlier term than its entry's. Seen when the batch is
    /// delayed until the same member leads again, as a write that is applied twice.
    StaleBatchApplied,
    /// Permissions are checked by the member that accepts a command, but not again when it is applied. Seen when a
    /// member that has not applied a revocation yet accepts commands from the user who lost that permission.
    AuthNotCheckedOnApply,
    /// A token outlives its user and password, and authenticates the next user with that name. Seen when a user is
    /// deleted and recreated while a client still has the token.
    TokenOutlivesUser,
    /// A snapshot omits users and roles, so the member that installs it stops requiring authentication (etcd issues
    /// 13883 and 14571, where the permission cache wasn't refreshed). Seen when a follower is cut off until the entries
    /// that it lacks are purged.
    SnapshotWithoutAuth,
    /// The leader archives entries that are in its log but not committed. Seen when the leader is partitioned while
    /// clients write, and the archive is restored afterward.
    ArchiveUncommitted,
    /// A new leader skips one entry when it resumes archiving. Seen when the leader changes.
    ArchiveSkipsAtTakeover,
    /// A restored cluster writes into the archive timeline that it was restored from, although its log starts over.
    /// Seen when that archive is restored a second time.
    ArchiveLineReused,
    /// A member that stops cleanly doesn't upload its last entries. Seen when the cluster is restored after a clean
    /// stop.
    ArchiveStopSkipsRest,
    /// The first response to an object listing is treated as the whole listing. Seen as a restore that stops too early,
    /// if the store truncates listings.
    ArchiveTrustsListing,
    /// Timeouts are fixed, heartbeats wait for the disk, and late votes are dropped. Seen when all disks are slow.
    SlowIsDead,
    /// A leader keeps its leadership as long as its heartbeats get responses, even if peers can't connect to it. Seen
    /// when its peer port is closed.
    UnreachableLeaderStays,
    /// A lagging member relays a call to the leader, and then serves an older state itself. Seen by a client that reads
    /// its own writes from a follower with a slow link.
    StaleAfterRelay,
    /// A repair writes the new log without the vote, and the vote's second copy is ignored. Seen as an older term
    /// afterward.
    RepairForgetsVote,
    /// A repair drops the log entries that the member hasn't applied yet. Seen when a majority is damaged, and elects a
    /// leader that lacks those entries.
    RepairEndsEarly,
    /// A diverged member takes its new state from outside the majority. Seen when two of five members diverge.
    RepairFromDiverged,
    /// A repair that found no intact copy of the damaged data never looks again. Seen when a member with a copy
    /// returns.
    RepairNeverResumes,
    /// Members never detect that their histories differ. Seen when a disk was rolled back, or a clone returns.
    HistoriesMix,
    /// A held call isn't woken when its member can serve again. Seen by a client without retries, after a partition.
    HeldCallNeverReleased,
    /// A member that was cut off doesn't notice that it has caught up. Seen when a partition heals.
    StaysCutOff,
    /// A forwarded write waits for the leader's response, although its own member has applied it. Seen when packets from
    /// the leader are lost for a few seconds.
    ReplyWaitsForLeader,
    /// `doctor` assumes that every voter is up when it counts spare members. Seen when a member is killed on its
    /// advice while another is down.
    DoctorCountsEveryone,
    /// A Lock or Campaign that gives up deletes its key, even if a retry has adopted it, as in etcd. Seen when the first
    /// attempt ends after the retry has begun.
    CleanupHitsRetry,
    /// A Lock or Campaign succeeds when no key is ahead of it, even if its own key is gone, as in etcd. Seen when the
    /// caller's lease ends during the wait.
    WinsWithoutKey,
    /// A retried Lock or Campaign that gives up leaves its key in the queue if there is no room for a put. Seen when it
    /// gives up under a full quota or the NOSPACE alarm.
    LeavingNeedsRoom,
    /// A replica that asks for a read confirms the leader, as if it were a voter. Seen when a leader is cut off together
    /// with a replica, whose clients then read stale data.
    ReplicaConfirmsRead,
    /// A swap's first entry, as stored and sent, both demotes the old voter and promotes the new one. Seen when only the
    /// leader and the new voter have that entry, and both they and the other old voters elect a leader.
    SwapInOneEntry,
    /// A leader demotes a silent voter without asking whether the remaining voters answer. Seen when another voter has
    /// just failed, as a cluster that stays down although the silent voter has returned.
    SwapSkipsRollCall,
}

/// The number of revisions whose deletions [`Canary::CompactionLosesDelete`] loses.
pub const LOST_REVISIONS: i64 = 100;

/// Shuffles the items like a hash map would, differently each time.
pub fn in_hash_order<T>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    use std::hash::{BuildHasher, RandomState};
    let state = RandomState::new();
    let mut numbered: Vec<(usize, T)> = items.into_iter().enumerate().collect();
    numbered.sort_by_key(|(number, _)| state.hash_one(number));
    numbered.into_iter().map(|(_, item)| item).collect()
}

/// Whether this bug is planted in this process. Always false in this build, so the compiler removes the buggy code.
#[cfg(not(feature = "canaries"))]
#[inline]
pub const fn planted(_: Canary) -> bool {
    false
}

/// The notice about a planted bug, for the log and `--version`. This build has none.
#[cfg(not(feature = "canaries"))]
#[inline]
pub const fn note() -> Option<String> {
    None
}

#[cfg(feature = "canaries")]
pub use choice::{Unknown, note, plant_from_environment, planted};

#[cfg(feature = "canaries")]
mod choice {
    use super::Canary;
    use std::ffi::OsString;
    use std::fmt;
    use std::sync::OnceLock;

    const VARIABLE: &str = "QUORATE_CANARY";

    const NAMES: &[(&str, Canary)] = &[
        ("stale-read", Canary::StaleRead),
        ("lease-read-without-bound", Canary::LeaseReadWithoutBound),
        ("acknowledge-before-fsync", Canary::AcknowledgeBeforeFsync),
        ("vote-not-durable", Canary::VoteNotDurable),
        ("watch-over-snapshot-gap", Canary::WatchOverSnapshotGap),
        ("watch-duplicate-on-resume", Canary::WatchDuplicateOnResume),
        ("txn-not-atomic-in-watch", Canary::TxnNotAtomicInWatch),
        ("watch-header-ahead", Canary::WatchHeaderAhead),
        ("prev-kv-of-latest", Canary::PrevKvOfLatest),
        ("compaction-loses-delete", Canary::CompactionLosesDelete),
        (
            "revision-reused-after-crash",
            Canary::RevisionReusedAfterCrash,
        ),
        (
            "lease-expiry-by-local-clock",
            Canary::LeaseExpiryByLocalClock,
        ),
        (
            "lease-clock-ignores-outage",
            Canary::LeaseClockIgnoresOutage,
        ),
        ("apply-order-swapped", Canary::ApplyOrderSwapped),
        ("non-deterministic-apply", Canary::NonDeterministicApply),
        ("unknown-proposal-retried", Canary::UnknownProposalRetried),
        ("proposed-again-early", Canary::ProposedAgainEarly),
        ("stale-batch-applied", Canary::StaleBatchApplied),
        ("rights-at-door-only", Canary::AuthNotCheckedOnApply),
        ("token-outlives-user", Canary::TokenOutlivesUser),
        ("snapshot-without-rights", Canary::SnapshotWithoutAuth),
        ("archive-uncommitted", Canary::ArchiveUncommitted),
        ("archive-skips-at-takeover", Canary::ArchiveSkipsAtTakeover),
        ("archive-line-reused", Canary::ArchiveLineReused),
        ("archive-stop-skips-rest", Canary::ArchiveStopSkipsRest),
        ("archive-trusts-listing", Canary::ArchiveTrustsListing),
        ("slow-is-dead", Canary::SlowIsDead),
        ("unreachable-leader-stays", Canary::UnreachableLeaderStays),
        ("stale-after-relay", Canary::StaleAfterRelay),
        ("repair-forgets-vote", Canary::RepairForgetsVote),
        ("repair-ends-early", Canary::RepairEndsEarly),
        ("repair-from-diverged", Canary::RepairFromDiverged),
        ("repair-never-resumes", Canary::RepairNeverResumes),
        ("histories-mix", Canary::HistoriesMix),
        ("held-call-never-released", Canary::HeldCallNeverReleased),
        ("stays-cut-off", Canary::StaysCutOff),
        ("reply-waits-for-leader", Canary::ReplyWaitsForLeader),
        ("doctor-counts-everyone", Canary::DoctorCountsEveryone),
        ("cleanup-hits-retry", Canary::CleanupHitsRetry),
        ("wins-without-key", Canary::WinsWithoutKey),
        ("leaving-needs-room", Canary::LeavingNeedsRoom),
        ("replica-confirms-read", Canary::ReplicaConfirmsRead),
        ("swap-in-one-entry", Canary::SwapInOneEntry),
        ("swap-skips-roll-call", Canary::SwapSkipsRollCall),
    ];

    static PLANTED: OnceLock<(&str, Canary)> = OnceLock::new();

    /// The name isn't a known canary.
    pub struct Unknown(OsString);

    impl fmt::Display for Unknown {
        fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            let Self(name) = self;
            write!(formatter, "{VARIABLE}={}: the canaries are", name.display())?;
            NAMES
                .iter()
                .try_for_each(|(name, _)| write!(formatter, " {name}"))
        }
    }

    /// Plants the canary that the environment names, if any. Call this once, before anything else runs.
    pub fn plant_from_environment() -> Result<(), Unknown> {
        let Some(name) = std::env::var_os(VARIABLE).filter(|name| !name.is_empty()) else {
            return Ok(());
        };
        let found = NAMES.iter().find(|(known, _)| name == *known);
        let canary = *found.ok_or(Unknown(name))?;
        // A second call would be a bug in `main`. The first canary stays.
        PLANTED.get_or_init(|| canary);
        Ok(())
    }

    /// Whether this bug is planted in this process.
    #[inline]
    pub fn planted(canary: Canary) -> bool {
        PLANTED.get().is_some_and(|(_, planted)| *planted == canary)
    }

    /// The notice that names the planted bug, for the log and `--version`.
    pub fn note() -> Option<String> {
        let (name, _) = PLANTED.get()?;
        Some(format!("A bug is planted: {name}"))
    }
}
