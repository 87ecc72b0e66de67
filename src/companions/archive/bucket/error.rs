//! Why a request failed, and whether another attempt can succeed.

use object_store::Error;

/// The maximum length of an error message.
const ERROR_CHARS_MAX: usize = 500;
/// Error codes that ask for another attempt, although some stores send them with a 4xx status.
const BUSY_CODES: [&str; 5] = [
    "SlowDown",
    "RequestTimeout",
    "IncompleteBody",
    "BadDigest",
    "XAmzContentSHA256Mismatch",
];
/// Parts of error messages that point to a wrong setting or a wrong permission.
const LASTING_PHRASES: [&str; 16] = [
    "failed to verify certificate",
    "valid TLS server name",
    "the endpoint is not encrypted",
    "refusing to contact",
    "Received redirect",
    "password in the proxy's URL",
    "must be a URL",
    "non-partial response",
    "ignores the Range header",
    "without a continuation token",
    "Permission denied",
    "Operation not permitted",
    "Read-only file system",
    "Not a directory",
    "No space left on device",
    "Disk quota exceeded",
];

pub(super) type Result<T> = std::result::Result<T, BucketError>;

/// A one-line error that includes the object store's own message.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct BucketError {
    pub(super) kind: Kind,
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// No complete response arrived.
    Lost,
    /// The store answered that it can't serve the request now.
    Busy,
    /// The store answered 404.
    Missing,
    /// The store answered 403. Some stores do that for a missing object too.
    Denied,
    /// Any other error that needs a change of settings or permissions.
    Refused,
}

impl Kind {
    pub(super) fn is_temporary(self) -> bool {
        matches!(self, Self::Lost | Self::Busy)
    }

    pub(super) fn error(self, text: impl Into<String>) -> BucketError {
        BucketError {
            kind: self,
            text: text.into(),
        }
    }

    /// object_store keeps the HTTP status in a private type, so only its message shows it.
    fn of_message(text: &str) -> Self {
        let status = text.split_once("status code: ");
        match status.and_then(|it| it.1.get(..3)?.parse::<u16>().ok()) {
            Some(408 | 429 | 499 | 500 | 502..) => Self::Busy,
            Some(_) => Self::Refused,
            None if LASTING_PHRASES.iter().any(|it| text.contains(it)) => Self::Refused,
            None => Self::Lost,
        }
    }
}

impl BucketError {
    pub(super) fn of(error: &Error) -> Self {
        let text = error.to_string();
        let kind = match error {
            _ if element(&text, "Code").is_some_and(|it| BUSY_CODES.contains(&it)) => Kind::Busy,
            Error::NotFound { .. } => Kind::Missing,
            Error::PermissionDenied { .. } => Kind::Denied,
            // This is how a bulk deletion reports that one of its objects is protected.
            Error::Generic { .. } if text.contains("(code: AccessDenied)") => Kind::Denied,
            Error::Generic { .. } => Kind::of_message(&text),
            _ => Kind::Refused,
        };
        kind.error(explained(&text))
    }
}

fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    let rest = xml.split_once(&format!("<{name}>"))?.1;
    Some(rest.split_once('<')?.0)
}

/// Extracts the code and message from an XML error. Any other error is reduced to one line.
pub(crate) fn explained(error: &str) -> String {
    let message = element(error, "Message").unwrap_or_default();
    let text = match element(error, "Code") {
        Some(code @ "RequestTimeTooSkewed") => {
            format!("this machine's clock is wrong: {code}: {message}")
        }
        Some(code @ ("SignatureDoesNotMatch" | "InvalidAccessKeyId")) => {
            format!("check the access key and its secret: {code}: {message}")
        }
        Some(code @ "NoSuchBucket") => {
            format!("check the URL and the endpoint: {code}: {message}")
        }
        Some(code) => format!("{code}: {message}"),
        None => error
            .rsplit_once("Error performing ")
            .map_or(error, |it| it.1)
            .to_owned(),
    };
    let words: Vec<_> = text.split(char::is_control).collect();
    words.join(" ").chars().take(ERROR_CHARS_MAX).collect()
}
