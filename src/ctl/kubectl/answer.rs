//! What a command returns.

use crate::outcome::Failure;

/// A command's output. It is printed even if the command fails because a part of it is missing.
pub(super) struct Answer {
    pub(super) text: String,
    pub(super) failure: Option<Failure>,
}
