//! Bootstrapping a cluster, and adding, removing and replacing its members.

mod container;
mod discovery;
mod first_start;
mod force_new_cluster;
mod held_restore;
mod interrupted;
pub mod joining;
mod last_release;
mod membership;
mod moved;
mod pod_recovery;
mod start;
mod stateful_set;
mod upgrade;
mod way_back;
