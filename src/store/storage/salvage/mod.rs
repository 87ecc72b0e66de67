//! Copies the readable rows of a damaged engine by parsing its table files directly. RocksDB can't do this job: it
//! refuses to open a directory with a missing table or index, and it doesn't report which keys a bad block covers.
//!
//! The tables are copied from oldest to newest. A lost block may have held a newer version or a tombstone for any key
//! between the intact blocks on either side. That key range is therefore marked as unknown, and is called a hole. If a
//! newer table has a row for a key in a hole, the key is known again and is removed from the hole.

mod block;
mod holes;

pub use holes::Holes;

use super::table_sums::{Table, tables};
use super::{Engine, Error, Family, StateFile};
use block::{Block, block_at, salt};
use bytes::Bytes;
use holes::after;
use quorate_base::env::Disk;
use quorate_base::env::disk::{is_damage, read_file};
use quorate_base::types::{KeyRange, RangeEnd};
use std::cmp::Reverse;
use std::io;
use std::path::Path;

const SECTOR_BYTES: usize = 4096;

impl Engine {
    /// Copies the readable rows from `dir` into this engine, which must be empty. Returns each family's holes in the
    /// order of [`Family::ALL`], or `None` if the list of tables is lost. **Rows inside a hole are copied too, but may
    /// be outdated.** Blocks on disk I/O.
    pub fn salvage(&self, disk: &dyn Disk, dir: &Path) -> Result<Option<[Holes; 5]>, Error> {
        if let Err(newer @ Error::NewerFormat { .. }) = Self::check_format(dir) {
            return Err(newer);
        }
        let failed = |source| Error::Io {
            action: "read its files",
            path: dir.to_owned(),
            source,
        };
        let manifest = StateFile::manifest(dir).and_then(|it| read_file(disk, &it));
        let manifest = unless_lost(manifest)
            .map_err(failed)?
            .flatten()
            .unwrap_or_default();
        // Like RocksDB, ignore a flush that is recorded for only some of the families.
        let listed = tables(&manifest).and_then(|it| tables(&manifest[..it.atomic_bytes]));
        let Some(listed) = listed
            .ok()
            .filter(|it| it.families.len() >= Family::ALL.len())
        else {
            return Ok(None);
        };
        let mut live = Vec::from_iter(&listed.live);
        live.sort_by_key(|(_, it)| age(it));
        let mut holes = <[Holes; 5]>::default();
        for (name, table) in live {
            let named = listed.families.get(&table.family).map(Vec::as_slice);
            let Some(family) = Family::ALL
                .into_iter()
                .find(|it| named == Some(it.name().as_bytes()))
            else {
                return Ok(None);
            };
            let bytes =
                unless_lost(read_around_bad_sectors(disk, &dir.join(name))).map_err(failed)?;
            self.copy_table(
                family,
                table,
                &bytes.unwrap_or_default(),
                &mut holes[family.position()],
            )?;
        }
        Ok(Some(holes))
    }

    fn copy_table(
        &self,
        family: Family,
        table: &Table,
        bytes: &[u8],
        holes: &mut Holes,
    ) -> Result<(), Error> {
        let salt = salt(bytes);
        let is_intact = |block: &Block| {
            Some(block.salt) == salt
                && block.rows.iter().all(|it| {
                    table.keys.contains(&it.key) && table.sequences.contains(&it.sequence)
                })
        };
        let through = |start: &Bytes, last: &[u8]| KeyRange {
            start: start.clone(),
            end: RangeEnd::Before(after(last)),
        };
        // Keys below `next` have already been copied or marked as lost.
        let (mut at, mut next) = (0, Bytes::copy_from_slice(table.keys.start()));
        while next[..] <= table.keys.end()[..]
            && let Some((start, block)) =
                (at..bytes.len()).find_map(|it| Some((it, block_at(bytes, it).filter(is_intact)?)))
        {
            // If damaged bytes were skipped, the hole extends through this block's first key. A key's versions are
            // stored newest first and can span blocks, so the damaged block may have held a newer version of that key.
            let gap = block
                .rows
                .first()
                .filter(|_| start != at)
                .map(|it| through(&next, &it.key));
            let mut batch = self.batch();
            for row in &block.rows {
                if row.key[..] < next[..] {
                    continue;
                }
                match &row.value {
                    Some(value) => batch.put(family, &row.key, value),
                    None => batch.delete(family, &row.key),
                }
                holes.set_key(&row.key, false);
                next = after(&row.key);
            }
            self.write(batch)?;
            if let Some(gap) = gap {
                holes.set(&gap, true);
            }
            at = block.end;
        }
        holes.set(&through(&next, table.keys.end()), true);
        Ok(())
    }
}

/// Sorts tables so that a key's newer version comes later. Sequence numbers do that only in level 0. In the other
/// levels, RocksDB can end a table between two versions of a key, and the table with the lower keys has the newer one.
fn age(table: &Table) -> impl Ord + use<'_> {
    let keys = (table.level > 0).then(|| (table.keys.start(), table.keys.end()));
    (Reverse((table.level, keys)), *table.sequences.end())
}

fn unless_lost<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if is_damage(&error) || error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Reads a whole file, leaving zeros in place of unreadable sectors.
fn read_around_bad_sectors(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open_to_read(path)?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    for (sector, at) in bytes
        .chunks_mut(SECTOR_BYTES)
        .zip((0..).step_by(SECTOR_BYTES))
    {
        // Try the page cache first, because it may still have a sector that has gone bad. If that fails, bypass the
        // cache, because a cached read also fails for the neighbors of a bad sector.
        if unless_lost(file.read_exact_at(sector, at))?.is_none()
            && let Some(read) = unless_lost(file.read_uncached_at(sector.len(), at))?
        {
            sector.copy_from_slice(&read);
        }
    }
    Ok(bytes)
}
