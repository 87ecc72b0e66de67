//! Membership changes and leadership transfer.
//!
//! Any member accepts a change and sends it to the leader. There the [`reconfigurer`] checks the [`rules`] and executes
//! one change at a time, each as one log entry.
//!
//! | file | contents |
//! |---|---|
//! | [`member_id`] | the id of a new member |
//! | [`rules`] | which changes are allowed |
//! | [`mod@hand_over`] | a stopping leader transfers leadership to the most up-to-date voter |
//! | [`reconfigurer`] | the leader's side of a change |
//! | [`spares`] | when a replica takes a failed voter's vote, and how many failures a cluster survives |
//! | [`spare_check`] | the leader applies that rule |
//! | [`admission`] | admits a pod of a StatefulSet |
//! | [`peer_calls`] | serves changes and pod admission on the peer port |
//! | [`api`] [`move_leader`] | [`Membership`]: changes that clients request |

mod api;
mod hand_over;
mod member_id;
mod move_leader;
mod peer_calls;
mod admission;
mod reconfigurer;
mod rules;
mod spare_check;
mod spares;

pub use api::{LostVote, Member, Membership, ReconfigureError};
pub use move_leader::MoveFailure;
pub use admission::{has_outdated_urls, proof};
pub use reconfigurer::Reconfigurer;
pub use rules::{REPLICAS_MAX, Reconfiguration, Refused, Rules};
pub use spares::{Tolerance, tolerance};

pub(super) use hand_over::{hand_over, hand_over_to_intact, successor};
pub(super) use peer_calls::PeerCalls;
pub(super) use admission::PodAdmission;
pub(super) use spare_check::SpareCheck;
