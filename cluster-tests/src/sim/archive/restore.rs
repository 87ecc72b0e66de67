//! Restores moments with the product's own code. This happens outside of all hosts, while simulated time stands still.

use super::{SimBucket, URL};
use crate::history::call::Pair;
use anyhow::{Result, anyhow};
use quorate::archive::{Bucket, Goal, Line};
use quorate::config::Config;
use quorate::env::Env;
use quorate::start::from_archive::{self, Reached};
use quorate::start::restore::make;
use quorate::types::{KeyRange, KeyValue};
use std::path::{Path, PathBuf};
use tokio::runtime::{Builder, Runtime};

pub(super) struct Restorer {
    pub(super) bucket: Bucket,
    env: Env,
    runtime: Runtime,
    state: PathBuf,
}

impl Restorer {
    pub(super) fn new(bucket: &SimBucket, root: &Path) -> Result<Self> {
        let env = crate::sim::env::operator(bucket.objects.clone());
        let url = URL.parse().map_err(|why| anyhow!("{why}"))?;
        Ok(Self {
            bucket: Bucket::open_with(&url, false, [], &env)?,
            env,
            runtime: Builder::new_current_thread().build()?,
            state: root.join("restored-state"),
        })
    }

    pub(super) fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    /// The line that a restore without `--line` takes.
    pub(super) fn choose(&self, goal: Goal) -> Result<Line> {
        Ok(self.wait(from_archive::choose_line(&self.bucket, None, goal))?)
    }

    /// Returns all pairs, but as of `revision_max` if the state is newer. Leases still expire after a recording has ended.
    pub(super) fn read(
        &self,
        line: Line,
        goal: Goal,
        revision_max: i64,
    ) -> Result<(Reached, Vec<Pair>)> {
        if self.state.exists() {
            std::fs::remove_dir_all(&self.state)?;
        }
        std::fs::create_dir(&self.state)?;
        let rebuild = from_archive::rebuild(&self.bucket, line, goal, &self.state, &self.env);
        let (machine, reached) = self.wait(Box::pin(rebuild))?;
        let store = machine.store();
        let everything = KeyRange::from_wire("\0".into(), "\0".into());
        let revision = store.revision().min(revision_max);
        let (pairs, _) = store
            .view()?
            .pairs_at(&everything, revision, usize::MAX, usize::MAX)?;
        Ok((reached, pairs.iter().map(pair).collect()))
    }

    /// Makes the data directory of a founder.
    pub(super) fn found(&self, config: &Config, line: Line, goal: Goal) -> Result<()> {
        let fill = |state: &Path| {
            let fill = from_archive::fill(&self.bucket, line, goal, state, &self.env);
            Ok(self.wait(Box::pin(fill))?)
        };
        make(config, 0, &self.env, fill).map(drop)
    }
}

fn pair(pair: &KeyValue) -> Pair {
    crate::workload::wire::pair(quorate_proto::mvccpb::KeyValue {
        key: pair.key.clone(),
        value: pair.value.clone(),
        create_revision: pair.create_revision,
        mod_revision: pair.mod_revision,
        version: pair.version,
        lease: pair.lease,
    })
}
