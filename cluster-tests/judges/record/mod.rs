//! The record of a run: requests, responses, and what happened to the cluster.
//!
//! A [`Recording`](recording::Recording) holds everything that the judges, the report or a rerun need. Judges read
//! nothing else, so a recording can be judged again offline. It is a directory of JSON and JSON Lines files, in which
//! keys and values are text.
//!
//! Times are microseconds since the run began. A client has one operation outstanding. A failed operation is *refused*
//! only if the error guarantees that it had no effect. Otherwise it is *unknown*: it can take effect once, at any time
//! after it was sent, or never.
//!
//! | file | contents |
//! |---|---|
//! | [`call`] | requests and responses, in etcd's terms |
//! | [`operation`] | a call by a client, with its outcome and its time |
//! | [`watch`] | the responses that watchers received, by stream |
//! | [`request`] | what a client that knows all endpoints saw, after its retries |
//! | [`roll_call`] | what each member did when it was asked to serve at the end |
//! | [`timeline`] | faults, link changes, process states and status samples |
//! | [`recorder`] | collects the history during a run |
//! | [`recording`] | the complete history, and its format on disk |
//! | [`registers`] | the histories of single keys, for other checkers |

pub mod call;
pub mod operation;
pub mod recorder;
pub mod recording;
pub mod registers;
pub mod request;
pub mod roll_call;
pub mod timeline;
pub mod watch;
