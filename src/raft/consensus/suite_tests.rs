//! openraft's own test suite, run on our log and our state machine.

use super::election::state::ElectionState;
use super::log_store::{LogStore, READ_BYTES_MAX};
use crate::apply::applier::Applier;
use crate::apply::backlog::placeholder;
use crate::apply::handles::Workers;
use crate::apply::state_dir::StateDir;
use crate::log::{LogOptions, SegmentedLog};
use crate::snapshot::snapshots::Snapshots;
use crate::type_config::{Batch, Entry, TypeConfig, log_id_of};
use futures_util::{StreamExt, stream};
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader, StorageError, StorageHelper};
use quorate_base::env::disk::Disk;
use quorate_base::env::{Env, Worker};
use quorate_base::types::Position;
use quorate_store::state_machine::{COMMAND_FORMAT_VERSION, StateOptions};
use std::sync::Arc;
use tempfile::TempDir;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, Applier, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, Applier), StorageError<TypeConfig>> {
        let env = Env::real();
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = env.disk.clone();
        let options = LogOptions::default();
        let log =
            SegmentedLog::open(&dir.path().join("log"), &disk, &env.threads, options).unwrap();
        let snapshots = Snapshots::open(
            dir.path().join("snapshot"),
            disk.clone(),
            env.randomness.clone(),
            Worker::inline(),
        )
        .unwrap();
        let state_dir = StateDir::new(dir.path().to_owned(), disk, StateOptions::default());
        let machine = state_dir.open().unwrap();
        let applier = Applier::new(
            log.clone(),
            machine,
            state_dir,
            snapshots,
            Workers::inline(),
            Arc::default(),
        );
        let election = Arc::new(ElectionState::new(0, std::time::Duration::ZERO));
        let store = LogStore::new(log, None, election, applier.failure());
        Ok((dir, store, applier))
    }
}

#[test]
fn log_and_state_machine_pass_openrafts_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(Suite::test_all(Builder)).unwrap();
}

/// openraft only limits the number of entries in a message, so the log reader must limit the bytes.
#[tokio::test]
async fn a_read_for_replication_is_capped_in_bytes_and_never_empty() {
    let (_dir, mut store, _) = Builder.build().await.unwrap();
    let quarter = READ_BYTES_MAX / 4;
    let payloads = [quarter, quarter, quarter, 4 * READ_BYTES_MAX];
    let entries = payloads.iter().zip(0..).map(|(bytes, index)| Entry {
        log_id: log_id_of(Position { term: 1, index }),
        // Only the leading version byte matters here.
        payload: EntryPayload::Normal(Batch(vec![COMMAND_FORMAT_VERSION; *bytes].into())),
    });
    let last = payloads.len() as u64;
    store.append(entries, IOFlushed::noop()).await.unwrap();
    let mut sizes = Vec::new();
    let mut next = 0;
    while next < last {
        let read = store.limited_get_log_entries(next, last).await.unwrap();
        assert!(
            !read.is_empty(),
            "empty read at {next}: openraft would retry forever"
        );
        next += read.len() as u64;
        sizes.push(read.len());
    }
    assert_eq!(
        sizes,
        [3, 1],
        "the entries that fit, then the oversized entry by itself"
    );
}

fn blank(index: u64) -> Entry {
    Entry {
        log_id: log_id_of(Position { term: 1, index }),
        payload: EntryPayload::Blank,
    }
}

async fn apply(applier: &mut Applier, entries: Vec<Entry>) -> std::io::Result<()> {
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    applier.apply(stream::iter(entries)).await
}

#[tokio::test]
async fn entries_that_wait_to_be_applied_hold_no_payloads() {
    let (_dir, mut store, mut applier) = Builder.build().await.unwrap();
    store
        .append((0..4).map(blank), IOFlushed::noop())
        .await
        .unwrap();
    let waiting: Vec<_> = store
        .entries_stream(0..3)
        .await
        .map(Result::unwrap)
        .collect()
        .await;
    let stand_in = |term, index| placeholder(Position { term, index });
    assert_eq!(waiting, [0, 1, 2].map(|index| stand_in(1, index)));
    apply(&mut applier, waiting).await.unwrap();
    assert_eq!(*applier.applied().borrow(), 2);
    let error = apply(&mut applier, vec![stand_in(2, 3)]).await.unwrap_err();
    assert!(error.to_string().contains("entry 3 is missing"), "{error}");
}

/// A crash in the middle of an install leaves the state ahead of the log, and followers can't use the old snapshot.
#[tokio::test]
async fn snapshot_that_ends_before_the_log_starts_is_replaced_at_startup() {
    let (_dir, mut store, mut applier) = Builder.build().await.unwrap();
    store
        .append((0..5).map(blank), IOFlushed::noop())
        .await
        .unwrap();
    apply(&mut applier, (0..4).map(blank).collect())
        .await
        .unwrap();
    applier.snapshots().build(applier.store()).await.unwrap();
    apply(&mut applier, (4..10).map(blank).collect())
        .await
        .unwrap();
    let mut startup = StorageHelper::new(&mut store, &mut applier).with_id(1);
    startup.get_initial_state().await.unwrap();
    let current = applier.snapshots().current().unwrap();
    assert_eq!(current.meta.last_log_id, Some(blank(9).log_id));
}
