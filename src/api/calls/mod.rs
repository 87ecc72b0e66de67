//! A call on its way: what all of them have in common, whatever they are about.
//!
//! [`dispatch`](super::dispatch) knows the path and who may ask, and hands a call to one of three carriers, by the way in
//! which it is answered.
//!
//! | file | what |
//! |---|---|
//! | [`service`] | [`EtcdService`]: what the calls of a member, and of one client, share |
//! | [`call`] | [`Call`]: who asks, and until when |
//! | [`rule`] | who may make a call, and which members answer it |
//! | [`unary`] | one question, one answer |
//! | [`streamed`] | calls with a task of their own: one question and many answers, or many of both |
//! | [`relay`] | calls that the leader answers, because this member's disk is full |
//! | [`record`] | a call's line in the audit log |
//! | [`writers`] | recent writes, counted by client |

mod call;
mod record;
mod relay;
pub(super) mod rule;
mod service;
mod streamed;
mod unary;
mod writers;

pub(super) use call::{Call, Deadline};
pub use service::{EtcdService, Limits};
pub(super) use writers::WINDOW_SECONDS;
