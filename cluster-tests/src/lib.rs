//! The laboratory's programs. They are built from the crates beside this directory. Each crate uses only those above it
//! in this table.
//!
//! | crate | contents |
//! |---|---|
//! | `lab-judges` | schedules, recordings, the judges that check them, and reports |
//! | `lab-runs` | clients and faults on clusters of real processes |
//! | `lab-simulation` | the same runs on one thread, with a simulated network, clock and disk; planted bugs |
//! | `lab-comparisons` | compares a store with a real etcd: requests, watches, HTTP, command lines, traps |
//! | `lab-benchmarks` | runs the same load on Quorate and etcd in turn |
//!
//! [`trial`] is `quorate-lab judge`, which applies the runs and the comparisons to any store.
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod trial;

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
