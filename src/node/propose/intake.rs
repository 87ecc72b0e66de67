//! Forms batches from two queues: this member's commands, and the batches that other members forward.

use super::batch::{Batch, IfCutOff};
use crate::NodeError;
use quorate_raft::ForwardCall;
use quorate_store::state_machine::{Caller, Command, Reply};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// One command from this member.
pub(super) struct Proposal {
    pub(super) caller: Caller,
    pub(super) command: Command,
    pub(super) bytes: usize,
    pub(super) deadline: Instant,
    pub(super) if_cut_off: IfCutOff,
    pub(super) reply: oneshot::Sender<Result<Reply, NodeError>>,
}

/// Builds batches from the local and the forwarded queue. Either queue could fill every batch by itself, so they take
/// turns being drained first.
pub(super) struct Intake {
    own: mpsc::Receiver<Proposal>,
    own_bytes: Arc<AtomicUsize>,
    others: mpsc::Receiver<ForwardCall>,
    /// A forwarded call that did not fit into the previous batch.
    held: Option<ForwardCall>,
    others_first: bool,
}

impl Intake {
    /// `own_bytes` is the total size of the commands in `own`. The intake subtracts each command that it takes.
    pub(super) fn new(
        own: mpsc::Receiver<Proposal>,
        own_bytes: Arc<AtomicUsize>,
        others: mpsc::Receiver<ForwardCall>,
    ) -> Self {
        Self {
            own,
            own_bytes,
            others,
            held: None,
            others_first: false,
        }
    }

    /// Waits for a command, then returns a batch of everything that is queued and fits. Skips commands whose callers
    /// have left. Returns `None` once this member's own queue is closed.
    pub(super) async fn next(&mut self) -> Option<Batch> {
        loop {
            let mut batch = Batch::new(Instant::now());
            if self.held.is_none() {
                tokio::select! {
                    proposal = self.own.recv() => self.push(&mut batch, proposal?),
                    Some(call) = self.others.recv() => self.held = Some(call),
                }
            }
            self.others_first = !self.others_first;
            if self.others_first {
                self.take_others(&mut batch);
            }
            self.take_own(&mut batch);
            self.take_others(&mut batch);
            if batch.close() {
                return Some(batch);
            }
        }
    }

    fn take_own(&mut self, batch: &mut Batch) {
        while !batch.is_full()
            && let Ok(proposal) = self.own.try_recv()
        {
            self.push(batch, proposal);
        }
    }

    /// Adds forwarded calls while they fit. The first that doesn't is held for the next batch.
    fn take_others(&mut self, batch: &mut Batch) {
        while let Some(call) = self.held.take().or_else(|| self.others.try_recv().ok()) {
            if let Err(call) = batch.splice(call) {
                self.held = Some(call);
                return;
            }
        }
    }

    fn push(&self, batch: &mut Batch, proposal: Proposal) {
        self.own_bytes.fetch_sub(proposal.bytes, Ordering::Relaxed);
        let Proposal {
            caller, command, ..
        } = proposal;
        batch.push(
            &caller,
            &command,
            proposal.deadline,
            proposal.reply,
            proposal.if_cut_off,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_store::state_machine::BatchBuilder;
    use quorate_store::state_machine::command::Put;
    use std::time::Duration;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// A put so large that two of them fill a batch.
    fn large() -> Command {
        Command::Put(Put {
            key: Bytes::from_static(b"k"),
            value: Bytes::from(vec![0; 600 << 10]),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    }

    /// Fills both queues with the given numbers of large commands, one per forwarded batch. Also returns the callers'
    /// channels, because a command is skipped once its caller has left.
    fn full(own: usize, others: usize) -> (Intake, Vec<Box<dyn std::any::Any>>) {
        let (own_queue, own_waiting) = mpsc::channel(own);
        let (others_queue, others_waiting) = mpsc::channel(others);
        let deadline = Instant::now() + TIMEOUT;
        let mut clients: Vec<Box<dyn std::any::Any>> = Vec::new();
        for _ in 0..own {
            let (reply, client) = oneshot::channel();
            let proposal = Proposal {
                caller: Caller::Nobody,
                command: large(),
                bytes: 0,
                if_cut_off: IfCutOff::Wait,
                deadline,
                reply,
            };
            assert!(own_queue.try_send(proposal).is_ok());
            clients.push(Box::new(client));
        }
        for _ in 0..others {
            let mut builder = BatchBuilder::new();
            builder.push(&large());
            let (answer, member) = oneshot::channel();
            let call = ForwardCall {
                batch: builder.finish(),
                commands: 1,
                deadline,
                answer,
            };
            assert!(others_queue.try_send(call).is_ok());
            clients.push(Box::new(member));
        }
        clients.push(Box::new(own_queue));
        clients.push(Box::new(others_queue));
        let own_bytes = Arc::new(AtomicUsize::new(0));
        let intake = Intake::new(own_waiting, own_bytes, others_waiting);
        (intake, clients)
    }

    #[tokio::test]
    async fn local_and_forwarded_queues_do_not_starve_each_other() {
        const EACH: usize = 8;
        let (mut intake, _clients) = full(EACH, EACH);
        for _ in 0..4 {
            assert!(intake.next().await.is_some());
        }
        let left = (intake.own.len(), intake.others.len());
        assert!(left.0 <= EACH - 2 && left.1 <= EACH - 2, "left: {left:?}");
    }

    #[tokio::test]
    async fn every_queued_command_ends_up_in_a_batch() {
        let (mut intake, clients) = full(3, 4);
        let mut commands = 0;
        while commands < 7 {
            commands += intake.next().await.unwrap().commands();
        }
        assert_eq!(commands, 7);
        drop(clients);
        assert!(intake.next().await.is_none());
    }
}
