//! Errors from opening the log or accessing its files.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("raft log: cannot {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file was written by a newer version of Quorate. The log was not modified.
    #[error(
        "raft log: {} has format version {found}, but this version only supports up to {known}; \
         nothing was changed, start a newer version",
        file.display()
    )]
    NewerFormat {
        file: PathBuf,
        found: u32,
        known: u32,
    },
    /// Durable data is missing or corrupt. Truncating the log here could lose acknowledged writes,
    /// so it needs a repair. The log was not modified.
    #[error(
        "raft log: {} is damaged at offset {offset}: {reason}",
        file.display()
    )]
    Damaged {
        file: PathBuf,
        offset: u64,
        reason: String,
    },
}

impl LogError {
    pub(super) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io {
            action,
            path,
            source,
        }
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        let kind = match &error {
            LogError::Io { source, .. } => source.kind(),
            LogError::NewerFormat { .. } => io::ErrorKind::Unsupported,
            LogError::Damaged { .. } => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}
