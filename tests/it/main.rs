//! Integration tests of in-process members and of the command line. They are built as one test binary, because every
//! additional binary would compile the member's generic code again.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "acceptable in tests"
)]
#![allow(unreachable_pub, reason = "a test binary exports nothing")]

mod harness;

mod access;
mod addresses;
mod archive;
mod availability;
mod backup_job;
mod behind;
mod binary;
mod bootstrap;
mod client;
mod dev;
mod doctor;
mod doctor_data_dir;
mod durability;
mod embedded;
mod failover;
mod fatal_errors;
mod forwarding;
mod full_disk;
mod half_broken;
mod holding;
mod http;
mod init;
mod kubectl_aftermath;
mod kubectl_habits;
mod kubectl_past;
mod kubectl_present;
mod kubectl_reading;
mod leader_priority;
mod lease;
mod library;
mod lock;
mod lock_command;
mod lock_leaving;
mod lock_retry;
mod long_keys;
mod long_work;
mod maintenance;
mod members;
mod memory;
mod metrics;
mod metrics_reference;
mod one_way;
mod overload;
mod parts;
mod range_stream;
mod reclaim;
mod replicas;
mod request_log;
mod request_table;
mod resuming;
mod scripts;
mod service;
mod teams;
mod transfer;
mod ui;
mod undo_limits;
mod watch;
mod watch_members;
