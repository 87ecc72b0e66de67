//! What all calls have in common.
//!
//! [`dispatch`](super::dispatch) finds the RPC, and passes the call to the handler for its kind.
//!
//! | file | what |
//! |---|---|
//! | [`service`] | [`EtcdService`]: state shared by all calls of a member or of a connection |
//! | [`call`] | [`Call`]: the caller and the deadline |
//! | [`rpc`] | a row of the table: who can make a call, and which members answer it |
//! | [`unary`] | calls with one request and one response |
//! | [`streamed`] | streaming and blocking calls, which run in their own tasks |
//! | [`route`] | decides whether a call is served, relayed, held or refused |
//! | [`relay`], [`relayed_stream`] | calls passed on by a member that lags, is full or can't reach the leader |
//! | [`relayed_write`] | answers a relayed write from this member's own log |
//! | [`hold`] | keeps calls waiting if their clients wouldn't retry them |
//! | [`login`] | keeps a failed login from ending the stream that needs it |
//! | [`refusal`] | paces the retries of calls that this member cannot serve |
//! | [`withheld`] | when a member serves no data, whatever the caller's permissions |
//! | [`audit_entry`] | a call's line in the audit log |
//! | [`request_log`] | logs slow calls |
//! | [`response_memory`] | counts large responses until they are sent |
//! | [`tab`] | charges a call to its client |

mod audit_entry;
mod call;
mod hold;
mod login;
mod refusal;
mod relay;
mod relayed_stream;
mod relayed_write;
pub(super) mod request_log;
pub(super) mod response_memory;
mod route;
pub(super) mod rpc;
mod service;
mod streamed;
mod tab;
mod unary;
mod withheld;

pub(super) use call::Call;
pub(super) use hold::{ETCD_REQUEST_TIMEOUT, gives_up};
pub use service::{EtcdService, Limits};
