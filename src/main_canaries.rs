//! `quorate-canaries`: the same binary with the bug that `QUORATE_CANARY` names planted in it.

mod jemalloc;

use std::process::ExitCode;

fn main() -> ExitCode {
    jemalloc::register();
    match quorate_base::canary::plant_from_environment() {
        Ok(()) => quorate::program::run(),
        Err(error) => quorate::program::fail(&error.to_string(), 2),
    }
}
