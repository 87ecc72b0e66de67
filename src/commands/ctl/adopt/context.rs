//! What an `adopt` works with.

use super::follower_lock::Lock;
use super::interrupts::Interrupts;
use super::leases::Leases;
use super::side::Side;
use crate::session::Session;

#[derive(Clone, Copy)]
pub(super) struct Clusters<'c> {
    pub(super) from: &'c Session,
    pub(super) to: &'c Session,
    pub(super) old: &'c Side,
    pub(super) new: &'c Side,
    pub(super) leases: &'c Leases<'c>,
}

/// An `adopt` that holds the lock.
#[derive(Clone, Copy)]
pub(super) struct Run<'c> {
    pub(super) from: &'c Session,
    pub(super) to: &'c Session,
    pub(super) old: &'c Side,
    pub(super) new: &'c Side,
    pub(super) leases: &'c Leases<'c>,
    pub(super) lock: &'c Lock<'c>,
    pub(super) interrupts: &'c Interrupts,
}

impl<'c> Run<'c> {
    pub(super) fn clusters(self) -> Clusters<'c> {
        Clusters {
            from: self.from,
            to: self.to,
            old: self.old,
            new: self.new,
            leases: self.leases,
        }
    }
}
