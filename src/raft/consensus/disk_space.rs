//! Whether this member has free disk space. `node` monitors the disk and sets the state, and this module applies it to
//! Raft. A member on standby accepts no entries and doesn't campaign. It still votes, which needs no space.

use super::facade::Consensus;
use quorate_proto::peer::hello_response::Disk;
use std::sync::atomic::{AtomicU8, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    Enough,
    /// Space is low, but the cluster needs this member, so it still accepts entries.
    LowButNeeded,
    /// Space is low, and a majority of members have more.
    Standby,
}

/// A [`DiskSpace`] that threads share.
pub(super) struct SharedDiskSpace(AtomicU8);

impl Default for SharedDiskSpace {
    fn default() -> Self {
        Self(AtomicU8::new(DiskSpace::Enough as u8))
    }
}

impl SharedDiskSpace {
    fn load(&self) -> DiskSpace {
        let now = self.0.load(Ordering::Relaxed);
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

    pub fn set_disk_space(&self, disk_space: DiskSpace) {
        self.inner
            .disk_space
            .0
            .store(disk_space as u8, Ordering::Relaxed);
        self.raft()
            .runtime_config()
            .elect(disk_space != DiskSpace::Standby);
    }
}
