//! Moving in from an etcd that has stopped.
//!
//! Its data directory holds a database, and a log of which the database may lack the last entries. After SIGTERM it lacks
//! none; after a crash or SIGKILL it does, and clients were told that they hold.
//!
//! | file | what |
//! |---|---|
//! | [`folder`] | the data directory of a stopped member: that nobody uses it, that it is whole, what it holds |
//! | [`replay`] | the last entries, carried out as commands |
//! | [`mod@take_over`] | `--take-over-etcd`: members that start on such directories replace etcd |
//! | [`meeting`] | how they talk to each other meanwhile |

mod folder;
mod meeting;
mod replay;
mod take_over;

pub use folder::{Folder, Moved};
pub use replay::Tail;
pub(super) use take_over::{finish_take_over, take_over};
