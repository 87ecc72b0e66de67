//! The NOSPACE alarm that a member raises for its disk, and clears again.
//!
//! The log doesn't record why an alarm was raised, so the member creates an empty marker file when it raises one for
//! its disk. An alarm that was already active was raised by the quota or by an operator, and is left alone.

use crate::availability::Availability;
use crate::{Node, NodeError};
use quorate_base::env::{Disk, Worker};
use quorate_base::layout::Layout;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::time::Instant;

const FILE: &str = "disk-alarm";

pub(super) struct DiskAlarm<'n> {
    node: &'n Node,
    disk: Arc<dyn Disk>,
    worker: Worker,
    member_dir: PathBuf,
    raised: Option<Raised>,
}

struct Raised {
    /// Whether the alarm has appeared in the local state. Until then, the command that raises it may still be in
    /// flight.
    was_seen: bool,
    /// The quota's attempt counter when the alarm was raised. If the counter changes, the quota has raised the same
    /// alarm.
    quota_attempts: u64,
}

impl<'n> DiskAlarm<'n> {
    pub(super) fn new(
        node: &'n Node,
        disk: Arc<dyn Disk>,
        worker: Worker,
        data_dir: &Path,
    ) -> Self {
        Self {
            node,
            disk,
            worker,
            member_dir: data_dir.join(Layout::Member),
            raised: None,
        }
    }

    pub(super) async fn load(&mut self) -> Result<(), NodeError> {
        let exists = self.on_disk(|disk, dir| disk.exists(&dir.join(FILE)));
        self.raised = (exists.await? == Some(true)).then_some(Raised {
            was_seen: true,
            quota_attempts: 0,
        });
        Ok(())
    }

    pub(super) fn is_raised(&self) -> bool {
        self.raised.is_some()
    }

    fn is_on(&self) -> bool {
        let alarm = self.node.writes.alarms.own_no_space();
        self.node.replica.alarms().contains(alarm)
    }

    pub(super) async fn raise(&mut self, deadline: Instant) -> Result<(), NodeError> {
        let alarms = &self.node.writes.alarms;
        if self.is_on() {
            return Ok(());
        }
        // Catch up and check again, because a member that was on standby may have missed an alarm that an operator
        // raised.
        let quota_attempts = alarms.quota_attempts();
        self.node.availability.barrier.wait(deadline).await?;
        if self.is_on() {
            return Ok(());
        }
        let raised = Raised {
            was_seen: false,
            quota_attempts,
        };
        // Write the marker file before raising the alarm. Otherwise a crash in between would leave an alarm that is
        // never cleared.
        if self.raised.replace(raised).is_none() {
            self.on_disk(|disk, dir| store(disk, dir, true)).await?;
        }
        let why = "disk space is low";
        alarms.raise(alarms.own_no_space(), why, deadline).await
    }

    pub(super) async fn clear(&mut self, deadline: Instant) -> Result<(), NodeError> {
        let why = "a majority of members has disk space again";
        let node = self.node;
        node.writes.alarms.clear_no_space(why, deadline).await?;
        self.forget().await?;
        // Wait until the change is applied here. This member may go on standby next, where it applies nothing, and it
        // would then keep reporting the alarm.
        node.reads.barrier(deadline).await.ok();
        Ok(())
    }

    /// Forgets an alarm that an operator has disarmed, so that a later one is not mistaken for it.
    pub(super) async fn forget_if_disarmed(&mut self) -> Result<(), NodeError> {
        // While a member replays the log, its state shows past alarms, so only trust the state once the member serves.
        let is_current = self.node.availability.now() == Availability::Serving;
        let is_on = self.is_on();
        let Some(raised) = &mut self.raised else {
            return Ok(());
        };
        raised.was_seen |= is_current && is_on;
        if (is_current && raised.was_seen && !is_on)
            || raised.quota_attempts != self.node.writes.alarms.quota_attempts()
        {
            self.forget().await?;
        }
        Ok(())
    }

    async fn forget(&mut self) -> Result<(), NodeError> {
        self.raised = None;
        self.on_disk(|disk, dir| store(disk, dir, false)).await?;
        Ok(())
    }

    /// Runs `job` on the disk worker. An I/O error is only logged, because the alarm must still be raised when the disk
    /// has no space even for the marker file.
    async fn on_disk<T: Send + 'static>(
        &self,
        job: fn(&dyn Disk, &Path) -> io::Result<T>,
    ) -> Result<Option<T>, NodeError> {
        let (disk, dir) = (self.disk.clone(), self.member_dir.clone());
        let outcome = self.worker.run(move || job(&*disk, &dir)).await;
        let outcome = outcome.map_err(|_| NodeError::Stopped)?;
        if let Err(error) = &outcome {
            tracing::warn!(%error, file = FILE, "cannot access the record of the disk's NOSPACE alarm");
        }
        Ok(outcome.ok())
    }
}

fn store(disk: &dyn Disk, dir: &Path, is_raised: bool) -> io::Result<()> {
    let file = dir.join(FILE);
    match (disk.exists(&file)?, is_raised) {
        (false, true) => disk.create(&file)?.sync()?,
        (true, false) => disk.remove_file(&file)?,
        _ => {}
    }
    disk.sync_dir(dir)
}
