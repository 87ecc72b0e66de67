//! Restores from the archive with Quorate's own code. This runs outside all simulated hosts, while simulated time is
//! stopped.

use super::URL;
use anyhow::{Result, anyhow};
use lab_judges::record::call::Pair;
use object_store::ObjectStore;
use quorate::config::Config;
use quorate::env::Env;
use quorate::types::{KeyRange, KeyValue};
use quorate_archive::{ArchiveLine, Bucket, Goal};
use quorate_directory::from_archive::{self, Reached};
use quorate_directory::restore::make;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::{Builder, Runtime};

pub(super) struct Restorer {
    pub(super) bucket: Bucket,
    env: Env,
    runtime: Runtime,
    state: PathBuf,
}

impl Restorer {
    pub(super) fn new(objects: Arc<dyn ObjectStore>, root: &Path) -> Result<Self> {
        let env = crate::env::operator(objects);
        let url = URL.parse().map_err(|why| anyhow!("{why}"))?;
        // The clock is paused, so the bucket's delays and the pauses between retries take no time.
        let mut runtime = Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build()?;
        let bucket = runtime.block_on(async { Bucket::open_with(&url, false, [], &env) })?;
        Ok(Self {
            bucket: bucket.patient(),
            env,
            runtime,
            state: root.join("restored-state"),
        })
    }

    pub(super) fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// The timeline that a restore chooses. `named` is the value of `--line`.
    pub(super) fn choose(&self, named: Option<ArchiveLine>, goal: Goal) -> Result<ArchiveLine> {
        let choose = from_archive::choose_line(&self.bucket, named, goal);
        Ok(self.wait(Box::pin(choose))?)
    }

    /// Restores the state, and returns all its key-value pairs and the revision at which they were read.
    ///
    /// Leases keep expiring after the recording has ended, so the pairs are read no later than `revision_max`. If that
    /// revision is compacted, they are read at the oldest one that is left.
    pub(super) fn read(
        &self,
        line: ArchiveLine,
        goal: Goal,
        revision_max: i64,
    ) -> Result<(Reached, Vec<Pair>, i64)> {
        if self.state.exists() {
            std::fs::remove_dir_all(&self.state)?;
        }
        std::fs::create_dir(&self.state)?;
        let rebuild =
            from_archive::rebuild(&self.bucket, line, goal, &self.state, &self.env, &|_| {});
        let (machine, reached) = self.wait(Box::pin(rebuild))?;
        let store = machine.store();
        let everything = KeyRange::from_wire("\0".into(), "\0".into());
        let revision = store
            .revision()
            .min(revision_max.max(store.compact_revision()));
        let (pairs, _) = store
            .view()?
            .pairs_at(&everything, revision, usize::MAX, usize::MAX)?;
        Ok((reached, pairs.iter().map(pair).collect(), revision))
    }

    /// Creates the data directory of an initial member.
    pub(super) fn create_data_dir(
        &self,
        config: &Config,
        line: ArchiveLine,
        goal: Goal,
        bump_revision: i64,
    ) -> Result<()> {
        let fill = |state: &Path| {
            let fill = from_archive::fill(&self.bucket, line, goal, state, &self.env, &|_| {});
            Ok(self.wait(Box::pin(fill))?)
        };
        make(config, bump_revision, &self.env, fill).map(drop)
    }
}

fn pair(pair: &KeyValue) -> Pair {
    lab_runs::workload::wire::pair(quorate_proto::mvccpb::KeyValue {
        key: pair.key.clone(),
        value: pair.value.clone(),
        create_revision: pair.create_revision,
        mod_revision: pair.mod_revision,
        version: pair.version,
        lease: pair.lease,
    })
}
