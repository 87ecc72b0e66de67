//! The taxonomy of faults, as data.
//!
//! The names follow the literature: minority, majority, bridge and ring (Jepsen), quorum loss, constrained election and
//! chained (Omni-Paxos), dangling (Howard and Abraham), and swizzle (FoundationDB). Deaf and mute are one-way cuts.

pub use quorate_fault_injection::damage::{Damage as Corruption, Part as Store};
use quorate_fault_injection::links::link_state::{Cut, LinkState};
use serde::{Deserialize, Serialize};
use std::fmt;

/// What is wrong with the cluster for the length of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Fault {
    /// A network partition.
    Partition { shape: Shape, how: Cut },
    /// A partition that repeatedly lasts for `cut_ms` and then heals for `open_ms`.
    Flapping {
        shape: Shape,
        cut_ms: u64,
        open_ms: u64,
    },
    /// Random nodes are cut off one at a time, and then reconnected one at a time.
    Swizzle,
    /// Links are degraded.
    Degrade { scope: Scope, quality: LinkState },
    /// Links are degraded while values of `bytes` are put. See [`Fault::large_puts_ms`].
    LargeValues {
        scope: Scope,
        quality: LinkState,
        bytes: u64,
    },
    /// `kill -9`, then a restart on the same data when the fault ends.
    Kill { who: Who },
    /// Repeated `kill -9` and restart.
    CrashLoop { who: Who, every_ms: u64 },
    /// The members are killed together, and lose their unsynced writes.
    PowerCut { who: Who },
    /// The process is frozen with its sockets open, as in a long garbage collection or a stalled virtual machine.
    Pause { who: Who },
    /// Members are restarted one at a time.
    RollingRestart,
    /// In each round, a follower is cut off for `away_ms`, long enough for the entries it lacks to be purged. It
    /// reconnects over links of `rate` bytes a second and is sent a snapshot.
    ///
    /// The transfer is then interrupted for `down_ms`. In round N, that happens N times `after_ms` after the follower
    /// reconnects. So different rounds hit the snapshot while it is built, sent or installed.
    CatchUp {
        away_ms: u64,
        rate: u64,
        after_ms: u64,
        down_ms: u64,
        strikes: Interruption,
    },
    /// The members are limited to this percentage of a CPU.
    Throttle { who: Who, percent: u32 },
    /// Membership changes under load.
    Members { change: Change },
    /// Voters die for good, one after another. Each dies once a replica has taken the previous one's vote. As many empty
    /// machines then join by themselves. No operator changes the membership.
    Destroy {
        machines: usize,
        /// Whether they go silent instead of refusing connections. Only a simulation can do that.
        cuts_power: bool,
    },
    /// A follower is killed, while the other followers are paused for `pause_ms` at a time, and run for `run_ms` in
    /// between. The leader hardly notices the pauses, so only a roll call tells it whether a swap is safe.
    Stutter { pause_ms: u64, run_ms: u64 },
    /// Leadership is transferred at this interval.
    Transfer { every_ms: u64 },
    /// One follower's links are delayed by `delay_ms`. The other members transfer leadership among themselves twice in
    /// that time.
    Bounce { delay_ms: u64 },
    /// Watchers on all keys that never read their events.
    SlowConsumers { watchers: usize },
    /// The members' disks are faulty. A member that exits as a result is restarted when its disk recovers.
    Disk { who: Who, trouble: DiskFault },
    /// The member is killed, its files are damaged, and it is restarted when the fault ends. It must repair itself.
    Damage {
        who: Who,
        what: Store,
        how: Corruption,
    },
    /// The files of a running member are damaged.
    DamageRunning { what: Store, how: Corruption },
    /// A member is killed, and restarted with an unreadable sector in one of its state's tables.
    BadSector,
    /// A member is killed, and restarted on an image of its disk from before the first fault.
    OldDisk,
    /// A client writes until it exceeds the quota, and an operator then makes room.
    OverQuota,
    /// Clients send more large calls at once than a member's memory limit allows.
    Greedy,
    /// Each member is asked to defragment, in turn.
    Defragment,
    /// No fault. The last act uses this when the members outside its majority only keep the faults that they already
    /// have.
    Nothing,
    /// A minority is killed, and restarted with states that differ from the others' although their checksums are right. The
    /// operator disarms the alarm when the fault ends.
    Diverge,
    /// The members' clocks jump by `offset_ms`, and then run `rate_per_mille` thousandths too fast. Negative values
    /// mean behind and too slow.
    Clock {
        who: Who,
        offset_ms: i64,
        rate_per_mille: i64,
    },
}

/// How a snapshot transfer to a follower is interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Interruption {
    /// The follower is killed.
    Receiver,
    /// The follower loses power with a partly synced snapshot.
    PowerOfReceiver,
    /// The sender, which was the leader when the fault began, is killed. The next leader must restart the transfer.
    Sender,
    /// The follower is cut off again.
    Link,
}

/// A disk fault. Variants are ordered from mildest to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// Every sync takes `ms` milliseconds. With real processes, so does every write.
    Slow { ms: u64 },
    /// Only this much space is left: less than a member keeps in reserve, but enough for its writes to succeed.
    NearlyFull { free_mib: u64 },
    /// Reads fail.
    ReadError,
    /// No space is left, but existing data can be read.
    Full,
    /// Writes fail.
    WriteError,
    /// Syncs fail, and writes since the last sync may be lost.
    SyncError,
    /// No operation completes until the fault ends.
    Hang,
}

/// A failover needs about this many sequential syncs: two for votes, two for the new leader's first entry, and one to
/// apply that entry.
pub const SYNCS_IN_A_ROW: u64 = 5;
/// The time allowed for a large value, as a multiple of one transfer. The value crosses a link to the leader and
/// another one from the leader, and shares both with other traffic.
const TRANSFERS: u64 = 3;
/// The first large value is put this long after the links are degraded.
const FIRST_PUT_MS: u64 = 500;

impl Fault {
    /// How long this fault can delay a write or a failover in a correct cluster.
    pub fn delay_ms(&self) -> u64 {
        match self {
            Self::Disk {
                trouble: DiskFault::Slow { ms },
                ..
            } => SYNCS_IN_A_ROW * ms,
            Self::LargeValues { quality, bytes, .. } => {
                let rate = quality.rate;
                rate.map_or(0, |rate| TRANSFERS * bytes * 1000 / rate.max(1))
            }
            _ => 0,
        }
    }

    /// How long syncs and name lookups that began during this fault can outlast it.
    pub fn aftermath_ms(&self) -> u64 {
        match self {
            Self::Disk { .. } => self.delay_ms(),
            Self::Degrade { quality, .. } => quality.lookup_ms,
            _ => 0,
        }
    }

    /// An endless sequence of the times at which [`Fault::LargeValues`] puts its values, counted from the fault's
    /// start.
    ///
    /// A value occupies the links for less than half of the time until the next put. The cluster must serve requests in
    /// the rest of that time.
    pub fn large_puts_ms(&self) -> impl Iterator<Item = u64> + use<> {
        let period = 5000 + 2 * self.delay_ms();
        let first = matches!(self, Self::LargeValues { .. }).then_some(FIRST_PUT_MS);
        std::iter::successors(first, move |at| at.checked_add(period))
    }

    /// Whether the fault affects a member's disk. With real processes, such a fault needs a
    /// supervisor (`cluster-tests/runs/supervisor/`).
    pub fn needs_supervisor(&self) -> bool {
        matches!(
            self,
            Self::PowerCut { .. }
                | Self::Disk { .. }
                | Self::CatchUp {
                    strikes: Interruption::PowerOfReceiver,
                    ..
                }
        )
    }

    /// The members whose files the fault changes.
    pub fn damages(&self) -> Option<Who> {
        match self {
            Self::Damage { who, .. } => Some(*who),
            Self::DamageRunning { .. } | Self::BadSector | Self::OldDisk => Some(Who::One),
            Self::Diverge => Some(Who::Rest),
            _ => None,
        }
    }

    /// Whether the fault is defined in terms of a majority or a vote, so that only voters can take its roles.
    pub fn targets_voters(&self) -> bool {
        match self {
            Self::Partition { shape, .. } => !matches!(
                shape,
                Shape::IsolateFollower
                    | Shape::Chained
                    | Shape::FollowerDeaf
                    | Shape::FollowerMute
                    | Shape::FollowerPort
                    | Shape::LeaderPort
                    | Shape::Exactly(_)
            ),
            Self::Kill { who }
            | Self::CrashLoop { who, .. }
            | Self::PowerCut { who }
            | Self::Pause { who }
            | Self::Disk { who, .. }
            | Self::Damage { who, .. } => matches!(who, Who::Majority | Who::Followers | Who::Rest),
            _ => matches!(
                self,
                Self::Flapping { .. }
                    | Self::Swizzle
                    | Self::Members { .. }
                    | Self::Destroy { .. }
                    | Self::Stutter { .. }
                    | Self::Diverge
                    | Self::Nothing
            ),
        }
    }

    /// Whether processes are restarted at or shortly before the end of the fault.
    pub fn restarts(&self) -> bool {
        match self {
            Self::Kill { .. }
            | Self::CrashLoop { .. }
            | Self::PowerCut { .. }
            | Self::RollingRestart
            | Self::CatchUp { .. }
            | Self::Members { .. }
            | Self::Destroy { .. }
            | Self::Stutter { .. }
            | Self::Damage { .. }
            | Self::DamageRunning { .. }
            | Self::BadSector
            | Self::OldDisk
            | Self::Diverge
            | Self::Disk { .. } => true,
            Self::Partition { .. }
            | Self::Flapping { .. }
            | Self::Swizzle
            | Self::Degrade { .. }
            | Self::LargeValues { .. }
            | Self::Pause { .. }
            | Self::Throttle { .. }
            | Self::Transfer { .. }
            | Self::Bounce { .. }
            | Self::SlowConsumers { .. }
            | Self::Defragment
            | Self::OverQuota
            | Self::Greedy
            | Self::Nothing
            | Self::Clock { .. } => false,
        }
    }
}

impl DiskFault {
    /// Whether a member is allowed to exit because of this fault. After an I/O error, it must not act as if its data
    /// were safe.
    pub fn may_stop_member(self) -> bool {
        match self {
            Self::Slow { .. } | Self::NearlyFull { .. } | Self::Hang => false,
            Self::ReadError | Self::Full | Self::WriteError | Self::SyncError => true,
        }
    }

    /// Whether this fault forces a leader to step down.
    pub fn deposes(self) -> bool {
        match self {
            // A leader with all data in memory doesn't need to read, and a leader with a full disk is allowed to stay
            // leader.
            Self::Slow { .. } | Self::NearlyFull { .. } | Self::ReadError | Self::Full => false,
            Self::WriteError | Self::SyncError | Self::Hang => true,
        }
    }
}

/// The shape of a partition, in terms of roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shape {
    /// The largest minority that excludes the leader is cut off.
    Minority,
    /// The largest minority that includes the leader is cut off.
    Majority,
    IsolateLeader,
    IsolateFollower,
    /// Each member reaches just enough neighbors for a majority, and none reaches all (Jepsen's majorities-ring). That
    /// is one neighbor on either side with five members, and two with seven.
    Ring,
    /// Two halves that share one node.
    Bridge,
    /// All members reach only the hub, which is a follower.
    QuorumLoss,
    /// Like `QuorumLoss`, but the hub lacks the newest entries and the leader is isolated. Only the hub reaches a
    /// majority, but it must not be elected, because its log is too old.
    Constrained,
    /// The leader and one follower can't reach each other (Cloudflare, 2020).
    Chained,
    /// The leader reaches only one follower, which reaches all members (Howard and Abraham).
    Dangling,
    LeaderDeaf,
    LeaderMute,
    /// The leader can send to all members, but receives only from a minority, so it loses acknowledgments.
    LeaderHalfDeaf,
    /// The members outside a random majority ([`Who::Rest`]) are cut off from it and from each other.
    Rest,
    /// Those members can send, but not receive.
    RestDeaf,
    /// Those members can receive, but not send.
    RestMute,
    FollowerDeaf,
    FollowerMute,
    /// Other members can't connect to the leader's peer port. Used with [`Cut::Closed`].
    LeaderPort,
    /// Other members can't connect to one follower's peer port. Used with [`Cut::Closed`].
    FollowerPort,
    /// An explicit partition, in the text form of [`quorate_fault_injection::links::topology`].
    Exactly(String),
}

/// The links that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    All,
    /// To and from the leader.
    Leader,
    /// To and from one follower.
    Follower,
}

/// The members that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Who {
    Leader,
    Follower,
    /// One member, chosen by the seed.
    One,
    /// The leader and enough of the others that no majority is left.
    Majority,
    /// Enough followers that the leader has no majority.
    Followers,
    All,
    /// All but a random majority; the leader can be on either side.
    Rest,
    Node(usize),
}

/// A membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// A learner is added, promoted and removed.
    GrowAndShrink,
    /// A follower is lost permanently, and replaced.
    Replace,
    /// The leader is removed and replaced.
    RemoveLeader,
}

impl fmt::Display for Shape {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Minority => "a minority is cut off",
            Self::Majority => "the leader is cut off with a minority",
            Self::IsolateLeader => "the leader is cut off",
            Self::IsolateFollower => "a follower is cut off",
            Self::Ring => "each member reaches only its neighbors",
            Self::Bridge => "two halves are connected by one member",
            Self::QuorumLoss => "all members reach only one follower",
            Self::Constrained => "all members reach only one that lags",
            Self::Chained => "the leader and one follower cannot reach each other",
            Self::Dangling => "the leader reaches only one follower",
            Self::LeaderDeaf => "the leader can send, but not receive",
            Self::LeaderMute => "the leader can receive, but not send",
            Self::LeaderHalfDeaf => "the leader receives only from a minority",
            Self::Rest => "only a random majority stays connected",
            Self::RestDeaf => "a random minority can send, but not receive",
            Self::RestMute => "a random minority can receive, but not send",
            Self::FollowerDeaf => "a follower can send, but not receive",
            Self::FollowerMute => "a follower can receive, but not send",
            Self::LeaderPort => "no member can dial the leader",
            Self::FollowerPort => "no member can dial one follower",
            Self::Exactly(text) => return write!(formatter, "cut {text}"),
        })
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::All => "all links",
            Self::Leader => "the leader's links",
            Self::Follower => "a follower's links",
        })
    }
}

impl fmt::Display for Who {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => formatter.write_str("the leader"),
            Self::Follower => formatter.write_str("a follower"),
            Self::One => formatter.write_str("one member"),
            Self::Majority => formatter.write_str("a majority that includes the leader"),
            Self::Followers => formatter.write_str("a majority without the leader"),
            Self::All => formatter.write_str("every member"),
            Self::Rest => formatter.write_str("a random minority"),
            Self::Node(node) => write!(formatter, "n{node}"),
        }
    }
}

impl fmt::Display for Fault {
    #[expect(clippy::too_many_lines, reason = "one arm for each fault")]
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partition { shape, how } => match how {
                Cut::Drop => write!(formatter, "{shape}"),
                Cut::Reset => write!(formatter, "{shape}, by resets"),
                Cut::NewOnly => write!(formatter, "{shape}, for new connections"),
                Cut::Closed => write!(formatter, "{shape}, because of a closed port"),
                Cut::NewRefused => write!(formatter, "{shape}, by refusing new connections"),
            },
            Self::Flapping {
                shape,
                cut_ms,
                open_ms,
            } => {
                write!(
                    formatter,
                    "{shape}, {cut_ms} ms of each {} ms",
                    cut_ms + open_ms
                )
            }
            Self::Swizzle => {
                formatter.write_str("nodes are cut off one by one and come back in the same order")
            }
            Self::Degrade { scope, quality } => {
                write!(formatter, "{scope}: {}", describe_link(quality))
            }
            Self::LargeValues {
                scope,
                quality,
                bytes,
            } => {
                let (quality, kb) = (describe_link(quality), bytes / 1000);
                write!(formatter, "{scope}: {quality}, with puts of {kb} kB")
            }
            Self::Kill { who } => write!(formatter, "{who} is killed"),
            Self::CrashLoop { who, every_ms } => {
                write!(formatter, "{who} is killed every {every_ms} ms")
            }
            Self::PowerCut { who } => {
                write!(formatter, "{who} loses power")
            }
            Self::Pause { who } => write!(formatter, "{who} is paused"),
            Self::RollingRestart => formatter.write_str("members restart one at a time"),
            Self::CatchUp {
                away_ms, strikes, ..
            } => write!(
                formatter,
                "a follower is away for {away_ms} ms at a time, and while it is sent a snapshot {strikes}"
            ),
            Self::Throttle { who, percent } => {
                write!(formatter, "{who} has {percent}% of a core")
            }
            Self::Members { change } => formatter.write_str(match change {
                Change::GrowAndShrink => "a member joins, votes and leaves",
                Change::Replace => "a follower is lost and replaced",
                Change::RemoveLeader => "the leader is removed and replaced",
            }),
            Self::Destroy { machines: 1, .. } => {
                formatter.write_str("a voter dies for good, and an empty machine joins")
            }
            Self::Destroy { machines, .. } => write!(
                formatter,
                "{machines} voters die for good, one after another, and as many empty machines join"
            ),
            Self::Stutter { pause_ms, run_ms } => write!(
                formatter,
                "a follower is killed, and the others are paused for {pause_ms} ms of each {} ms",
                pause_ms + run_ms
            ),
            Self::Transfer { every_ms } => {
                write!(formatter, "leadership is transferred every {every_ms} ms")
            }
            Self::Bounce { delay_ms } => {
                write!(
                    formatter,
                    "leadership bounces past a follower that is {delay_ms} ms away"
                )
            }
            Self::SlowConsumers { watchers } => {
                write!(formatter, "{watchers} watchers do not read")
            }
            Self::Disk { who, trouble } => write!(formatter, "{who} has a disk {trouble}"),
            Self::DamageRunning { what, how } => {
                write!(formatter, "one member keeps running, and {how} {what}")
            }
            Self::BadSector => formatter
                .write_str("one member is killed, and a sector of its state becomes unreadable"),
            Self::OldDisk => formatter
                .write_str("one member is killed, and returns with an old image of its disk"),
            Self::OverQuota => {
                formatter.write_str("the data exceeds the quota, until an operator makes room")
            }
            Self::Greedy => formatter.write_str("large calls fill the members' memory"),
            Self::Defragment => formatter.write_str("members are defragmented"),
            Self::Nothing => formatter.write_str("faults stay outside a random majority"),
            Self::Diverge => formatter.write_str("the states of a minority diverge"),
            Self::Damage { who, what, how } => {
                write!(formatter, "{who} is killed, and {how} {what}")
            }
            Self::Clock {
                who,
                offset_ms,
                rate_per_mille,
            } => {
                write!(formatter, "{who} has a clock that is {offset_ms:+} ms off")?;
                match rate_per_mille {
                    0 => Ok(()),
                    rate => write!(formatter, " and runs {rate:+} thousandths too fast"),
                }
            }
        }
    }
}

impl fmt::Display for Interruption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Receiver => "it is killed",
            Self::PowerOfReceiver => "it loses power",
            Self::Sender => "the leader is killed",
            Self::Link => "it is cut off again",
        })
    }
}

impl fmt::Display for DiskFault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Slow { ms } => return write!(formatter, "that syncs within {ms} ms"),
            Self::NearlyFull { free_mib } => {
                return write!(formatter, "with only {free_mib} MiB free");
            }
            Self::ReadError => "that fails to read",
            Self::Full => "without space",
            Self::WriteError => "that fails to write",
            Self::SyncError => "that fails to sync",
            Self::Hang => "that hangs",
        })
    }
}

/// Describes a link's state, such as "20 ms, up to 10 ms more, 5.0% lost".
pub fn describe_link(quality: &LinkState) -> String {
    let mut words = Vec::new();
    match quality.cut {
        Some(Cut::Drop) => words.push("cut".to_owned()),
        Some(Cut::Reset) => words.push("reset".to_owned()),
        Some(Cut::NewOnly) => words.push("no new connections".to_owned()),
        Some(Cut::Closed) => words.push("closed port".to_owned()),
        Some(Cut::NewRefused) => words.push("new connections fail".to_owned()),
        None => {}
    }
    if quality.lookup_ms > 0 {
        words.push(format!("name lookups take {} ms", quality.lookup_ms));
    }
    if quality.delay_ms > 0 {
        words.push(format!("{} ms", quality.delay_ms));
    }
    if quality.jitter_ms > 0 {
        words.push(format!("up to {} ms more", quality.jitter_ms));
    }
    if quality.loss_per_mille > 0 {
        let (whole, tenth) = (quality.loss_per_mille / 10, quality.loss_per_mille % 10);
        words.push(format!("{whole}.{tenth}% lost"));
    }
    if quality.duplicate_per_mille > 0 {
        let tenths = quality.duplicate_per_mille;
        words.push(format!("{}.{}% come twice", tenths / 10, tenths % 10));
    }
    if quality.reorder_per_mille > 0 {
        let tenths = quality.reorder_per_mille;
        words.push(format!("{}.{}% are overtaken", tenths / 10, tenths % 10));
    }
    if let Some(rate) = quality.rate {
        words.push(format!("{} kB/s", rate / 1000));
    }
    if let Some(largest) = quality.largest {
        words.push(format!("nothing over {largest} bytes passes"));
    }
    words.join(", ")
}
