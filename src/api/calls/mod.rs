//! What all calls have in common.
//!
//! [`dispatch`](super::dispatch) finds the RPC, and hands the call to the carrier for its kind.
//!
//! | file | what |
//! |---|---|
//! | [`service`] | [`EtcdService`]: what the calls of a member, and of one client, share |
//! | [`call`] | [`Call`]: who asks, and until when |
//! | [`rpc`] | a row of the table: who can make a call, and which members answer it |
//! | [`unary`] | one question, one answer |
//! | [`streamed`] | calls with a task of their own: one question and many answers, or many of both |
//! | [`relay`] | calls that the leader answers, because this member's disk is full |
//! | [`refusal`] | paces the retries of calls that this member cannot serve |
//! | [`record`] | a call's line in the audit log |
//! | [`request_log`] | logs slow calls |
//! | [`writers`] | recent writes, counted by client |

mod call;
mod record;
mod refusal;
mod relay;
pub(super) mod request_log;
pub(super) mod rpc;
mod service;
mod streamed;
mod unary;
mod writers;

pub(super) use call::{Call, host};
pub use service::{EtcdService, Limits};
pub(super) use writers::WINDOW_SECONDS;
