//! gRPC over HTTP/2, without tonic's generated servers.
//!
//! With tonic, a unary call costs four boxes, two 8 KiB buffers and a copy of the message. Here the response needs one
//! buffer, and the request is a slice of the connection's buffer. Errors also have etcd's texts instead of tonic's, for
//! example for oversized messages and unknown methods.
//!
//! | file | what |
//! |---|---|
//! | [`framing`] [`prefix`] | unary calls: frames, limits, metadata, trailers |
//! | [`stream`] [`reply_queue`] | streaming calls; their unsent responses |
//! | [`encoded`] | messages that are passed on without decoding |
//! | [`upload`] | large requests wait for memory |
//! | [`eviction`] | slow clients give their memory back |
//! | [`meters`] | metrics for each RPC |
//! | [`deadline`] | a call's deadline |

pub(super) mod deadline;
pub(super) mod encoded;
pub(super) mod eviction;
pub(super) mod framing;
pub(super) mod meters;
pub(super) mod prefix;
mod reply_queue;
pub(super) mod stream;
pub(super) mod upload;
