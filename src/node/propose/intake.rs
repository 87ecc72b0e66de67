//! Forms batches from two queues: this member's commands, and the batches that other members forward.

use super::backlog::{Backlog, Proposal};
use super::batch::Batch;
use crate::pacing::Pacing;
use parking_lot::Mutex;
use quorate_base::fair_queue::{FairQueue, QUANTUM};
use quorate_raft::{FORWARDS_MAX, ForwardCall};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The cluster's own commands get this much of every batch.
const INTERNAL_BYTES_MAX: usize = 256 << 10;
/// So do the quiet clients of other members, while a flood is paced.
const QUIET_BYTES_MAX: usize = 256 << 10;

/// Builds batches from the local and the forwarded queue. Either queue could fill every batch by itself, so they take
/// turns being drained first. Even a full batch has room for a few small commands from both.
pub(super) struct Intake {
    own: Arc<Mutex<Backlog>>,
    arrivals: mpsc::Receiver<()>,
    calls: mpsc::Receiver<ForwardCall>,
    /// Each call is a flow, so that small ones overtake large ones.
    others: FairQueue<ForwardCall>,
    /// Small calls without busy clients. A paced flood sends small calls too, so size no longer sets them apart.
    quiet: VecDeque<ForwardCall>,
    pacing: Arc<Pacing>,
    received: u64,
    /// A forwarded call that did not fit into the previous batch.
    held: Option<ForwardCall>,
    others_first: bool,
}

impl Intake {
    /// `arrivals` gets a signal after something was added to `own`.
    pub(super) fn new(
        own: Arc<Mutex<Backlog>>,
        arrivals: mpsc::Receiver<()>,
        calls: mpsc::Receiver<ForwardCall>,
        pacing: Arc<Pacing>,
    ) -> Self {
        Self {
            own,
            arrivals,
            calls,
            others: FairQueue::default(),
            quiet: VecDeque::new(),
            pacing,
            received: 0,
            held: None,
            others_first: false,
        }
    }

    /// Waits for a command, then returns a batch of everything that is queued and fits. Skips commands whose callers
    /// have left. Returns `None` once this member's own queue is closed.
    pub(super) async fn next(&mut self, leads: bool) -> Option<Batch> {
        loop {
            while self.held.is_none() && self.forwarded() + self.own.lock().len() == 0 {
                tokio::select! {
                    signal = self.arrivals.recv() => signal?,
                    Some(call) = self.calls.recv() => self.receive(call),
                }
            }
            // Other members could keep this one busy forever.
            if self.arrivals.is_closed() && self.own.lock().len() == 0 {
                return None;
            }
            while self.forwarded() < FORWARDS_MAX
                && let Ok(call) = self.calls.try_recv()
            {
                self.receive(call);
            }
            let mut batch = Batch::new(Instant::now());
            batch.busy_limit = self.pacing.batch_limit(leads);
            self.others_first = !self.others_first;
            if self.others_first {
                self.take_others(&mut batch);
            }
            self.take_internal(&mut batch);
            while !batch.is_full() && self.take_own(&mut batch, |_| true).is_some() {}
            self.take_others(&mut batch);
            self.take_small(&mut batch);
            self.take_small_calls(&mut batch);
            if batch.close() {
                return Some(batch);
            }
        }
    }

    /// Waits until small commands of this member are next in line, and returns a batch of only those.
    pub(super) async fn next_small(&mut self) -> Option<Batch> {
        loop {
            let mut batch = Batch::new(Instant::now());
            batch.busy_limit = self.pacing.batch_limit(false);
            self.take_internal(&mut batch);
            self.take_small(&mut batch);
            if batch.close() {
                return Some(batch);
            }
            self.arrivals.recv().await?;
        }
    }

    fn forwarded(&self) -> usize {
        self.others.len() + self.quiet.len()
    }

    fn receive(&mut self, call: ForwardCall) {
        if call.has_delayed_client {
            self.pacing.report_delayed_client();
        }
        if call.busy_cost == 0 && call.batch.len() <= QUANTUM && self.pacing.is_needed() {
            return self.quiet.push_back(call);
        }
        self.received += 1;
        self.others.push(&[self.received], call.batch.len(), call);
    }

    fn take_internal(&self, batch: &mut Batch) {
        let (mut own, mut bytes) = (self.own.lock(), 0);
        while bytes < INTERNAL_BYTES_MAX
            && let Some(proposal) = own.internal.pop_front()
        {
            bytes += proposal.bytes;
            push(batch, proposal);
        }
    }

    fn take_small(&self, batch: &mut Batch) {
        let mut left = QUANTUM;
        let is_paced = batch.busy_limit.is_some();
        while let Some(cost) = self.take_own(batch, |it| {
            it.bytes <= left && !(is_paced && it.busy_cost > 0)
        }) {
            left -= cost;
        }
    }

    fn take_small_calls(&mut self, batch: &mut Batch) {
        let mut left = QUANTUM;
        while let Some((cost, call)) = self
            .others
            .pop_if(&|cost, call| cost <= left && batch.allows(call.busy_cost))
        {
            left -= cost;
            batch.squeeze_in(call);
        }
        let mut bytes = 0;
        while bytes < QUIET_BYTES_MAX
            && let Some(call) = self.quiet.pop_front()
        {
            bytes += call.batch.len();
            batch.squeeze_in(call);
        }
    }

    /// Returns the command's cost.
    fn take_own(&self, batch: &mut Batch, is_wanted: impl Fn(&Proposal) -> bool) -> Option<usize> {
        let (cost, proposal) = self
            .own
            .lock()
            .clients
            .pop_if(&|_, it| is_wanted(it) && batch.allows(it.busy_cost))?;
        push(batch, *proposal);
        Some(cost)
    }

    /// Adds forwarded calls while they fit. The first that doesn't is held for the next batch.
    fn take_others(&mut self, batch: &mut Batch) {
        while !batch.is_full()
            && let Some(call) = self
                .held
                .take()
                .or_else(|| Some(self.others.pop(usize::MAX)?.1))
        {
            self.held = batch.splice(call).err();
            if self.held.is_some() {
                return;
            }
        }
    }
}

fn push(batch: &mut Batch, proposal: Proposal) {
    // The batch drops a command whose caller has left.
    if !proposal.reply.is_closed() {
        batch.busy_cost += proposal.busy_cost;
    }
    batch.push(
        &proposal.caller,
        &proposal.command,
        proposal.deadline,
        proposal.reply,
        proposal.if_cut_off,
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::propose::batch::IfCutOff;
    use bytes::Bytes;
    use quorate_store::state_machine::command::Put;
    use quorate_store::state_machine::{BatchBuilder, Caller, Command};
    use std::time::Duration;
    use tokio::sync::oneshot;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const FLOOD: u64 = 1;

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

    fn submit(backlog: &mut Backlog, connection: u64, command: Command) -> Box<dyn std::any::Any> {
        let (reply, client) = oneshot::channel();
        let bytes = crate::propose::command_size::command_bytes(&command);
        let proposal = Proposal {
            caller: Caller::Nobody,
            bytes,
            busy_cost: if connection == FLOOD { bytes } else { 0 },
            command,
            if_cut_off: IfCutOff::Wait,
            deadline: Instant::now() + TIMEOUT,
            reply,
        };
        backlog.admit([0, 0, connection], proposal, usize::MAX);
        Box::new(client)
    }

    /// Fills both queues with the given numbers of large commands, one per forwarded batch. Also returns the callers'
    /// channels, because a command is skipped once its caller has left.
    fn full(own: usize, others: usize) -> (Intake, Vec<Box<dyn std::any::Any>>) {
        let (mut backlog, (own_queue, arrivals)) = (Backlog::default(), mpsc::channel(1));
        let (others_queue, others_waiting) = mpsc::channel(others);
        let deadline = Instant::now() + TIMEOUT;
        let mut clients: Vec<Box<dyn std::any::Any>> = Vec::new();
        clients.extend((0..own).map(|_| submit(&mut backlog, FLOOD, large())));
        for _ in 0..others {
            let mut builder = BatchBuilder::new();
            builder.push(&large());
            let (answer, member) = oneshot::channel();
            let call = ForwardCall {
                reply_rule: quorate_raft::ReplyRule::SmallOnly,
                batch: builder.finish(),
                commands: 1,
                busy_cost: 600 << 10,
                has_delayed_client: false,
                deadline,
                answer,
            };
            assert!(others_queue.try_send(call).is_ok());
            clients.push(Box::new(member));
        }
        clients.push(Box::new(own_queue));
        clients.push(Box::new(others_queue));
        let intake = Intake::new(
            Arc::new(backlog.into()),
            arrivals,
            others_waiting,
            Arc::default(),
        );
        (intake, clients)
    }

    #[tokio::test]
    async fn local_and_forwarded_queues_do_not_starve_each_other() {
        const EACH: usize = 8;
        let (mut intake, _clients) = full(EACH, EACH);
        for _ in 0..4 {
            assert!(intake.next(true).await.is_some());
        }
        let left = (intake.own.lock().len(), intake.others.len());
        assert!(left.0 <= EACH - 2 && left.1 <= EACH - 2, "left: {left:?}");
    }

    #[tokio::test]
    async fn small_and_internal_commands_make_the_next_batch_during_a_flood() {
        let (mut intake, mut clients) = full(20, 20);
        let small = [
            Command::LeaseGrant { id: 1, ttl: 5 },
            Command::LeaseCheckpoint {
                term: 1,
                marks: Vec::new(),
            },
        ];
        for is_large in [true, true, false, true] {
            clients.extend(
                small
                    .clone()
                    .map(|it| submit(&mut intake.own.lock(), 2, it)),
            );
            let batch = if is_large {
                intake.next(true).await
            } else {
                intake.next_small().await
            };
            let commands =
                quorate_store::state_machine::codec::decode_batch(batch.unwrap().encode(None))
                    .unwrap();
            assert!(
                small
                    .iter()
                    .all(|it| commands.iter().any(|wanted| wanted.command == *it))
            );
            assert_eq!(commands.len() > 2, is_large);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn flood_gets_small_batches_only_while_it_delays_a_quiet_client() {
        let (mut intake, mut clients) = full(20, 20);
        let (answer, _member) = oneshot::channel();
        intake.receive(ForwardCall {
            reply_rule: quorate_raft::ReplyRule::SmallOnly,
            batch: Bytes::new(),
            commands: 10,
            busy_cost: 0,
            has_delayed_client: true,
            deadline: Instant::now() + TIMEOUT,
            answer,
        });
        clients.push(submit(
            &mut intake.own.lock(),
            2,
            Command::LeaseGrant { id: 1, ttl: 5 },
        ));
        for commands in [12, 1, 1, 1] {
            assert_eq!(intake.next(true).await.unwrap().commands(), commands);
        }
        assert_eq!(intake.own.lock().len(), 18);
        tokio::time::advance(Duration::from_secs(4)).await;
        assert_eq!(intake.next(true).await.unwrap().commands(), 2);
    }

    #[tokio::test]
    async fn every_queued_command_ends_up_in_a_batch() {
        let (mut intake, clients) = full(3, 4);
        let mut commands = 0;
        while commands < 7 {
            commands += intake.next(true).await.unwrap().commands();
        }
        assert_eq!(commands, 7);
        drop(clients);
        assert!(intake.next(true).await.is_none());
    }
}
