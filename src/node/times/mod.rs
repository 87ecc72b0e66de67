//! When which revision was the newest: each member's own note, for people.
//!
//! No clock enters the replicated state, so two members may say different things, and a new one knows nothing of the time
//! before it came. Nothing but questions of people depends on it.
//!
//! [`notes`] is what is remembered, [`keeper`] keeps it in `member/times`, a file that may be lost or damaged: then the notes
//! begin anew.

mod keeper;
mod notes;

pub(super) use keeper::TimeKeeper;
pub use keeper::{Times, write_times};
pub use notes::Note;
