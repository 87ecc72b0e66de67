//! How far a restore has got.

use std::fmt;

pub type Report<'r> = &'r (dyn Fn(Progress) + Sync);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Bytes of the base.
    Download {
        done: u64,
        total: u64,
    },
    Unpack {
        thousandths: u64,
    },
    /// Log objects.
    Log {
        done: u64,
        total: u64,
    },
}

impl fmt::Display for Progress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Download { done, total } => {
                let (done, total) = (done.div_ceil(1_000_000), total.div_ceil(1_000_000));
                write!(out, "downloading the base: {done} of {total} MB")
            }
            Self::Unpack { thousandths } => {
                write!(out, "unpacking the base: {}%", thousandths / 10)
            }
            Self::Log { done, total } => {
                write!(out, "replaying the log: {done} of {total} objects")
            }
        }
    }
}
