//! Manual restores that don't reach all members at once.

use super::Story;
use super::life::TIMEOUT;
use crate::cluster::members::wait_serving;
use anyhow::{Result, ensure};
use rand::Rng;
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

    /// Restores and starts all members. `restore` fills one member's disk.
    pub(super) fn restore_all(
        &mut self,
        restore: impl Fn(&Self, usize) -> Result<()>,
    ) -> Result<()> {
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
        self.tell("n3 is restored too");
        restore(self, LAST)?;
        self.start(LAST..=LAST)
    }

    fn serves(&mut self, nodes: &[usize], within: Duration) -> Result<bool> {
        let (mut cluster, nodes) = (self.world.cluster(), nodes.to_vec());
        self.world
            .run(async move { wait_serving(&mut cluster, &nodes, within).await.is_ok() })
    }
}
