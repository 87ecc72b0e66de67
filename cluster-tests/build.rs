//! Exports the simulator binary's symbols, so that crates which look one up at run time, as getrandom does, find the
//! simulator's instead of libc's. Also lets the simulator's functions replace those in RocksDB's static library.
#![allow(clippy::print_stdout, reason = "how a build script talks to cargo")]

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-link-arg-bin=quorate-sim=-rdynamic");
    println!("cargo:rustc-link-arg-bin=quorate-sim=-Wl,--allow-multiple-definition");
}
