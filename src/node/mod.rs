//! Floor 5: a member at work. Tasks, time, leadership, limits.
//!
//! [`Node`] is what the API above sees: propose a command, read linearizably, ask who leads. It lives
//! on the API's runtime. Consensus lives on its own runtime, which [`lifecycle`] runs, and a batch of
//! commands crosses between the two as one message.
//!
//! | room | what |
//! |---|---|
//! | [`handle`] | [`Node`]: what it is made of, and what it knows of itself |
//! | [`availability`] | whether it can serve its clients, and the refusal if not |
//! | [`lifecycle`] | the data directory, the first start, joining; consensus from start to close |
//! | [`propose`] | commands into the log, in batches; alarms and the quota |
//! | [`read`] | linearizable reads; hashes and backups of the whole state |
//! | [`leases`] | who keeps the time of leases, renews them and ends them |
//! | [`membership`] | who is in the cluster, changes of it, handing over leadership |
//! | [`rights`] | who asks: tokens, passwords, certificates |
//! | [`watch`](mod@watch) | streams of watchers |
//! | [`background`] | what a member does without being asked: snapshots, compaction, checks |
//! | [`times`] | when which revision was the newest |
//! | [`rounds`] | questions that only the leader can answer, in rounds |
//! | [`inspection`] | what members say of themselves to people who look on |
//! | [`meters`] [`queues`] | what is counted; how full the queues are |
//!
//! In each room `api` holds the methods of [`Node`] that belong there.
//!
//! **Three ways to the leader.** Reads and questions about leases may be asked twice, so they share
//! one form ([`rounds`]): all that wait go as one round, and again to the next leader if there is no
//! answer. Commands may not: a batch whose outcome is unknown is reported, never repeated, several are
//! on their way at a time, and other members' batches join it ([`propose`]). A change of the membership
//! goes alone, and may itself move leadership ([`membership`]). All of them wait for the next leader in
//! the same way ([`rounds::next_leader`]).

mod availability;
mod background;
mod error;
mod handle;
mod inspection;
mod leases;
mod lifecycle;
mod membership;
mod meters;
mod propose;
mod queues;
mod read;
mod rights;
mod rounds;
mod times;
mod watch;

pub use availability::Availability;
pub use background::BackgroundTasks;
pub use error::NodeError;
pub use handle::{Identity, Node, NodeStatus};
pub use inspection::Seen;
pub use leases::{KeptLease, LeaseOverview, TimeToLive};
pub use lifecycle::{
    Beginning, Founding, FoundingFlags, InitialCluster, Joining, Progress, Running, data_dir,
    first_eight, run,
};
pub use membership::{
    Member, MoveFailure, Reconfiguration, ReconfigureError, Reconfigurer, Refused, Rules, proof,
};
pub use meters::NodeMeters;
pub use queues::QueueLevel;
pub use read::{
    Backup, BackupFailure, BackupFormat, ChangesQuery, Level, MassDeletions, PastChange, PastPut,
    PrefixUsage, RangeStream,
};
pub use rights::{Credentials, check_tokens};
pub use times::Note;
pub use watch::WatchStream;
