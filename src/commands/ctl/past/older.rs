//! An old state of one range, from the archive or from a snapshot file.
//!
//! The whole state is rebuilt in a temporary directory. The range is then copied into a file without a name, and the directory is
//! removed, so that even a killed command leaves nothing behind from then on.

use crate::archive_progress::Meter;
use crate::options::{Moment, OldState};
use crate::outcome::{Failure, complain};
use crate::signal::fatal_signal;
use crate::spool::Spool;
use anyhow::{Context, bail};
use bytes::Bytes;
use quorate_archive::{Goal, descent};
use quorate_base::config::BucketUrl;
use quorate_base::env::{Disk, Env, disk};
use quorate_base::telemetry::time_text;
use quorate_base::types::{KeyRange, KeyValue, Revision};
use quorate_directory::{from_archive, restore};
use quorate_proto::mvccpb;
use quorate_store::history::History;
use quorate_store::mvcc::hash::hash_kv::{Abandoned, Waiting};
use quorate_store::mvcc::{Refusal, RequestError, Store};
use std::io;
use std::path::Path;
use std::sync::Arc;

const PAGE_KEYS: usize = 4096;
const PAGE_BYTES: usize = 4 << 20;
const NO_DIRECTORY: &str = "cannot create a directory in TMPDIR";

pub(super) struct Older {
    pub(super) revision: Revision,
    /// Where the state comes from, as text that follows its revision number in a message.
    pub(super) remark: String,
    /// The history up to `revision`.
    pub(super) history: History,
    /// For a state from the archive, the history with which each timeline began.
    pub(super) timelines: Vec<History>,
    pub(super) pairs: Spool,
}

/// Runs a command that may load an [`Older`] state. If it does, a signal drops the command's future, which removes the
/// temporary directory.
pub(super) async fn cleaning_up<T>(
    flags: &OldState,
    command: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    if !flags.is_set() {
        return command.await;
    }
    tokio::select! {
        biased;
        () = fatal_signal()? => Err(Failure::interrupted("interrupted")),
        outcome = command => outcome,
    }
}

impl Older {
    /// Returns `None` if the flags name neither an archive nor a file.
    pub(super) async fn load(
        flags: &OldState,
        moment: Option<Moment>,
        (key, range_end): &(Bytes, Bytes),
        env: &Env,
    ) -> Result<Option<Self>, Failure> {
        let range = KeyRange::from_wire(key.clone(), range_end.clone());
        let loaded = match (&flags.archive, &flags.snapshot) {
            (Some(url), _) => Box::pin(Self::from_archive(flags, url, moment, range, env)).await,
            (None, Some(file)) => Self::from_snapshot(file, moment, range, env).await,
            (None, None) => return Ok(None),
        };
        loaded
            .map(Some)
            .map_err(|error| Failure::error(format!("{error:#}")))
    }

    async fn from_archive(
        flags: &OldState,
        url: &BucketUrl,
        moment: Option<Moment>,
        range: KeyRange,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let goal = moment.map_or(Ok(Goal::Newest), |it| it.in_archive(env.clock.unix_ms()))?;
        let bucket = flags.access.open(url, env)?.patient();
        flags.key.give_to(&bucket, env)?;
        let all = from_archive::timelines(&bucket, flags.access.line).await?;
        let line = from_archive::choose_among(&bucket, &all, goal).await?;
        let (dir, meter) = (
            disk::private_temporary_dir().context(NO_DIRECTORY)?,
            Meter::start(),
        );
        let state = dir.path().join("state");
        env.disk.create_dir_all(&state)?;
        let show = |progress| meter.show(progress);
        let rebuilt = from_archive::rebuild(&bucket, line, goal, &state, env, &show).await;
        let (machine, reached) = rebuilt?;
        for damage in &reached.damage {
            complain(&format!("Warning: skipped {damage}"));
        }
        if !descent::is_inherited(&all, line, reached.point.revision) {
            complain(&format!(
                "Warning: timeline {line} was replaced, so this state may have changes that a restore undid"
            ));
        }
        let mut remark = format!(
            " (in the archive, as of {}",
            time_text(reached.point.unix_ms)
        );
        if matches!(goal, Goal::Time(time) if !reached.has_more && time > reached.point.unix_ms) {
            remark += "; it has nothing later";
        }
        let (disk, waiting) = (env.disk.clone(), Waiting::default());
        let abandoned = waiting.abandoned();
        let copy = move || {
            let (store, path) = (machine.store(), dir.path().join("range"));
            let copied = Self::copy(&store, 0, range, &*disk, &path, &abandoned);
            // The store must be closed before its directory is removed.
            drop((store, machine));
            dir.close()?;
            copied
        };
        Ok(Self {
            timelines: Vec::from_iter(all.into_iter().filter_map(|it| it.origin?.history)),
            ..in_background(copy).await?.with_remark(remark + ")")
        })
    }

    async fn from_snapshot(
        file: &Path,
        moment: Option<Moment>,
        range: KeyRange,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let revision = match moment {
            Some(Moment::Time(_)) => {
                bail!("a snapshot file has no times: give a revision, or none for its newest")
            }
            Some(Moment::Revision(revision)) => revision,
            None => 0,
        };
        let (disk, waiting): (Arc<dyn Disk>, _) = (env.disk.clone(), Waiting::default());
        let (abandoned, file, meter) = (waiting.abandoned(), file.to_owned(), Meter::start());
        let read = move || {
            let dir = disk::private_temporary_dir().context(NO_DIRECTORY)?;
            let mut report = |thousandths: u64| {
                meter.show(format_args!("reading the snapshot: {}%", thousandths / 10));
                check(&abandoned)
            };
            let writer = restore::open(&*disk, &file, &dir.path().join("state"), &mut report)?;
            let path = dir.path().join("range");
            let copied = Self::copy(writer.store(), revision, range, &*disk, &path, &abandoned);
            drop(writer);
            dir.close()?;
            copied
        };
        Ok(in_background(read)
            .await?
            .with_remark(" (in the snapshot)".to_owned()))
    }

    fn with_remark(self, remark: String) -> Self {
        Self { remark, ..self }
    }

    /// Copies `range` as it was at `revision` (0: the newest) into a new file.
    fn copy(
        store: &Store,
        revision: Revision,
        mut range: KeyRange,
        disk: &dyn Disk,
        path: &Path,
        abandoned: &Abandoned,
    ) -> anyhow::Result<Self> {
        let (view, meter) = (store.view()?, Meter::start());
        let revision = if revision > 0 {
            revision
        } else {
            view.revision()
        };
        let mut older = Self {
            revision,
            history: History {
                revision,
                ..History::of(store)
            },
            timelines: Vec::new(),
            remark: String::new(),
            pairs: Spool::new(disk.create(path)?),
        };
        let mut keys = 0;
        loop {
            check(abandoned)?;
            let (pairs, more) = match view.pairs_at(&range, revision, PAGE_KEYS, PAGE_BYTES) {
                Err(RequestError::Refused(Refusal::Compacted | Refusal::FutureRevision)) => bail!(
                    "the snapshot has revisions {} to {}, and not {revision}",
                    view.head().oldest().max(1),
                    view.revision()
                ),
                page => page?,
            };
            if let Some(last) = pairs.last() {
                range.start = [&last.key[..], &[0]].concat().into();
            }
            keys += pairs.len();
            meter.show(format_args!("copying the keys: {keys} so far"));
            let written = older.pairs.add(pairs.into_iter().map(on_wire).collect());
            written.with_context(|| format!("cannot write {}", path.display()))?;
            if !more {
                return Ok(older);
            }
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the runtime waits for this job before the process exits, so an interrupted one still removes its directory"
)]
async fn in_background(
    job: impl FnOnce() -> anyhow::Result<Older> + Send + 'static,
) -> anyhow::Result<Older> {
    tokio::task::spawn_blocking(job).await?
}

fn check(abandoned: &Abandoned) -> io::Result<()> {
    match abandoned.is_set() {
        true => Err(io::Error::other("interrupted")),
        false => Ok(()),
    }
}

fn on_wire(pair: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: pair.key,
        create_revision: pair.create_revision,
        mod_revision: pair.mod_revision,
        version: pair.version,
        value: pair.value,
        lease: pair.lease,
    }
}
