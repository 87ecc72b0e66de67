//! `--take-over-etcd`: members that start on etcd's data directories replace etcd ([`take_over`]), using their own
//! [`protocol`].

mod protocol;
mod take_over;

pub(super) use take_over::{Takeover, finish_take_over};
