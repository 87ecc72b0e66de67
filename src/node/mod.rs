//! Floor 5: a member at work. Tasks, time, leadership, limits.
//!
//! [`Node`] holds the parts that the API calls: `node.reads.range(…)`, `node.writes.propose(…)`. They live on the API's
//! runtime. Consensus has its own runtime, which [`lifecycle`] runs, and a batch of commands crosses between the two as one
//! message.
//!
//! Each row uses only the rows above it. In a directory, `api` defines the part.
//!
//! | module | what |
//! |---|---|
//! | [`error`] [`meters`] [`majority`] | errors; metrics; which members disagree with the majority |
//! | [`replica`] | what this member knows without asking another |
//! | [`rounds`] [`barrier`] | questions that only the leader can answer; the one before a linearizable read |
//! | [`availability`] | whether this member can serve its clients, and the refusal if not |
//! | [`read`] | ranges, browsing, hashes and backups |
//! | [`propose`] | commands into the log, in batches; alarms and the quota |
//! | [`leases`] | grants, renewals and expiry |
//! | [`rights`] | authentication: tokens, passwords, certificates |
//! | [`watch`](mod@watch) | streams of watchers |
//! | [`membership`] | membership changes and leadership transfer |
//! | [`times`] [`archive_monitor`] [`inspection`] | when each revision was the newest; what the archive lacks; what the status page shows |
//! | [`upkeep`] | routine work on Raft's side: snapshots, purging the log, freeing space |
//! | [`lifecycle`] | the data directory, the first start, joining; consensus from start to close |
//! | [`handle`] | [`Node`] |
//! | [`queues`] [`archive`] [`background`] | how full its queues are; the log in a bucket; tasks that use it as a client does |
//!
//! **Three ways to the leader.** Reads and questions about leases may be asked twice, so they share
//! one form ([`rounds`]): all that wait go as one round, and again to the next leader if there is no
//! answer. Commands may not: a batch whose outcome is unknown is reported, never repeated, several are
//! on their way at a time, and other members' batches join it ([`propose`]). A change of the membership
//! goes alone, and may itself move leadership ([`membership`]). All of them wait for the next leader in
//! the same way ([`rounds::next_leader`]).

mod archive;
mod archive_monitor;
mod availability;
mod background;
mod barrier;
mod error;
mod handle;
mod inspection;
mod leases;
mod lifecycle;
mod majority;
mod membership;
mod meters;
mod propose;
mod queues;
mod read;
mod replica;
mod rights;
mod rounds;
mod times;
mod upkeep;
mod watch;

pub use archive_monitor::{ArchiveMonitor, ArchiveStatus};
pub use availability::{Availability, AvailabilityWatch};
pub use background::BackgroundTasks;
pub use error::NodeError;
pub use handle::Node;
pub use inspection::{Inspector, Observation};
pub use leases::{KeptLease, LeaseOverview, Leases, TimeToLive};
pub use lifecycle::{
    Beginning, Founding, FoundingFlags, InitialCluster, Joining, Progress, Running, data_dir, run,
};
pub use membership::{
    Member, Membership, MoveFailure, Reconfiguration, ReconfigureError, Reconfigurer, Refused,
    Rules, first_eight, proof,
};
pub use meters::NodeMeters;
pub use propose::Writes;
pub use queues::QueueLevel;
pub use read::{
    Backup, BackupFailure, BackupFormat, Backups, ChangesQuery, Hashes, Level, MassDeletions,
    PastChange, PastPut, PrefixUsage, RangeStream, Reads,
};
pub use replica::{Identity, NodeStatus, Replica};
pub use rights::{Authenticator, Credentials, check_tokens};
pub use times::{Note, Times, write_times};
pub use upkeep::Compactor;
pub use watch::{WatchStream, Watches};
