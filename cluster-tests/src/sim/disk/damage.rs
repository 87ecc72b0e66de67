//! Damage to the files of a member that is down.

use super::syncs::unseen;
use super::{MEMBER, SimDisk};
use quorate::env::Disk;
pub use quorate_rig::damage::{Damage, Part};
use quorate_rig::damage::{block, spot};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use std::io;
use std::path::Path;

impl SimDisk {
    /// Damages one file of a stopped member, and describes the damage. Returns `None` if there is no such file or it
    /// can't be read.
    pub fn damage(&self, part: Part, damage: Damage, random: &mut StdRng) -> Option<String> {
        let done = match part {
            Part::Log => self.damage_in_memory(Path::new("log"), part, damage, random),
            Part::SmallFiles => self.damage_in_memory(Path::new(""), part, damage, random),
            Part::State | Part::Snapshot => {
                unseen(|| damage.strike(&self.root().join(MEMBER), part, random))
            }
        };
        done.ok()?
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
        let Some(name) = names.filter(|it| part.includes(it)).choose(random) else {
            return Ok(None);
        };
        let path = member.join(&name);
        let bytes = memory.bytes(&path)?;
        let (at, bit) = spot(&bytes, random);
        match damage {
            Damage::Flip => memory.flip(&path, at, 1 << bit)?,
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
