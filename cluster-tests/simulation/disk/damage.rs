//! Damage to a member's files.

use super::syncs::unseen;
use super::{MEMBER, SimDisk};
use quorate::env::Disk;
pub use quorate_fault_injection::damage::{Damage, Part};
use quorate_fault_injection::damage::{block, spot};
use quorate_store::mvcc::Head;
use quorate_store::storage::{BackgroundWork, Engine, EngineOptions, Family, keys};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

impl SimDisk {
    /// Damages one file, and describes the damage. Returns `None` if there is no such file or it
    /// can't be read.
    pub fn damage(&self, part: Part, damage: Damage, random: &mut StdRng) -> Option<String> {
        self.faults().note_damage();
        let done = match part {
            Part::Log => self.damage_in_memory(Path::new("log"), part, damage, random),
            Part::SmallFiles => self.damage_in_memory(Path::new(""), part, damage, random),
            Part::State | Part::Snapshot => {
                unseen(|| damage.strike(&self.root().join(MEMBER), part, random))
            }
        };
        done.ok()?
    }

    /// Makes the first sector of one of the state's tables unreadable.
    pub fn spoil_sector(&self, random: &mut StdRng) -> anyhow::Result<String> {
        let mut tables = Vec::new();
        for entry in self.state_dir()?.read_dir()? {
            let entry = entry?;
            let (name, metadata) = (entry.file_name(), entry.metadata()?);
            if Path::new(&name).extension().is_some_and(|it| it == "sst") {
                tables.push((name, metadata.ino()));
            }
        }
        tables.sort();
        let Some((name, inode)) = tables.choose(random) else {
            return Ok("there was nothing to damage".to_owned());
        };
        self.faults().set_bad_sector(*inode);
        Ok(format!("the first sector of {}", name.display()))
    }

    fn state_dir(&self) -> anyhow::Result<PathBuf> {
        let name = self
            .inner
            .memory
            .bytes(&Path::new(MEMBER).join("state.current"))?;
        Ok(self.root().join(MEMBER).join(str::from_utf8(&name)?.trim()))
    }

    /// Whether the member's state came from a peer, and no third member has agreed with it yet.
    pub fn has_unconfirmed_copy(&self) -> bool {
        let pins = self
            .inner
            .memory
            .bytes(&Path::new(MEMBER).join("peers.json"));
        pins.is_ok_and(|it| String::from_utf8_lossy(&it).contains("\"copy_of\""))
    }

    /// Changes the digest in a stopped member's state, as if a command had had a different effect on this member.
    pub fn diverge(&self) -> anyhow::Result<String> {
        let engine = Engine::open(
            &self.state_dir()?,
            &EngineOptions {
                background: BackgroundWork::Awaited,
                ..EngineOptions::small()
            },
        )?;
        let stored = engine
            .latest()
            .get(Family::Meta, keys::HEAD)?
            .map(|row| Head::decode(&row));
        let mut head = stored.transpose()?.unwrap_or_default();
        head.digest.changes = head.digest.changes.wrapping_add(1);
        let mut batch = engine.batch();
        batch.put(Family::Meta, keys::HEAD, &head.encode());
        engine.write(batch)?;
        engine.flush()?;
        Ok("its digest was changed".to_owned())
    }

    fn damage_in_memory(
        &self,
        dir: &Path,
        part: Part,
        damage: Damage,
        random: &mut StdRng,
    ) -> io::Result<Option<String>> {
        let (memory, member) = (&self.inner.memory, Path::new(MEMBER));
        let names = memory
            .list(&member.join(dir))?
            .into_iter()
            .map(|name| dir.join(name));
        let names = Vec::from_iter(names.filter(|it| part.includes(it)));
        // Prefer log segments with records. Damage to a segment that is only preallocated rarely tests anything.
        let has_records = |name| {
            memory
                .open(&member.join(name))
                .and_then(|it| it.read_vec_at(8, 4096))
                .is_ok_and(|it| it != [0; 8])
        };
        let weight = |name: &PathBuf| {
            if part == Part::Log && has_records(name.clone()) {
                10
            } else {
                1
            }
        };
        let Ok(name) = names.choose_weighted(random, weight).cloned() else {
            return Ok(None);
        };
        let path = member.join(&name);
        let bytes = memory.bytes(&path)?;
        let (at, bit) = spot(&bytes, random);
        match damage {
            Damage::Flip => memory.flip(&path, at, 1 << bit)?,
            // This form of the fault destroys the same bytes as the one below, and also makes them unreadable.
            Damage::ZeroBlock if part == Part::Log && self.faults().takes_other_form() => {
                memory.spoil_block(&path, at)?;
                return Ok(Some(
                    damage.describe(&name, at, bit) + ", and made it unreadable",
                ));
            }
            Damage::ZeroBlock => {
                for at in block(at, bytes.len() as u64) {
                    memory.flip(
                        &path,
                        at,
                        bytes[usize::try_from(at).map_err(io::Error::other)?],
                    )?;
                }
            }
            Damage::Truncate => memory.truncate(&path, at)?,
            Damage::Delete => {
                memory.remove_file(&path)?;
                memory.sync_dir(&member.join(dir))?;
            }
        }
        Ok(Some(damage.describe(&name, at, bit)))
    }
}
