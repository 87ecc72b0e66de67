//! `member/committed`: a recent log position that is known to be committed.
//!
//! A crash rolls the state back to its last flush, and normally the leader says how much of the log to replay. A sole
//! surviving member has no leader, so without this file operators would read and back up old data. Raft does not depend
//! on the file: it is rarely synced, and it is ignored if it is missing or damaged.

use quorate_base::env::Disk;
use quorate_base::env::disk::{read_file, write_file_durably};
use quorate_base::layout::Layout;
use quorate_base::types::Position;
use std::io;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

pub fn read(disk: &dyn Disk, path: &Path) -> Option<Position> {
    decode(&read_file(disk, path).ok()??)
}

/// Durably marks an entry as committed although no leader has committed it. The next start then applies it before it
/// accepts anything from a leader.
pub fn set(disk: &dyn Disk, member_dir: &Path, position: Position) -> io::Result<()> {
    write_file_durably(disk, &member_dir.join(Layout::Committed), &encode(position))
}

/// Doesn't sync.
pub fn write(disk: &dyn Disk, path: &Path, position: Position) -> io::Result<()> {
    let file = disk.open(path).or_else(|_| disk.create(path))?;
    file.write_all_at(&encode(position), 0)
}

fn encode(position: Position) -> Vec<u8> {
    let mut bytes = [position.term, position.index]
        .map(u64::to_le_bytes)
        .concat();
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Position> {
    let (term, rest) = bytes.split_first_chunk()?;
    let position = Position {
        term: u64::from_le_bytes(*term),
        index: u64::from_le_bytes(*rest.first_chunk()?),
    };
    (encode(position) == bytes).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_or_damaged_commit_position_is_ignored() {
        let position = Position { term: 3, index: 77 };
        let bytes = encode(position);
        assert_eq!(decode(&bytes), Some(position));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&bytes[..at])), (None, None));
        }
    }
}
