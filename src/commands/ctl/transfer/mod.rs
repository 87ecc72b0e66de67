//! `export` and `import`: move a prefix through a file.
//!
//! * [`line`](mod@line): one line of such a file.
//! * [`contents`]: reads and checks a whole file.

mod contents;
mod export;
mod import;
mod line;
#[cfg(test)]
mod tests;

pub(super) use export::export;
pub(super) use import::import;
