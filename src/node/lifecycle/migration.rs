//! Brings the data directory to the newest format, once the feature level rules out a downgrade.

use super::data_dir::DataDir;
use quorate_base::env::Worker;
use quorate_raft::Consensus;
use quorate_store::mvcc::feature_level::SEGMENT_SUFFIX;
use std::time::Duration;
use tokio::time::sleep;

const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Runs at every start, so it also finishes what a crash has interrupted.
pub(super) async fn run(consensus: Consensus, data_dir: DataDir, worker: Worker) {
    let has_level = |_: &u64| consensus.store().load().level() >= SEGMENT_SUFFIX;
    if consensus.applied().wait_for(has_level).await.is_err() {
        return;
    }
    loop {
        let (data_dir, log) = (data_dir.clone(), consensus.log().clone());
        let migrate = move || {
            // In the other order, a crash could leave a directory in which an older release opens half of the log.
            data_dir.raise_format()?;
            anyhow::Ok(log.rename_segments()?)
        };
        let Ok(Err(error)) = worker.run(migrate).await else {
            return;
        };
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot rename the Raft log's segments yet"
        );
        sleep(RETRY_PAUSE).await;
    }
}
