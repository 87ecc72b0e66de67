//! Describes openraft's fatal errors without its types.

use crate::failure::Stopped;
use crate::type_config::TypeConfig;
use openraft::errors::Fatal;
use quorate_store::storage::Failure;
use std::io;

/// Converts a fatal error. `noted` is the original failure of the log or the state, which openraft keeps only as text.
pub(super) fn of(fatal: &Fatal<TypeConfig>, noted: Option<Failure>) -> Stopped {
    let reason = describe(fatal);
    let is_storage = matches!(fatal, Fatal::StorageError(_));
    Stopped {
        failure: is_storage.then(|| noted.unwrap_or_else(|| Failure::of_text(&reason))),
        reason,
    }
}

fn describe(fatal: &Fatal<TypeConfig>) -> String {
    match fatal {
        Fatal::StorageError(error) => storage_failure(&error.to_string()),
        Fatal::Panicked => "consensus panicked".to_owned(),
        Fatal::Stopped => "consensus stopped".to_owned(),
    }
}

pub(super) fn io_error(fatal: &Fatal<TypeConfig>) -> io::Error {
    io::Error::other(of(fatal, None))
}

/// The fields of a storage error are private, so this parses its text: `when VERB SUBJECT: TYPE: CAUSE`.
fn storage_failure(text: &str) -> String {
    let text = text
        .replace(&format!("{}: ", std::any::type_name::<io::Error>()), "")
        .replace("; source: ", ": ");
    let mut cause = text.as_str();
    // One storage error can wrap another.
    while let Some(rest) = cause.strip_prefix("when ").and_then(after_subject) {
        cause = rest;
    }
    cause.to_owned()
}

/// Returns the text after `VERB SUBJECT: `. The subject can contain colons, but only inside parentheses.
fn after_subject(text: &str) -> Option<&str> {
    text.match_indices(": ").find_map(|(at, _)| {
        let (subject, rest) = text.split_at(at);
        let is_complete = subject.matches('(').count() == subject.matches(')').count();
        rest.strip_prefix(": ").filter(|_| is_complete)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::LogError;
    use crate::type_config::log_id_of;
    use openraft::{ErrorSubject, ErrorVerb, StorageError};
    use quorate_base::types::Position;

    fn failed(subject: ErrorSubject<TypeConfig>, cause: io::Error) -> StorageError<TypeConfig> {
        StorageError::from_io_error(subject, ErrorVerb::Write, cause)
    }

    #[test]
    fn storage_errors_keep_only_the_file_and_the_cause() {
        let cause = LogError::Io {
            action: "write",
            path: "a (1.seg".into(),
            source: io::Error::other("no room"),
        };
        let entry = log_id_of(Position { term: 2, index: 9 });
        let inner = failed(ErrorSubject::Log(entry), cause.into());
        let outer = failed(ErrorSubject::Store, inner.clone().into());
        for error in [inner, outer] {
            let text = describe(&Fatal::StorageError(error));
            assert_eq!(text, "raft log: cannot write a (1.seg: no room");
        }
    }
}
