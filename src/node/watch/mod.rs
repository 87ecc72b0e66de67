//! Watches. Events come from the hub, or from the store for watchers that are behind.
//!
//! A [`WatchStream`] backs the API's Watch call, and everything else in this process that waits for a key to change.
//! This module does not depend on gRPC.
//!
//! | file | contents |
//! |---|---|
//! | [`api`] | [`Watches`] |
//! | [`stream`] | the watchers of one client, as one ordered stream |
//! | [`event_reader`] | the pieces of a response that doesn't fit in memory |

mod api;
mod event_reader;
mod stream;

pub use api::Watches;
pub use event_reader::EventReader;
pub use stream::WatchStream;

pub(super) use stream::distribute;
