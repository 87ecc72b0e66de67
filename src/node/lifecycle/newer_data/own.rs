//! Reads what a member knows about its cluster before it replays its log.

use quorate_archive::ArchiveLine;
use quorate_archive::origin::hash_peer_url;
use quorate_archive::succession::{OwnData, Reach};
use quorate_base::env::Disk;
use quorate_base::layout::Layout;
use quorate_base::types::Position;
use quorate_directory::commit_mark;
use quorate_directory::data_dir::DataDir;
use quorate_raft::log::SegmentedLog;
use quorate_raft::{Membership, Pins};
use quorate_store::mvcc::Restoration;
use quorate_store::state_machine::{Command, StateMachine, codec};
use std::io;

const READ_BYTES: usize = 8 << 20;

pub(in crate::lifecycle) struct Files<'a> {
    pub data_dir: &'a DataDir,
    pub log: &'a SegmentedLog,
    pub machine: &'a StateMachine,
    pub membership: &'a Membership,
    pub pins: &'a Pins,
}

impl Files<'_> {
    pub(super) fn own_data(&self, has_archive: bool) -> io::Result<OwnData> {
        let urls = self
            .membership
            .nodes()
            .flat_map(|(_, node)| &node.peer_urls);
        Ok(OwnData {
            cluster: self.data_dir.identity.cluster,
            // Ignore read errors, because the scrubber deals with damage.
            restoration: Restoration::of(&self.machine.store()).ok().flatten(),
            line: if has_archive { self.line()? } else { None },
            peers: urls.map(|url| hash_peer_url(url)).collect(),
            history: self.pins.account().logged,
        })
    }

    pub(super) fn reach(&self, disk: &dyn Disk) -> Reach {
        let applied = self
            .machine
            .applied()
            .unwrap_or(Position { term: 0, index: 0 });
        let last = self.log.state().last.filter(|it| it.index > applied.index);
        let marked = commit_mark::read(disk, &self.data_dir.member_dir.join(Layout::Committed));
        Reach {
            last: last.unwrap_or(applied),
            committed: marked.map_or(0, |it| it.index).max(applied.index),
            revision: self.machine.store().revision(),
        }
    }

    /// The cluster's archive timeline. This searches the unapplied log too, because after a crash the state may lack
    /// it.
    fn line(&self) -> io::Result<Option<ArchiveLine>> {
        let mut line = self.machine.store().archived().map(|it| it.line);
        let mut from = self.machine.applied().map_or(0, |it| it.index + 1);
        loop {
            let entries = self.log.read(from, u64::MAX, READ_BYTES)?;
            let Some(last) = entries.last() else {
                return Ok(line);
            };
            from = last.position.index + 1;
            // Raft's own entries aren't batches.
            let batches = entries
                .into_iter()
                .filter_map(|it| codec::decode_batch(it.payload).ok());
            for wanted in batches.flatten() {
                if let Command::Archived { archived, .. } = wanted.command {
                    line = archived.map(|it| it.line);
                }
            }
        }
    }
}
