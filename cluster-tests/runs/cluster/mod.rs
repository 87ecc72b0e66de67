//! The clusters that the laboratory tests, and the faults it applies to them. Members are numbered from 1.
//!
//! | file | contents |
//! |---|---|
//! | [`local`] | real processes on this machine: starting them, waiting until they serve, finding the leader |
//! | [`program`] [`store`] | the command lines of Quorate and etcd, and of any other store, with placeholders |
//! | [`layout`] | listen addresses, with a loopback address for each cluster |
//! | [`process`] [`throttle`] | stopping a member gracefully, measuring its resource use, limiting its CPU |
//! | [`proxies`] | the links between members, each direction of which can be cut |
//! | [`members`] | queries and waits that work on any cluster |
//! | [`controlled`] `local_controlled` | the interface that a run uses, and its implementation for real processes |
//! | [`endpoints`] [`access`] | a cluster that the laboratory did not start, and the flags for reaching it |
//! | [`commanded`] [`warden`] | faults in such a cluster through its user's commands, and the process that undoes them |

pub mod access;
pub mod commanded;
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
pub mod warden;

pub use quorate_fault_injection::links::{link_state, topology};
