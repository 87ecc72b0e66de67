//! Conversion between etcd's messages and our types. No other module knows both.
//!
//! | file | what |
//! |---|---|
//! | [`txn_decoding`] | transactions nested deeper than prost allows, bounded |
//! | [`validate`] [`txn_duplicates`] | etcd's checks before a proposal |
//! | [`convert`] | requests to commands and queries, outcomes to responses |
//! | [`written`] | the responses to writes that were applied |
//! | [`logged`] | requests of etcd's log to commands |
//! | [`watch_encoding`] | events to bytes, once for all watchers that get them |
//! | [`credentials`] [`permissions`] | a client's credentials; the permissions of roles |
//! | [`content`] [`audited`] | requests as text, for the log and for the audit log |
//! | [`header`] [`status`] | response headers; errors with etcd's codes and texts |

pub(super) mod audited;
pub(super) mod content;
pub(super) mod convert;
pub(super) mod credentials;
pub(super) mod header;
pub(super) mod logged;
pub(super) mod permissions;
pub(super) mod status;
pub(super) mod txn_decoding;
pub(super) mod txn_duplicates;
pub(super) mod validate;
pub(super) mod watch_encoding;
pub(super) mod written;
