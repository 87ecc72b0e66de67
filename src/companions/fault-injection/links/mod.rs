//! The links between members. Each direction of a link can be cut, delayed or rate-limited independently.
//!
//! | file | idea |
//! |---|---|
//! | [`link_state`] | the faults on each link, as data |
//! | [`topology`] | which links are cut, and the text form of that: `1\|2,3` |
//! | [`network_conditions`] | what all proxies of a cluster share: the link states, and state that outlives a
//! connection |
//! | [`proxy`] [`diallers`] | a TCP proxy in front of a member's peer port; which member dialled it |
//! | [`pump`] [`wire`] | one direction of a connection; the bytes in flight |

pub mod diallers;
pub mod link_state;
pub mod network_conditions;
pub mod proxy;
pub mod pump;
pub mod topology;
pub mod wire;
