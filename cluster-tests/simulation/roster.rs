//! The state that the simulation driver and the test harness share: the list of members, and pending orders.
//!
//! The harness runs on its own simulated host, and must not modify other hosts directly. It submits orders instead,
//! which the driver executes between two ticks and then acknowledges.

use super::archive::Ending;
use super::disk::{Damage, Part};
use anyhow::Result;
use lab_judges::schedule::effect::Skew;
use lab_judges::schedule::fault::DiskFault;
use lab_judges::schedule::traps::Trap;
use lab_runs::cluster::controlled::Transition;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::oneshot;

/// A change that the test harness asks the driver to make.
#[derive(Clone, Debug)]
pub(super) enum Order {
    Transition(Transition),
    /// Creates the disk of a new member with this number.
    Enlist(usize),
    /// Sets the `--initial-cluster` of a member that joins.
    Introduce(usize, Vec<usize>),
    /// Sets the `--join` of an empty machine.
    Contact(usize, Vec<usize>),
    Start(usize),
    Kill(usize),
    Retire(usize),
    /// A graceful shutdown, like SIGTERM.
    Stop(usize),
    Disks(BTreeMap<usize, DiskFault>),
    Clocks(BTreeMap<usize, Skew>),
    Damage(usize, Part, Damage),
    Diverge(usize),
    SpoilSector(usize),
    /// Takes an image of every disk.
    KeepImages,
    /// Replaces the disk of a member that is down with its image.
    RollBack(usize),
}

/// An order and the sender for its result. The result is a description, which is empty for most orders.
pub(super) struct Ordered {
    pub(super) order: Order,
    pub(super) done: oneshot::Sender<Result<String>>,
}

/// A handle. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct Roster(Arc<Mutex<State>>);

#[derive(Default)]
pub(super) struct State {
    pub(super) orders: Vec<Ordered>,
    /// The highest node number assigned so far.
    pub(super) enlisted: usize,
    pub(super) retired: BTreeSet<usize>,
    /// The members with a live process, including paused ones.
    pub(super) running: BTreeSet<usize>,
    /// The error of each process that exited by itself.
    pub(super) ended: BTreeMap<usize, String>,
    /// The members that traps have killed, until the test harness has taken note.
    pub(super) trapped: Vec<(usize, Trap)>,
    /// The archive's final state. Set at the end of a run that has an archive.
    pub(super) ending: Option<Ending>,
}

impl Roster {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Submits an order. The receiver completes once the driver has executed it.
    pub(super) fn order(&self, order: Order) -> oneshot::Receiver<Result<String>> {
        let (done, waiting) = oneshot::channel();
        self.lock().orders.push(Ordered { order, done });
        waiting
    }

    pub(super) fn take_orders(&self) -> Vec<Ordered> {
        std::mem::take(&mut self.lock().orders)
    }
}
