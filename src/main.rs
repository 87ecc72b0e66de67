//! The `quorate` binary. It only calls [`quorate::program`].

mod jemalloc;

use std::process::ExitCode;

fn main() -> ExitCode {
    jemalloc::register();
    quorate::program::run()
}
