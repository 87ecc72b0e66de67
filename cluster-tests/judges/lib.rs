//! The plan of a run, the record of what happened, and the checks of that record. This crate starts no processes and
//! makes no calls.
//!
//! | module | contents |
//! |---|---|
//! | [`schedule`] | fault schedules as data, and the effect of each fault |
//! | [`workload`] | what the clients and the judges agree on |
//! | [`feature`] [`namespace`] | the parts of the API that a store may lack; a key prefix that a run stays under |
//! | [`record`] | a run as data: requests, responses and cluster events |
//! | [`judge`] | the checks of a recorded run |
//! | [`shrink`] | finds the smallest list that still fails |
//! | [`report`] | a run's offline HTML page, its summary and the matrix |
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod feature;
pub mod judge;
pub mod namespace;
pub mod record;
pub mod report;
pub mod schedule;
pub mod shrink;
pub mod workload;
