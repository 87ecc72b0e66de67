//! Repairs a member's log and state before its consensus starts. To the other members, it looks like a crashed one.
//!
//! **Data can come from any member, but promises can't.** The promises are the vote and the end of the log. A repaired
//! member has its own vote, and a log that is at least as up to date as before. Any applied state is committed, and a
//! term and an index identify an entry. So one intact copy of the state and of each entry is enough, and the member
//! that provides it needs no quorum.
//!
//! | file | contents |
//! |---|---|
//! | [`holdings`] [`status`] | what a member has intact; what it reports about that |
//! | [`plan`] | the decision, as a pure function of all members' holdings |
//! | [`survey`] | verifies a member's files |
//! | [`donor`] [`fetch`] | both ends of the peer calls |
//! | [`files`] | reads and writes the files of a state that is being copied |
//! | [`ahead`] [`fetched`] | copies a state before the member stops; keeps that copy |
//! | [`mender`] | carries out the decision |
//! | [`offline`] | the same decision for stopped members' directories |

mod ahead;
pub(crate) mod donor;
pub(crate) mod fetch;
pub(crate) mod fetched;
pub(crate) mod files;
mod holdings;
pub(crate) mod mender;
pub(crate) mod offline;
pub(crate) mod plan;
#[cfg(test)]
mod plan_model;
#[cfg(test)]
mod plan_tests;
pub(crate) mod status;
pub(crate) mod survey;
