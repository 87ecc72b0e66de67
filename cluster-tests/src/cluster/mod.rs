//! The clusters that the laboratory works on, and what it does to them. Members are numbered from 1.
//!
//! | file | idea |
//! |---|---|
//! | [`local`] | real processes on this machine: starting them, waiting until they serve, who leads |
//! | [`program`] [`store`] | the command lines of Quorate and etcd; that of any other store, with placeholders |
//! | [`layout`] | who listens where; a loopback address for each cluster |
//! | [`process`] [`throttle`] | ending a member politely, and what it uses; a share of the CPU |
//! | [`proxies`] | the links between members, each direction of which can be cut |
//! | [`members`] | what can be asked of any cluster's members, and waiting for them |
//! | [`controlled`] `local_controlled` | a cluster as a run sees it, real or simulated; real processes as such a cluster |
//! | [`endpoints`] | a cluster that the laboratory did not start |

pub mod controlled;
pub mod endpoints;
pub mod layout;
pub mod local;
mod local_controlled;
pub mod members;
pub mod process;
pub mod program;
pub mod proxies;
pub mod store;
pub mod throttle;

pub use quorate_rig::lines::{link_state, topology};
