//! Opens what a member holds on disk besides its log.

use super::damage::{Damaged, Journal};
use super::{file_system, open_files};
use anyhow::{Context, bail};
use quorate_base::disk_space::Purpose;
use quorate_base::env::{Env, process};
use quorate_base::knob::Knob;
use quorate_base::layout::Layout;
use quorate_base::mark::reached;
use quorate_base::memory::Budget;
use quorate_directory::data_dir::DataDir;
use quorate_raft::log::SegmentedLog;
use quorate_raft::{Snapshots, StateDir, discard_fetched, state_damage};
use quorate_store::state_machine::{StateMachine, StateOptions};
use quorate_store::storage::{BackgroundWork, Ballast, COMPACTION_BYTES_MAX, StateFile};
use std::io::ErrorKind;
use std::path::Path;
use tokio::sync::watch;

pub(super) struct State {
    pub(super) dir: StateDir,
    pub(super) machine: StateMachine,
    pub(super) snapshots: Snapshots,
}

impl State {
    /// Fails with [`Damaged`] if the state needs a repair.
    pub(super) fn open(
        env: &Env,
        member_dir: &Path,
        dir: StateDir,
        log: &SegmentedLog,
        journal: &Journal,
    ) -> anyhow::Result<Self> {
        let tables = dir.tables().context("cannot inspect the state")?;
        open_files::check(tables, process::open_files_max())?;
        let current = dir.current_or_first()?;
        match StateFile::manifest(&current) {
            Err(error)
                if error.kind() == ErrorKind::InvalidData && (tables > 0 || !log.is_pristine()) =>
            {
                bail!(Damaged(error.to_string()))
            }
            _ => {}
        }
        let machine = dir.open().map_err(|error| match state_damage(&current) {
            Ok(Some(damage)) if !log.is_pristine() => Damaged(damage).into(),
            _ => anyhow::Error::new(error).context("cannot open the state"),
        })?;
        if machine.applied() < log.state().purged {
            bail!(Damaged(format!(
                "{} has lost its newest writes",
                current.display()
            )));
        }
        discard_fetched(env.disk.as_ref(), member_dir)
            .context("cannot remove an unused copy of the state")?;
        let snapshots = open_snapshots(env, member_dir)?;
        if dir.lacks_hard_links() {
            reached("start-without-hard-links");
            snapshots.set_copied();
        }
        if !snapshots.is_label_true() {
            snapshots
                .discard()
                .context("cannot remove a damaged snapshot")?;
            journal.record_repair("the snapshot is damaged", "its state");
        }
        Ok(Self {
            dir,
            machine,
            snapshots,
        })
    }
}

pub(super) fn state_dir(
    env: &Env,
    data_dir: &DataDir,
    budget: Budget,
    in_use: watch::Sender<()>,
) -> StateDir {
    let mut options = StateOptions {
        hash_seed: env.randomness.next_u64(),
        in_use,
        ..StateOptions::default().within(budget)
    };
    if env.threads.is_inline() {
        options.engine.background = BackgroundWork::Awaited;
    }
    options.step_bytes =
        usize::try_from(Knob::StepBytes.or(options.step_bytes as u64)).unwrap_or(usize::MAX);
    // Start with compactions paused if space is short. The disk monitor resumes them once it knows that they fit.
    let free = env.disk.free_bytes(&data_dir.member_dir);
    options.engine.starts_paused =
        free.is_ok_and(|free| !Purpose::Rewrite.fits(COMPACTION_BYTES_MAX, free));
    if options.engine.starts_paused {
        reached("start-with-compactions-paused");
    }
    options.engine.ballast = Some(Ballast::new(env.disk.clone(), &data_dir.member_dir));
    options.engine.lacks_hard_links =
        !file_system::has_hard_links(env.disk.as_ref(), &data_dir.member_dir);
    options.engine.stagger_flushes(data_dir.identity.node);
    StateDir::new(data_dir.member_dir.clone(), env.disk.clone(), options)
}

pub(super) fn open_snapshots(env: &Env, member_dir: &Path) -> anyhow::Result<Snapshots> {
    Snapshots::open(
        member_dir.join(Layout::Snapshots),
        env.disk.clone(),
        env.randomness.clone(),
        env.threads.worker("snapshot")?,
    )
    .context("cannot open snapshots")
}
