//! What a command returns.

use quorate_ctl::outcome::Failure;

/// A command's output. It is printed even if the command fails because a part of it is missing.
pub(super) struct Answer {
    pub(super) text: String,
    pub(super) failure: Option<Failure>,
}
