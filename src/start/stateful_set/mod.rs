//! A cluster that follows the size of a StatefulSet of Kubernetes.
//!
//! How many pods are wanted is said by the set alone. Every pod asks Kubernetes for it when it matters: a value in the pods'
//! template would restart all of them whenever it changes.
//!
//! | when | what happens |
//! |---|---|
//! | a pod starts with its data | it is the member that it was, unless the others are of another cluster ([`arrival`]) |
//! | a pod starts without | it joins the cluster, or founds one with all others that are wanted ([`arrival`]) |
//! | a pod is stopped, and wanted | nothing: it will be back |
//! | a pod is stopped, and not wanted any more | it has itself removed first, and votes until that is committed ([`departure`]) |
//! | a pod is gone, and not wanted any more | the leader removes its member ([`departure`]) |
//!
//! A set of no pods has paused: nobody leaves. Where Kubernetes does not answer nobody leaves either, and a pod without data
//! waits. [`size`] asks it; [`pods`] knows the names of the others by that of this one.

mod arrival;
mod departure;
mod pods;
mod size;

pub(super) use arrival::{arrive, wait_before_forcing, wait_for_same_cluster};
pub use departure::{follow, leave_if_unwanted};
