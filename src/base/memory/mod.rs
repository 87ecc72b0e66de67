//! A member's memory.
//!
//! | type | what |
//! |---|---|
//! | [`Budget`] | divides the memory limit among caches, queues and pools |
//! | [`Memory`] | the pools, from which messages in flight take a [`Reservation`] |
//! | [`Allowance`] | grows a reservation while a read collects its result |

mod allowance;
mod budget;
mod pools;
#[cfg(test)]
mod tests;

pub use allowance::Allowance;
pub use budget::{Budget, Pool, SMALL_BYTES, WAITING_REQUESTS_MAX};
pub use pools::{Level, Memory, Place, Reservation, Waiter};
