//! Why a log object or a base can't be read.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    #[error("a newer version of Quorate wrote this archive ({0}): upgrade this program")]
    Newer(String),
    #[error("{0}")]
    Damaged(&'static str),
    /// The key is missing or wrong. This is not damage, so another key can still read the object.
    #[error("{0}")]
    Key(String),
    /// The local disk failed, which says nothing about the archive.
    #[error("{0}")]
    Io(String),
}
