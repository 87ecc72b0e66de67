//! Conversion between etcd's messages and our types. [`quorate_etcd_requests`] checks and converts the requests.
//!
//! | file | what |
//! |---|---|
//! | [`txn_decoding`] | transactions nested deeper than prost allows, bounded |
//! | [`convert`] | outcomes to responses |
//! | [`written`] | the responses to writes that were applied |
//! | [`watch_encoding`] | events to bytes, once for all watchers that get them |
//! | [`credentials`] | a client's credentials |
//! | [`content`] [`audited`] | requests as text, for the log and for the audit log |
//! | [`header`] [`status`] | response headers; errors with etcd's codes and texts |

pub(super) mod audited;
pub(super) mod content;
pub(super) mod convert;
pub(super) mod credentials;
pub(super) mod header;
pub(super) mod status;
pub(super) mod txn_decoding;
pub(super) mod watch_encoding;
pub(super) mod written;

pub(super) use quorate_etcd_requests::{permissions, validate};
