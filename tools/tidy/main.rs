//! Rules for the source tree that neither Cargo nor Clippy can check.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests read the source tree"
)]

mod commands;
mod cycles;
mod docs;
mod error_texts;
mod generated;
mod layers;
mod levels;
mod manual;
mod source;
