//! A member's event loops: [`raft_loop`] starts them, and [`seat`] moves client connections between them.

pub(crate) mod raft_loop;
pub(crate) mod seat;
