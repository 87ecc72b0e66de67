//! Quorate from outside: the state machine by its commands, members in this process by their doors,
//! the program by its command line. One program, because what is generic in a member is compiled
//! again for each.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a test may"
)]
#![allow(unreachable_pub, reason = "nothing here is reachable from anywhere")]

mod common;
mod support;

mod access;
mod archive;
mod availability;
mod binary;
mod dev;
mod founding;
mod http;
mod keeping;
mod kubectl_past;
mod lease;
mod library;
mod lock;
mod maintenance;
mod members;
mod metrics;
mod overload;
mod range_stream;
mod request_log;
mod scripts;
mod service;
mod state;
mod ui;
mod watch;
mod watch_members;
