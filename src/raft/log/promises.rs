//! Files next to the log's directory that record the vote and the log's end, so that both survive damage to the log.
//!
//! * `vote` holds a copy of the vote and of the newest segment's number. The copy is durable before either value is
//!   relied on, so it is never behind. A vote that a repair has guessed is not copied.
//! * `seal` says how far the log is durable. It is written after each sync of the log, so it is never ahead. It is
//!   not synced itself, so it can be behind after a power failure. A bad record before that point is damage, and not
//!   a torn write.
//! * `torn` holds the member's term at the last power failure. Opening the log removes the other signs of that
//!   failure, so a second restart needs this file.

use super::entry::Vote;
use super::segment::Sequence;
use parking_lot::Mutex;
use quorate_base::env::disk::{read_unless_damaged, write_file_durably};
use quorate_base::env::{Disk, DiskFile};
use quorate_base::layout::Layout;
use quorate_base::types::Position;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const VOTE: &str = Layout::Vote.name();
const TORN: &str = Layout::Torn.name();
const SEAL: &str = Layout::Seal.name();
/// The vote file has the same record in two blocks.
const SECOND_SLOT_AT: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VoteCopy {
    pub(super) vote: Vote,
    pub(super) segment: Sequence,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Seal {
    pub(super) segment: Sequence,
    pub(super) offset: u64,
    pub(super) last: Option<Position>,
    /// The log was closed, so nothing follows in this segment.
    pub(super) is_final: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Promises {
    pub(super) copy: Option<VoteCopy>,
    /// Its segment number is 0 if there is no seal.
    pub(super) seal: Seal,
}

impl Promises {
    pub(super) fn read(disk: &dyn Disk, log_dir: &Path) -> io::Result<Self> {
        let votes = read(disk, &log_dir.with_file_name(VOTE))?;
        let slots = votes.chunks(SECOND_SLOT_AT).filter_map(VoteCopy::decode);
        Ok(Self {
            copy: slots.max_by_key(|it| (it.vote.term, it.segment)),
            seal: Seal::decode(&read(disk, &log_dir.with_file_name(SEAL))?).unwrap_or_default(),
        })
    }

    /// The segment and the offset that the log must reach.
    pub(super) fn end(&self) -> (Sequence, u64) {
        let begun = self.copy.map_or(0, |it| it.segment);
        (self.seal.segment, self.seal.offset).max((begun, 0))
    }
}

impl VoteCopy {
    fn encode(self) -> Vec<u8> {
        let slot = encode(&[self.vote.term, self.vote.node, self.segment.into()]);
        let mut bytes = slot.clone();
        bytes.resize(SECOND_SLOT_AT, 0);
        [bytes, slot].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [term, node, segment] = decode(bytes)?;
        Some(Self {
            vote: Vote {
                term,
                node,
                committed: false,
            },
            segment: segment.try_into().ok()?,
        })
    }
}

impl Seal {
    pub(super) fn open(disk: &dyn Disk, log_dir: &Path) -> io::Result<Box<dyn DiskFile>> {
        let path = log_dir.with_file_name(SEAL);
        disk.open(&path).or_else(|_| disk.create(&path))
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let (term, entries) = self.last.map_or((0, 0), |it| (it.term, it.index + 1));
        encode(&[
            self.segment.into(),
            self.offset,
            term,
            entries,
            self.is_final.into(),
        ])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [segment, offset, term, entries, is_final] = decode(bytes)?;
        Some(Self {
            segment: segment.try_into().ok()?,
            offset,
            last: entries.checked_sub(1).map(|index| Position { term, index }),
            is_final: is_final == 1,
        })
    }
}

pub(super) struct VoteFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    written: Mutex<Option<VoteCopy>>,
}

impl VoteFile {
    pub(super) fn new(disk: Arc<dyn Disk>, log_dir: &Path) -> Self {
        Self {
            disk,
            path: log_dir.with_file_name(VOTE),
            written: Mutex::default(),
        }
    }

    /// Whether the file already promises as much as `copy`. A committed vote in the same term needs no new write,
    /// because following an election's winner promises nothing more than having voted in that election.
    pub(super) fn covers(&self, copy: VoteCopy) -> bool {
        self.written.lock().is_some_and(|it| {
            (it.vote.term, it.segment) == (copy.vote.term, copy.segment)
                && (copy.vote.committed || it.vote.node == copy.vote.node)
        })
    }

    pub(super) fn keep(&self, copy: VoteCopy) -> io::Result<()> {
        if self.covers(copy) {
            return Ok(());
        }
        let mut written = self.written.lock();
        if let Err(error) = self.write(copy, written.is_none()) {
            // The log can do without a copy, as on a full disk. But it must not leave an outdated one.
            tracing::warn!(%error, "cannot write the second copy of the vote");
            if self.disk.exists(&self.path)? {
                self.disk.remove_file(&self.path)?;
            }
            self.sync_dir()?;
        }
        *written = Some(copy);
        Ok(())
    }

    /// Rewrites the file if it differs from what was last written. Returns its path if it was rewritten.
    pub(super) fn mend(&self) -> io::Result<Option<PathBuf>> {
        let written = self.written.lock();
        match *written {
            Some(copy) if read(&*self.disk, &self.path)? != copy.encode() => {
                self.write(copy, true).map(|()| Some(self.path.clone()))
            }
            _ => Ok(None),
        }
    }

    fn write(&self, copy: VoteCopy, is_first: bool) -> io::Result<()> {
        let (file, is_new) = match self.disk.open(&self.path) {
            Ok(file) => (file, false),
            Err(_) => (self.disk.create(&self.path)?, true),
        };
        let bytes = copy.encode();
        file.write_all_at(&bytes, 0)?;
        if is_first {
            file.set_len(bytes.len() as u64)?;
        }
        file.sync()?;
        if is_new { self.sync_dir() } else { Ok(()) }
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir(self.path.parent().unwrap_or(&self.path))
    }
}

/// Records that entries up to this term may have been dropped.
pub(super) fn note_torn(disk: &dyn Disk, log_dir: &Path, term: u64) {
    if let Err(error) = write_file_durably(disk, &log_dir.with_file_name(TORN), &encode(&[term])) {
        tracing::warn!(%error, "cannot record that the last write may be torn");
    }
}

pub(super) fn torn_term(disk: &dyn Disk, log_dir: &Path) -> Option<u64> {
    decode(&read(disk, &log_dir.with_file_name(TORN)).ok()?).map(|[term]| term)
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    Ok(read_unless_damaged(disk, path)?.unwrap_or_default())
}

fn encode(words: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::from_iter(words.iter().flat_map(|word| word.to_le_bytes()));
    bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
    bytes
}

fn decode<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let words = bytes
        .as_chunks()
        .0
        .first_chunk::<N>()?
        .map(u64::from_le_bytes);
    bytes.starts_with(&encode(&words)).then_some(words)
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_term_of_a_power_failure_is_readable() {
        let sample = include_bytes!("../../../tests/data/level-10/torn");
        assert_eq!(super::decode(sample), Some([1]));
    }
}
