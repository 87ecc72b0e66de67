//! `--take-over-etcd`: members that start on etcd's data directories replace etcd ([`mod@take_over`]), using their own
//! [`protocol`].

mod protocol;
mod take_over;

pub(super) use take_over::{finish_take_over, take_over};
