//! Turns each [trap](Trap) that has sprung into a fault.

use super::ScheduleRunner;
use crate::run::fault_text::{describe, struck};
use lab_judges::schedule::Step;
use lab_judges::schedule::effect::effect;
use lab_judges::schedule::fault::Fault;
use lab_judges::schedule::nemesis::AT_MARKS;
use lab_judges::schedule::roles::Roles;
use lab_judges::schedule::traps::Trap;
use rand::seq::SliceRandom;

impl ScheduleRunner {
    pub(super) async fn set_traps(&self, traps: &[Trap]) {
        if let Some(mut cluster) = self.target.ours().await {
            cluster.set_traps(traps, self.sprung.clone());
        }
    }

    /// Starts the faults of the traps that have sprung since the last call. Their step numbers start at `first`.
    pub(super) async fn follow_traps(&mut self, first: usize) {
        let trapped = self.target.ours().await.map(|mut it| it.take_trapped());
        for (node, trap) in trapped.unwrap_or_default() {
            let mut order = self.target.nodes().await;
            let leader = self.leader.borrow().leader.filter(|it| order.contains(it));
            order.retain(|it| *it != node);
            order.shuffle(&mut self.random);
            // Voters come first, so that a majority of the members includes a majority of the voters.
            let (voters, replicas) = self.by_role(&order);
            let order = [vec![node], voters, replicas].concat();
            let roles = Roles::in_order(order);
            let every_ms = trap.down_ms / 2;
            let transfers = trap.changes_term.then_some(Fault::Transfer { every_ms });
            for fault in [trap.fault(node, leader)].into_iter().chain(transfers) {
                let step = Step {
                    at_ms: 0,
                    for_ms: trap.down_ms,
                    nemesis: AT_MARKS.to_owned(),
                    fault,
                    awaits_recovery: false,
                };
                let number = first + self.context.recorder.notes().windows.len();
                let mut window = self.window(number, &step, leader);
                // An error is recorded when the fault is applied.
                let world = effect(&step.fault, &roles, 0, step.for_ms).unwrap_or_default();
                window.text = format!("n{node}: {trap}; {}", describe(&step.fault, &world, &roles));
                window.struck = struck(&world, &roles);
                self.strike(number, &step, roles.clone(), window);
            }
            // Apply the fault now, because the last act can end it immediately. If it ended without being applied, the
            // runner wouldn't know that the member is down, and wouldn't restart it.
            self.enforce().await;
        }
    }
}
