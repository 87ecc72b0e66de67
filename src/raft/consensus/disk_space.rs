//! Whether this member has free disk space. `node` monitors the disk and sets the state, and this module applies it to
//! Raft. A member on standby accepts no entries and doesn't campaign. It still votes, which needs no space.

use super::facade::Consensus;
use quorate_proto::peer::hello_response::Disk;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    Enough,
    /// Space is low, but the cluster needs this member, so it still accepts entries.
    LowButNeeded,
    /// Space is low, and a majority of members have more.
    Standby,
}

/// A [`DiskSpace`] that threads share.
pub(super) struct SharedDiskSpace {
    state: AtomicU8,
    backlog_room: AtomicU64,
}

impl Default for SharedDiskSpace {
    fn default() -> Self {
        Self {
            state: AtomicU8::new(DiskSpace::Enough as u8),
            backlog_room: AtomicU64::new(u64::MAX),
        }
    }
}

impl SharedDiskSpace {
    fn load(&self) -> DiskSpace {
        let now = self.state.load(Ordering::Relaxed);
        let all = [DiskSpace::LowButNeeded, DiskSpace::Standby].into_iter();
        let mut others = all.filter(|disk_space| *disk_space as u8 == now);
        others.next().unwrap_or(DiskSpace::Enough)
    }
}

impl From<DiskSpace> for Disk {
    fn from(disk_space: DiskSpace) -> Self {
        match disk_space {
            DiskSpace::Enough => Self::HasRoom,
            DiskSpace::LowButNeeded => Self::IsFull,
            DiskSpace::Standby => Self::StandsBy,
        }
    }
}

impl Consensus {
    pub fn disk_space(&self) -> DiskSpace {
        self.inner.disk_space.load()
    }

    /// Limits how many more bytes of missed entries this member accepts. The NOSPACE alarm stops new writes, but not those
    /// that were committed before it.
    pub fn set_backlog_room(&self, bytes: u64) {
        self.inner
            .disk_space
            .backlog_room
            .store(bytes, Ordering::Relaxed);
    }

    /// Returns whether the bytes fit.
    pub(crate) fn take_backlog_room(&self, bytes: u64) -> bool {
        let shared = &self.inner.disk_space;
        let taken =
            shared
                .backlog_room
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |room| {
                    room.checked_sub(bytes)
                });
        if taken.is_err() {
            tracing::warn!("this member needs more disk space to catch up with the leader");
        }
        taken.is_ok()
    }

    pub fn set_disk_space(&self, disk_space: DiskSpace) {
        self.inner
            .disk_space
            .state
            .store(disk_space as u8, Ordering::Relaxed);
        self.raft()
            .runtime_config()
            .elect(disk_space != DiskSpace::Standby);
    }
}
