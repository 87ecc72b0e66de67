//! Maps times to revisions, so that users can ask for the state at a given time. Each member keeps its own notes.
//!
//! The replicated state contains no clock readings, so two members can disagree, and a new member has no notes from
//! before it joined. Only queries by time depend on the notes.
//!
//! A member takes a note only when a quorum has just confirmed that its state is current. While it is behind, for
//! whatever reason, its notes have a gap, and clients refuse to translate a time in that gap.
//!
//! [`quorate_directory::times`] defines the data, and [`keeper`] stores it in `member/times`. If that file is lost or damaged, the notes
//! start over.

mod keeper;

pub(super) use keeper::TimeKeeper;
pub use keeper::Times;
pub use quorate_directory::times::Note;
