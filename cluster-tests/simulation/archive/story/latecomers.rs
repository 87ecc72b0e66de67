//! Manual restores that don't reach all members at once.

use super::life::TIMEOUT;
use super::{Story, contents};
use anyhow::{Result, ensure};
use lab_runs::cluster::members::wait_serving;
use quorate_archive::ArchiveLine;
use rand::RngExt;
use std::time::Duration;

/// The member that is late.
const LAST: usize = 3;
/// How long a member with a disk from before the restore is watched.
const WATCHED: Duration = Duration::from_secs(4);

impl Story {
    /// Keeps an image of the last member's disk, which may come back in the next life.
    pub(super) fn keep_last_disk(&mut self) -> Result<()> {
        if self.nodes >= LAST {
            self.lost_disk = Some(self.world.image_of(LAST)?);
        }
        Ok(())
    }

    /// Restores and starts all members. `restore` fills one member's disk from the timeline `source`.
    pub(super) fn restore_all(
        &mut self,
        source: ArchiveLine,
        restore: impl Fn(&Self, usize) -> Result<()>,
    ) -> Result<()> {
        let oldest_base = self.oldest_base(source)?;
        let has_latecomer = self.nodes >= LAST && self.random.random_bool(0.5);
        let early = self.nodes - usize::from(has_latecomer);
        (1..=early).try_for_each(|node| restore(self, node))?;
        self.start(1..=early)?;
        if !has_latecomer {
            return Ok(());
        }
        self.tell("n3 is late");
        ensure!(self.serves(&[1, 2], TIMEOUT)?, "n1 and n2 wait for n3");
        if self.random.random_bool(0.5) {
            self.tell("n1 loses power, and starts again");
            self.world.kill(1, true)?;
            self.start(1..=1)?;
        }
        if let Some(image) = self
            .lost_disk
            .take()
            .filter(|_| self.random.random_bool(0.5))
        {
            self.tell("n3 starts with its disk from before the restore");
            self.world.go_back_to(LAST, &image)?;
            self.start(LAST..=LAST)?;
            ensure!(!self.serves(&[LAST], WATCHED)?, "n3 serves its old data");
            ensure!(self.serves(&[1, 2], TIMEOUT)?, "n3 has stopped the others");
            self.world.wipe(LAST)?;
        }
        if self.oldest_base(source)? == oldest_base {
            self.tell("n3 is restored too");
            restore(self, LAST)?;
        } else {
            self.tell("n3 starts empty, because retention has deleted from the backup");
        }
        self.start(LAST..=LAST)
    }

    fn oldest_base(&self, line: ArchiveLine) -> Result<Option<u64>> {
        let contents = contents::current(&self.bucket)?;
        Ok(contents
            .get(&line)
            .and_then(|it| it.first_base)
            .map(|it| it.index))
    }

    fn serves(&mut self, nodes: &[usize], within: Duration) -> Result<bool> {
        let (mut cluster, nodes) = (self.world.cluster(), nodes.to_vec());
        self.world
            .run(async move { wait_serving(&mut cluster, &nodes, within).await.is_ok() })
    }
}
