//! Client connections: gRPC and plain HTTP on one port.
//!
//! | file | what |
//! |---|---|
//! | [`listen`] | accepts clients, HTTP settings, orderly stop |
//! | [`gate`] | keeps clients away until the member is ready |
//! | [`serving_threads`] | the threads that serve them |
//! | [`protocol_detection`] | detects HTTP/1.1 or HTTP/2 from a client's first bytes |
//! | [`authority`] | accepts any `:authority`, as etcd does |
//! | [`window`] [`window_writer`] | flow control for requests under a memory limit |
//! | [`small_frames`] | merges a stream's small frames while its handler is busy |
//! | [`frames`] [`hpack`] [`label`] | the parts of HTTP/2 that we read ourselves |
//! | [`http_fallback`] | the interface for handling plain HTTP requests |

mod authority;
mod frames;
pub(super) mod gate;
mod hpack;
pub(super) mod http_fallback;
mod label;
pub(super) mod listen;
mod protocol_detection;
pub(super) mod serving_threads;
mod small_frames;
pub(super) mod window;
mod window_writer;
