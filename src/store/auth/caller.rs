//! The identity behind a request.

use std::sync::Arc;

/// The issuer of a command or a read. It is stored with each command in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// An anonymous caller. All clients are anonymous while authentication is disabled.
    #[default]
    Nobody,
    /// A named caller. The user may not exist, because a certificate can contain any name.
    User(Arc<UserIdentity>),
    /// A member acting on the cluster's behalf. It has full access.
    Member,
}

/// The user that a token, JWT or certificate identifies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UserIdentity {
    pub name: Box<str>,
    /// The auth revision at which the token was issued. `None` for a certificate, which auth changes never invalidate.
    pub given_at: Option<u64>,
}

impl Caller {
    pub fn named(name: &str, given_at: Option<u64>) -> Self {
        Self::User(Arc::new(UserIdentity {
            name: name.into(),
            given_at,
        }))
    }

    /// The user name, if the caller has one.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::User(identity) => Some(&identity.name),
            Self::Nobody | Self::Member => None,
        }
    }
}
