//! What is wrong with the cluster. `quorate doctor`, the log, the metrics and the web page all show this one diagnosis.
//!
//! Each member builds frames from all members' reports, when one has changed or a user asks. [`assess`] derives a
//! verdict from that frame alone. Nothing here affects how a member behaves, except that [`self_check`] renews self-signed
//! certificates, saves revocations, and says when new peer certificates are safe to connect with.
//!
//! | file | what |
//! |---|---|
//! | [`self_check`] [`settings`] | what a member adds to its own report: restarts, certificates, connections and flags |
//! | [`handshakes`] | whether new connections to the peers would work |
//! | [`revocations`] | which revocation lists a member has, and saving their entries |
//! | [`start_files`] | whether the keys and log directories would allow a restart |
//! | [`runs`] [`offline`] | how a member's last runs ended; why it isn't running |
//! | [`reports`] | when a member shares its report, and when it polls the others |
//! | [`frame`] [`frames`] [`archive`] | the cluster at one moment, and how that is built from the reports |
//! | [`claims`] | what one report proves about elections and discarded entries |
//! | [`health`] | when a member counts as stalled, and a disk as slow |
//! | [`histories`] | whether two members have data of different origins |
//! | [`findings`] [`verdict`] [`text`] | the rules, their result, and its wording |
//! | [`advice`] [`proxies`] [`old_authority`] | what the setup lacks, even if the cluster is healthy |
//! | [`restored`] | the notice after a restore |
//! | [`events`] [`outage`] | what has happened between two frames; how long writes had to wait |
//! | [`recovery`] | whether a cluster of `quorate dev` has recovered from its faults, or has had time to |
//! | [`monitor`] | the loop that runs all of this in a member |
//! | [`journal`] [`report`] | the log lines; what `quorate doctor` gets |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod advice;
mod archive;
mod claims;
pub mod events;
mod findings;
pub mod frame;
pub mod frames;
mod handshakes;
mod health;
mod histories;
mod journal;
mod monitor;
pub mod offline;
mod old_authority;
pub mod outage;
mod proxies;
pub mod recovery;
pub mod report;
mod reports;
mod restored;
mod revocations;
pub mod runs;
mod self_check;
mod settings;
mod start_files;
pub mod text;
pub mod verdict;

pub use findings::assess;
pub use monitor::{Monitor, TICK};
pub use self_check::{Certificates, Process};
