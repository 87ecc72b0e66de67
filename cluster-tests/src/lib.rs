//! The fault-testing harness: clusters of real processes with real disks, network partitions, recorded histories and
//! the judges that check them.
//!
//! | module | contents |
//! |---|---|
//! | [`trial`] | `quorate-lab judge`, which applies everything below to any store |
//! | [`application`] | runs a user's program under faults, and reports what it saw |
//! | [`partition`] | the commands that `cluster-tests` and `quorate-lab` share |
//! | [`cluster`] | the cluster under test: real processes, a simulation, or only endpoints |
//! | [`supervisor`] | intercepts a member's file system calls to list, delay, fail or undo them |
//! | [`member_client`] [`dial`] [`caller`] | a client without hidden retries, its channel and its token |
//! | [`tls`] [`namespace`] | for a user's own cluster: encrypted channels, and a key prefix that a run stays under |
//! | [`observe`] [`wait`] [`tasks`] | a member's status, polling with a deadline, and the panics of tasks |
//! | [`feature`] | the parts of the API that a store may lack |
//! | [`raw`] | calls with raw bytes as the request |
//! | [`schedule`] | fault schedules as data, and the effect of each fault |
//! | [`workload`] | what the clients do |
//! | [`history`] | a run as data: requests, responses and cluster events |
//! | [`judge`] | the checks of a recorded run |
//! | [`run`] | runs a cluster with clients and faults, then judges it and writes the report |
//! | [`list`] | lists the faults, workloads, judges and scripted scenarios |
//! | [`canaries`] | planted bugs that the judges must catch |
//! | [`report`] | a run's offline HTML page, its summary and the matrix |
//! | [`script`] | scripted partition scenarios, as readable transcripts with recorded output |
//! | [`shrink`] | finds the smallest list that still fails |
//! | [`sim`] | runs on one thread with a simulated network, clock and disk |
//! | [`stress`] | hostile input, stalled watchers, thousands of leases and fsync counts |
//! | [`compare`] | compares Quorate with a real etcd: requests, watches, HTTP, command lines, traps |
//! | [`mod@bench`] | runs the same load on Quorate and etcd in turn |
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod application;
#[cfg(feature = "product")]
pub mod bench;
pub mod caller;
#[cfg(feature = "product")]
pub mod canaries;
pub mod cluster;
pub mod compare;
pub mod dial;
pub mod feature;
pub mod history;
pub mod judge;
pub mod list;
pub mod member_client;
pub mod metrics;
pub mod namespace;
pub mod observe;
pub mod partition;
pub mod raw;
pub mod report;
pub mod run;
pub mod schedule;
pub mod script;
pub mod shrink;
#[cfg(feature = "product")]
pub mod sim;
#[cfg(feature = "product")]
pub mod stress;
pub mod supervisor;
pub mod tasks;
pub mod tls;
pub mod trial;
pub mod wait;
pub mod workload;

/// Makes `… | head` end without a panic. Restoring SIGPIPE's default action would need unsafe code.
pub fn quiet_on_a_closed_pipe() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let text = panic.payload().downcast_ref::<String>();
        if text.is_some_and(|text| text.contains("Broken pipe")) {
            std::process::exit(141);
        }
        usual(panic);
    }));
}
