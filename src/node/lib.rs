//! A running member: reads, writes, leases, watches and membership.
//!
//! [`Node`] holds the parts that the API calls: `node.reads.range(…)`, `node.writes.propose(…)`. Their tasks and
//! consensus all run on one thread, Raft's loop. A client's call can come from another thread.
//!
//! Each row uses only the rows above it. In each directory, `api` defines the part that the API calls.
//!
//! | module | contents |
//! |---|---|
//! | [`error`] [`meters`] [`majority`] [`conflict`] | errors; metrics; which members disagree with the majority; what to do about two histories |
//! | [`schedule`] | runs periodic checks |
//! | [`accounts`] [`pacing`] | what each client uses; slows down a flood of requests |
//! | [`coalesce`] | joins small messages on the client port and the peer port, so that they keep up beside a list |
//! | [`disk_budget`] | the disk's reserve, the ballast file, and space for deletes |
//! | [`replica`] | what this member knows without asking another |
//! | [`rounds`] [`barrier`] [`missed_leaders`] | batched queries to the leader; the read barrier; when to stop chasing the leader |
//! | [`availability`] | whether this member can serve its clients, and the refusal if not |
//! | [`read`] | ranges, browsing, hashes and backups |
//! | [`propose`] | commands into the log, in batches; alarms and the quota |
//! | [`prefix_quotas`] | setting and removing the quotas of prefixes |
//! | [`leases`] | grants, renewals and expiry |
//! | [`auth`] | authentication: tokens, passwords, certificates |
//! | [`watch`](mod@watch) | streams of watchers |
//! | [`membership`] | membership changes and leadership transfer |
//! | [`upgrade`] | raises the feature level, a week after an upgrade |
//! | [`times`] [`archive_monitor`] [`inspection`] | revision timestamps; archive lag; data for the status page |
//! | [`compactor`] | frees the space of compacted revisions |
//! | [`lifecycle`] | the first start, joining; consensus from start to close |
//! | [`handle`] | [`Node`] |
//! | [`queues`] [`archive`] [`upkeep`] | queue levels; uploading the log; the table of periodic checks |
//!
//! **Requests reach the leader in three ways.**
//!
//! * Read barriers and lease queries are safe to repeat ([`rounds`]). All waiting requests go out as one round, which
//!   is resent to the next leader if there is no response.
//! * Commands are not safe to repeat ([`propose`]). A batch is sent again only if this member's log proves that it was
//!   lost. Several batches can be in flight, and the leader merges the batches of all members.
//! * A membership change is sent on its own, and can itself transfer leadership ([`membership`]).
//!
//! All three wait for the next leader with [`rounds::next_leader`].
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

mod accounts;
mod archive;
mod archive_monitor;
mod auth;
mod availability;
mod barrier;
mod coalesce;
mod compactor;
mod conflict;
mod disk_budget;
mod error;
mod handle;
mod inspection;
mod leases;
mod lifecycle;
mod majority;
mod membership;
mod meters;
mod missed_leaders;
mod pacing;
mod prefix_quotas;
mod propose;
mod queues;
mod read;
mod replica;
mod rounds;
mod schedule;
mod times;
mod upgrade;
mod upkeep;
mod watch;

pub use accounts::{
    Accounts, Client, ConnectionAccount, CountedWatcher, Holdings, Load, Recent, WINDOW_SECONDS,
    host,
};
pub use archive::ArchiveTask;
pub use archive_monitor::{ArchiveMonitor, ArchiveStatus};
pub use auth::{Authenticator, Credentials, Login, check_tokens};
pub use availability::{Availability, AvailabilityWatch};
pub use coalesce::Coalesced;
pub use compactor::Compactor;
pub use conflict::conflict_text;
pub use error::NodeError;
pub use handle::Node;
pub use inspection::{Inspector, Observation, PendingInspections, Reporter};
pub use leases::{LeaseOverview, LeaseSummary, Leases, TimeToLive};
pub use lifecycle::{
    Candidate, Ended, Pages, PeerPort, PodCheck, Progress, Running, Startup, Wiring, disk_advice,
    run,
};
pub use membership::{
    LostVote, Member, Membership, MoveFailure, REPLICAS_MAX, Reconfiguration, ReconfigureError,
    Reconfigurer, Refused, Rules, Tolerance, has_failed_recently, has_outdated_urls, proof,
    tolerance,
};
pub use meters::NodeMeters;
pub use prefix_quotas::{PrefixQuotas, QuotaError};
pub use propose::{Requester, Reserving, Ticket, Writes};
pub use queues::QueueLevel;
pub use quorate_directory::Deployment;
pub use read::{
    Backup, BackupFailure, BackupFormat, Backups, ChangesQuery, Hashes, Level, MassDeletions,
    PastChange, PastPut, PrefixUsage, RangeStream, ReadLimits, Reads,
};
pub use replica::{MemberIdentity, NodeStatus, Replica};
pub use times::{Note, Times};
pub use upgrade::{MemberBuild, Upgrade, UpgradeError, UpgradeOverview, UpgradeStatus};
pub use upkeep::{Upkeep, wait_for_room};
pub use watch::{EventReader, WatchStream, Watches};
