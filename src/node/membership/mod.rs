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
//! | [`admission`] | admits newcomers, and removes silent replicas |
//! | [`peer_calls`] | serves changes and admission on the peer port |
//! | [`api`] [`move_leader`] | [`Membership`]: changes that clients request |

mod admission;
mod api;
mod hand_over;
mod member_id;
mod move_leader;
mod peer_calls;
mod reconfigurer;
mod rules;
mod spare_check;
mod spares;

pub use admission::{has_outdated_urls, proof};
pub use api::{LostVote, Member, Membership, ReconfigureError};
pub use move_leader::MoveFailure;
pub use reconfigurer::Reconfigurer;
pub use rules::{REPLICAS_MAX, Reconfiguration, Refused, Rules};
pub use spares::{Tolerance, has_failed_recently, tolerance};

pub(super) use admission::Admission;
pub(super) use hand_over::{hand_over, hand_over_to_intact, successor};
pub(super) use peer_calls::PeerCalls;
pub(super) use spare_check::SpareCheck;
