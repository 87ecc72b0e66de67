//! A cluster that follows the size of a Kubernetes StatefulSet.
//!
//! Only the set defines the desired number of pods, and each pod queries Kubernetes when it needs that number. Putting
//! it in the pod template would restart all pods whenever it changes.
//!
//! | when | what happens |
//! |---|---|
//! | a pod starts with data | it restarts its member, unless the other pods are in another cluster ([`arrival`]) |
//! | a pod starts without data | it joins the cluster, or bootstraps one with the other desired pods ([`arrival`]) |
//! | a pod starts with `--force-new-cluster` | it waits until every other pod is accounted for ([`recovery`]) |
//! | a desired pod stops | nothing, because it will be back |
//! | a scaled-down pod stops | it asks to be removed first, and votes until that is committed ([`departure`]) |
//! | a scaled-down pod is gone | the leader removes its member ([`departure`]) |
//! | the set has read replicas | the leader keeps the number of [`votes`], and a scaled-down pod hands its vote back |
//!
//! A set with zero replicas is paused, so no member leaves. While Kubernetes is unreachable, no member leaves either,
//! and a pod without data waits. [`size`] queries Kubernetes, [`pods`] derives the other pods' names from this one's,
//! and [`others`] calls them.

mod arrival;
mod departure;
mod others;
mod pods;
mod recovery;
mod size;
mod votes;

pub(super) use arrival::lower_pods;
pub use departure::{follow, leave_if_unwanted};
pub(super) use others::{Others, call_timeout};
pub(super) use pods::likely_peers;
pub use recovery::advise_on_size;
pub(super) use recovery::check_before_forcing;
