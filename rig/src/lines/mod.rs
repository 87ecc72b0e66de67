//! The lines between members, each of which can be cut, slowed or narrowed, and each direction on its own.
//!
//! | file | idea |
//! |---|---|
//! | [`link_state`] | what each line does to bytes, as data |
//! | [`topology`] | which lines are cut, and the text form of that: `1\|2,3` |
//! | [`network_conditions`] | what all proxies of a cluster share: that data, and what outlives a connection |
//! | [`proxy`] [`diallers`] | a TCP proxy in front of a member's peer port; which member dialled it |
//! | [`pump`] [`wire`] | one direction of a connection; the bytes on their way |

pub mod diallers;
pub mod link_state;
pub mod network_conditions;
pub mod proxy;
pub mod pump;
pub mod topology;
pub mod wire;
