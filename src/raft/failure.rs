//! Classifies storage failures, and records the first one separately, because openraft keeps only an error's text.

use crate::log::LogError;
use quorate_base::env::disk::is_damage;
use quorate_store::storage::Failure;
use quorate_store::{mvcc, state_machine, storage};
use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};

/// Why consensus has stopped, or could not start.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct Stopped {
    pub reason: String,
    /// `None` unless the log or the state has failed.
    pub failure: Option<Failure>,
}

/// Returns `None` unless the log or the state has caused `error`.
pub fn failure_behind(error: &(dyn Error + 'static)) -> Option<Failure> {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        // `io::Error::source` skips the wrapped error, so use `get_ref`.
        return failure_behind(error.get_ref()?);
    }
    if let Some(stopped) = error.downcast_ref::<Stopped>() {
        return stopped.failure;
    }
    if let Some(error) = error.downcast_ref::<LogError>() {
        return of_log(error);
    }
    if let Some(state_machine::Error::State(error)) = error.downcast_ref() {
        return error.failure();
    }
    if let Some(mvcc::RequestError::Failed(error)) = error.downcast_ref() {
        return error.failure();
    }
    if let Some(error) = error.downcast_ref::<mvcc::Error>() {
        return error.failure();
    }
    match error.downcast_ref::<storage::Error>() {
        Some(error) => error.failure(),
        None => failure_behind(error.source()?),
    }
}

fn of_log(error: &LogError) -> Option<Failure> {
    match error {
        LogError::Damaged { .. } => Some(Failure::Unreadable),
        LogError::Io {
            action: "read",
            source,
            ..
        } if is_damage(source) => Some(Failure::Unreadable),
        LogError::Io { source, .. } => Some(Failure::of_io(source)),
        LogError::NewerFormat { .. } => None,
    }
}

/// The first failure that was returned to openraft. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct FirstFailure(Arc<OnceLock<Failure>>);

impl FirstFailure {
    pub(crate) fn note(&self, error: &io::Error) {
        if let Some(failure) = failure_behind(error) {
            self.0.get_or_init(|| failure);
        }
    }

    pub(crate) fn get(&self) -> Option<Failure> {
        self.0.get().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_found_through_wrappers_and_never_by_its_words() {
        let corrupt = state_machine::Error::State(mvcc::Error::Corrupt { what: "a row" });
        let wrapped = io::Error::other(io::Error::other(corrupt));
        assert_eq!(failure_behind(&wrapped), Some(Failure::Inconsistent));
        assert_eq!(failure_behind(&io::Error::other(wrapped.to_string())), None);

        let log = |action, errno| {
            let source = io::Error::from_raw_os_error(errno);
            let path = "Corruption: 1.seg".into();
            failure_behind(&io::Error::from(LogError::Io {
                action,
                path,
                source,
            }))
        };
        let (eio, enospc) = (5, 28);
        assert_eq!(log("read", eio), Some(Failure::Unreadable));
        assert_eq!(log("write", eio), Some(Failure::Unexplained));
        assert_eq!(log("write", enospc), Some(Failure::FullDisk));
    }
}
