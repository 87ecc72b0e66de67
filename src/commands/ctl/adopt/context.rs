//! What an `adopt` works with while it holds the lock.

use super::follower_lock::Lock;
use super::interrupts::Interrupts;
use super::leases::Leases;
use super::side::Side;
use crate::session::Session;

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
