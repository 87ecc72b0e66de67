//! This crate has no code. Its manifest aligns the features of the workspace's dependencies.
//!
//! Cargo compiles a dependency once for each set of features, and that set depends on which crates are being built. Every
//! crate with tests has this one as a dev-dependency, so `cargo test -p CRATE` reuses what `scripts/test` has compiled.
//! Programs that depend on Quorate's crates don't get these features.
//!
//! `scripts/test lints` names any dependency that is missing here.
