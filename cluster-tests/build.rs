//! Exports the simulator's `getrandom`, so that the crate of that name, which looks it up at run time, doesn't find
//! libc's. Exporting every symbol would keep functions of RocksDB whose sources `scripts/lib/rocksdb.sh` leaves out.
//! Also lets the simulator's functions replace those in RocksDB's static library.
#![allow(clippy::print_stdout, reason = "how a build script talks to cargo")]

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-link-arg-bin=quorate-sim=-Wl,--export-dynamic-symbol=getrandom");
    println!("cargo:rustc-link-arg-bin=quorate-sim=-Wl,--allow-multiple-definition");
}
