//! Keeps the [record of this run](quorate_diagnosis::runs) up to date.

use super::next_step::with_next_step;
use super::report::Vitals;
use parking_lot::Mutex;
use quorate_base::env::Worker;
use quorate_base::env::tasks::spawn;
use quorate_diagnosis::runs::Recorder;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// A new stage is written at most this often.
const INTERVAL: Duration = Duration::from_secs(1);
/// A hung disk must not keep the process from exiting.
const END_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Recording {
    recorder: Arc<Mutex<Recorder>>,
    worker: Worker,
    task: JoinHandle<()>,
}

impl Recording {
    pub(super) fn start(recorder: Recorder, worker: Worker, vitals: Vitals) -> Self {
        let recorder = Arc::new(Mutex::new(recorder));
        let task = spawn(follow(recorder.clone(), worker.clone(), vitals));
        Self {
            recorder,
            worker,
            task,
        }
    }

    pub(super) async fn end(self, served: &anyhow::Result<()>) {
        self.task.abort();
        let error = served
            .as_ref()
            .err()
            .map(|error| with_next_step(&format!("{error:#}")));
        let recorder = self.recorder;
        let ended = self
            .worker
            .run(move || recorder.lock().end(error.as_deref()));
        timeout(END_TIMEOUT, ended).await.ok();
    }
}

async fn follow(recorder: Arc<Mutex<Recorder>>, worker: Worker, vitals: Vitals) {
    let (mut stages, mut serving) = (vitals.progress.follow(), vitals.node.subscribe());
    loop {
        let stage = stages.borrow_and_update().clone();
        let stage = serving.borrow_and_update().is_none().then_some(stage);
        // Don't record "stopping", because it would overwrite the record of what a starting member was waiting for.
        let is_stopping = stage.as_deref() == Some("stopping");
        let recorder = recorder.clone();
        let saved = worker.run(move || is_stopping || recorder.lock().update(stage.as_deref()));
        let is_saved = saved.await.unwrap_or(false);
        let next_stage = async {
            sleep(INTERVAL).await;
            if is_saved {
                stages.changed().await.ok();
            }
        };
        tokio::select! {
            _ = serving.changed() => {}
            () = next_stage => {}
        }
    }
}
