//! Whether this member has free disk space. `node` monitors the disk and sets the state, and this module applies it to
//! Raft. A member on standby accepts no entries and doesn't campaign. It still votes, which needs no space.

use super::facade::Consensus;
use parking_lot::Mutex;
use quorate_base::disk_space::Purpose;
use quorate_proto::peer::hello_response::Disk;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A member can always catch up on this many bytes, even if it is short of space. Otherwise it would stay behind after
/// every change of leader.
const SMALL_BACKLOG_BYTES: u64 = 2 << 20;
/// How long a refusal of entries is remembered. The leader resends refused entries well within this time.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    Enough,
    /// Space is low, but the cluster needs this member, so it still accepts entries.
    LowButNeeded,
    /// Space is low, and a majority of members have more.
    Standby,
}

impl DiskSpace {
    /// Selects the rule for how much free space is needed to receive a leader's snapshot.
    pub(crate) fn for_snapshot(self) -> Purpose {
        match self {
            Self::LowButNeeded => Purpose::SnapshotForQuorum,
            Self::Enough | Self::Standby => Purpose::Snapshot,
        }
    }
}

/// A [`DiskSpace`] that threads share.
pub(super) struct SharedDiskSpace {
    state: AtomicU8,
    backlog_room: AtomicU64,
    usable: AtomicU64,
    spare: AtomicU64,
    /// What is left of [`SMALL_BACKLOG_BYTES`] since the member was last up to date.
    allowance: AtomicU64,
    last_refusal: Mutex<Option<Instant>>,
}

impl Default for SharedDiskSpace {
    fn default() -> Self {
        Self {
            state: AtomicU8::new(DiskSpace::Enough as u8),
            backlog_room: AtomicU64::new(u64::MAX),
            usable: AtomicU64::new(u64::MAX),
            spare: AtomicU64::new(0),
            allowance: AtomicU64::new(SMALL_BACKLOG_BYTES),
            last_refusal: Mutex::default(),
        }
    }
}

impl SharedDiskSpace {
    fn admits(&self, bytes: u64, leaves_backlog: bool) -> bool {
        // Entries that bring the member up to date aren't limited, because they may hold the deletes that free space.
        if !leaves_backlog {
            self.allowance.store(SMALL_BACKLOG_BYTES, Ordering::Relaxed);
            return true;
        }
        let take = |left: u64| left.checked_sub(bytes);
        [&self.backlog_room, &self.allowance].into_iter().any(|it| {
            it.try_update(Ordering::Relaxed, Ordering::Relaxed, take)
                .is_ok()
        })
    }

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

    /// The part of the disk that other programs leave to this member, or `u64::MAX` if that isn't known.
    pub fn usable_disk_bytes(&self) -> u64 {
        self.inner.disk_space.usable.load(Ordering::Relaxed)
    }

    pub fn set_usable_disk_bytes(&self, bytes: u64) {
        self.inner.disk_space.usable.store(bytes, Ordering::Relaxed);
    }

    /// The free space beyond the disk's reserve.
    pub fn spare_disk_bytes(&self) -> u64 {
        self.inner.disk_space.spare.load(Ordering::Relaxed)
    }

    pub fn set_spare_disk_bytes(&self, bytes: u64) {
        self.inner.disk_space.spare.store(bytes, Ordering::Relaxed);
    }

    /// Whether this member stores these entries. `leaves_backlog` is true if more committed entries may follow them.
    pub(crate) fn admits_entries(&self, bytes: u64, leaves_backlog: bool) -> bool {
        if self.disk_space() == DiskSpace::Standby {
            return false;
        }
        let fits = self.inner.disk_space.admits(bytes, leaves_backlog);
        if !fits {
            *self.inner.disk_space.last_refusal.lock() = Some(Instant::now());
            tracing::warn!("this member needs more disk space to catch up with the leader");
        }
        fits
    }

    /// Whether this member is on standby, or has no room for the entries that it missed.
    pub fn refuses_entries(&self) -> bool {
        match self.disk_space() {
            DiskSpace::Enough => false,
            DiskSpace::Standby => true,
            DiskSpace::LowButNeeded => {
                let last = *self.inner.disk_space.last_refusal.lock();
                last.is_some_and(|it| it.elapsed() < REFUSAL_LIFETIME)
            }
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_may_use_the_reserve_only_if_the_quorum_needs_the_member() {
        let fits = |space: DiskSpace, mib: u64| space.for_snapshot().fits(mib << 20, 20 << 20);
        assert!(fits(DiskSpace::LowButNeeded, 12));
        assert!(!fits(DiskSpace::LowButNeeded, 13));
        assert!(!fits(DiskSpace::Standby, 1) && !fits(DiskSpace::Enough, 1));
    }

    #[test]
    fn member_without_room_can_catch_up_on_a_small_backlog_each_time() {
        let space = SharedDiskSpace::default();
        space.backlog_room.store(0, Ordering::Relaxed);
        for _ in 0..2 {
            let admitted = [(); 3].map(|()| space.admits(SMALL_BACKLOG_BYTES / 2, true));
            assert_eq!(admitted, [true, true, false]);
            assert!(space.admits(SMALL_BACKLOG_BYTES, false));
        }
    }
}
