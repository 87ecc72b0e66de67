//! Watches. Events come from the hub, or from the store for watchers that are behind.
//!
//! A [`WatchStream`] backs the API's Watch call, and everything else in this process that waits for a key to change.
//! This module does not depend on gRPC.
//!
//! | file | contents |
//! |---|---|
//! | [`api`] | [`Watches`] |
//! | [`stream`] | the watchers of one client, as one ordered stream |

mod api;
mod stream;

pub use api::Watches;
pub use stream::WatchStream;

pub(super) use stream::distribute;
