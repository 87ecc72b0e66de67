//! The names in a data directory. They are here, and not in `src/directory/`, because the log and the state need theirs too.

use std::path::{Path, PathBuf};

/// A file or directory in a data directory, or the beginning of its name. Those from `Lock` on are inside `member`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layout {
    /// A member's files.
    Member,
    /// Where new data is assembled. The last step renames it to `member`.
    Restoring,
    /// A removed member's data, kept until its successor can vote. The member's ID follows.
    Removed,
    /// The files of the etcd that this member replaced, untouched.
    Etcd,
    /// Self-signed certificates.
    Fixtures,
    /// Locked while a member or a restore runs.
    Lock,
    /// The cluster, the member, its incarnation, and whether it can vote.
    Identity,
    /// Empty, and the incarnation follows. Copying one directory over another leaves two, which reveals the mix-up.
    Owner,
    /// A file where etcd expects a directory. An etcd that is started here exits, instead of serving an empty cluster.
    EtcdGuard,
    /// The incarnations of the peers.
    Peers,
    /// The Raft log.
    Log,
    /// A second copy of the log's vote.
    Vote,
    /// How far the log is known to have reached.
    Seal,
    /// The term in which the log's last write was torn.
    Torn,
    /// RocksDB's files. A number follows.
    State,
    /// Names the state that is in use.
    CurrentState,
    /// A state that was copied for a repair. The donor's ID follows.
    Fetched,
    /// A replaced state, until its alarm is disarmed.
    Diverged,
    /// Checkpoints of the state.
    Snapshots,
    /// How far the log is known to be committed.
    Committed,
    /// A copy of the state's description of its history.
    History,
    /// The timestamps of revisions.
    Times,
    /// The record of repairs.
    Repairs,
    /// How the last runs ended.
    Runs,
    /// When the week of an upgrade began, and a hold. The feature level and `.json` follow.
    Upgrade,
    /// The plan of an automatic restore. It is empty until there is a plan, and stays after the restore.
    RestorePlan,
    /// The revocations that the client port has seen.
    RevokedClients,
    /// The revocations that the peer port has seen.
    RevokedPeers,
    /// Empty. The archive was down at the first start, so its revocations must still be read.
    UnreadRevocations,
    /// Only takes up space, which a full disk gets back.
    Ballast,
    /// Shows that the file system's quota has been hit.
    OverQuota,
    /// A client port for operators, while the member runs.
    AdminSocket,
}

impl Layout {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Restoring => "member.restoring",
            Self::Removed => "member.removed.",
            Self::Etcd => "member.etcd",
            Self::Fixtures => "fixtures",
            Self::Lock => "LOCK",
            Self::Identity => "identity.json",
            Self::Owner => "owner-",
            Self::EtcdGuard => "snap",
            Self::Peers => "peers.json",
            Self::Log => "log",
            Self::Vote => "vote",
            Self::Seal => "seal",
            Self::Torn => "torn",
            Self::State => "state-",
            Self::CurrentState => "state.current",
            Self::Fetched => "fetched-",
            Self::Diverged => "diverged",
            Self::Snapshots => "snapshot",
            Self::Committed => "committed",
            Self::History => "history",
            Self::Times => "times",
            Self::Repairs => "repairs.json",
            Self::Runs => "runs.json",
            Self::Upgrade => "upgrade",
            Self::RestorePlan => "auto-restore.json",
            Self::RevokedClients => "revoked-client",
            Self::RevokedPeers => "revoked-peer",
            Self::UnreadRevocations => "revocations-unread",
            Self::Ballast => "ballast",
            Self::OverQuota => "over-quota",
            Self::AdminSocket => "admin.sock",
        }
    }

    /// The path in this data directory.
    pub fn under(self, data_dir: impl AsRef<Path>) -> PathBuf {
        match self < Self::Lock {
            true => data_dir.as_ref().join(self),
            false => data_dir.as_ref().join(Self::Member).join(self),
        }
    }
}

impl AsRef<Path> for Layout {
    fn as_ref(&self) -> &Path {
        Path::new(self.name())
    }
}
