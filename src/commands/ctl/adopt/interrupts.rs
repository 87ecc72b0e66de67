//! Ctrl-C and SIGTERM, postponed while an alarm is being changed.

use crate::outcome::Failure;
use crate::signal::Signals;
use tokio::sync::Mutex;

pub(super) struct Interrupts {
    signals: Mutex<Signals>,
    postponing: Mutex<()>,
}

impl Interrupts {
    pub(super) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            signals: Mutex::new(Signals::listen()?),
            postponing: Mutex::default(),
        })
    }

    pub(super) async fn came(&self) -> bool {
        self.signals.lock().await.came()
    }

    /// Runs `work`. Returns `None` if a signal has canceled it.
    pub(super) async fn or_cancel<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Option<T>, Failure> {
        let interrupted = async {
            let mut signals = self.signals.lock().await;
            if !signals.came() {
                signals.next().await;
            }
            drop(self.postponing.lock().await);
        };
        tokio::select! {
            biased;
            () = interrupted => Ok(None),
            done = work => done.map(Some),
        }
    }

    /// Runs a step that a signal must not cancel halfway.
    pub(super) async fn postpone<T>(&self, step: impl Future<Output = T>) -> T {
        let _postponing = self.postponing.lock().await;
        step.await
    }
}
