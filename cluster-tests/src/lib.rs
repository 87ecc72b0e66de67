//! The partition laboratory: clusters of real processes with real disks, links that can be cut,
//! histories and the judges that read them.
//!
//! | module | what it is |
//! |---|---|
//! | [`trial`] | `quorate-lab judge`: everything below, pointed at any store |
//! | [`cluster`] | a cluster as a run sees it: real processes, a simulation, or only endpoints |
//! | [`supervisor`] | a member's system calls on its files: listed, delayed, failed, and taken back |
//! | [`door`] [`dial`] [`caller`] | a client of one member, without hidden retries; its channel; its token |
//! | [`observe`] [`wait`] | what a member says about itself; polling until a deadline |
//! | [`feature`] | the parts of the API that a store may lack |
//! | [`raw`] | calls whose request is bytes |
//! | [`schedule`] | which faults, when, as data; what each makes of the world |
//! | [`workload`] | what the clients do |
//! | [`history`] | a run as data: requests, answers, what happened to the cluster |
//! | [`judge`] | what a run must not show |
//! | [`run`] | a cluster, clients and faults together; the judges and the report after |
//! | [`list`] | which faults, workloads, judges and stories there are |
//! | [`canaries`] | planted bugs, until a judge catches each |
//! | [`report`] | what a run looks like: one page that opens offline, the sentence, the matrix |
//! | [`script`] | stories of partitions: readable transcripts with recorded output |
//! | [`shrink`] | the smallest list that still fails |
//! | [`sim`] | the same in one thread: network, clock and disk simulated |
//! | [`stress`] | hostile input, watchers that do not read, leases by the thousand, fsyncs counted |
//! | [`compare`] | the same to Quorate and to a real etcd: requests, watches, HTTP, command lines, traps |
//! | [`mod@bench`] | the same load on Quorate and on etcd, in turn |
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

#[cfg(feature = "product")]
pub mod bench;
pub mod caller;
#[cfg(feature = "product")]
pub mod canaries;
pub mod cluster;
pub mod compare;
pub mod dial;
pub mod door;
pub mod feature;
pub mod history;
pub mod judge;
pub mod list;
pub mod metrics;
pub mod observe;
pub mod raw;
pub mod report;
pub mod run;
pub mod schedule;
#[cfg(feature = "product")]
pub mod script;
pub mod shrink;
#[cfg(feature = "product")]
pub mod sim;
#[cfg(feature = "product")]
pub mod stress;
pub mod supervisor;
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
