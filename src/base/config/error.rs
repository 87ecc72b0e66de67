//! The error for an invalid configuration.

use std::fmt::Display;

/// A one-sentence error message, and the exit code: 2 for a malformed command line, otherwise 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{sentence}")]
pub struct ConfigError {
    pub sentence: String,
    pub exit_code: u8,
}

impl ConfigError {
    pub(super) fn new(sentence: impl Into<String>) -> Self {
        Self {
            sentence: sentence.into(),
            exit_code: 1,
        }
    }

    pub(super) fn invalid(flag: &str, value: &str, reason: impl Display) -> Self {
        Self::new(format!("invalid value {value:?} for --{flag}: {reason}"))
    }

    pub(super) fn usage(sentence: String) -> Self {
        Self {
            sentence,
            exit_code: 2,
        }
    }
}
