//! How a cluster begins, grows, shrinks and is replaced, member by member.

mod container;
mod discovery;
mod first_start;
mod force_new_cluster;
mod interrupted;
mod membership;
mod moved;
mod start;
mod stateful_set;
mod upgrade;
