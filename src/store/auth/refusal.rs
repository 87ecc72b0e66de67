//! Auth errors. They are deterministic, so every member returns the same one.

/// The messages are etcd's. The API adds the gRPC status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("root user does not exist")]
    RootUserNotExist,
    #[error("root user does not have root role")]
    RootRoleNotExist,
    #[error("user name already exists")]
    UserAlreadyExist,
    /// The user name is empty. Anonymous callers get this error too.
    #[error("user name is empty")]
    UserEmpty,
    #[error("user name not found")]
    UserNotFound,
    #[error("role name already exists")]
    RoleAlreadyExist,
    #[error("role name not found")]
    RoleNotFound,
    #[error("role name is empty")]
    RoleEmpty,
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    #[error("permission denied")]
    PermissionDenied,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    #[error("invalid auth token")]
    InvalidAuthToken,
    #[error("invalid auth management")]
    InvalidAuthMgmt,
    /// An auth change invalidated the caller's token after it was issued.
    #[error("revision of auth store is old")]
    AuthOldRevision,
}

impl Refusal {
    /// All variants. A variant's index here is its number in replies between members, so add new variants at the end.
    pub const ALL: [Self; 16] = [
        Self::RootUserNotExist,
        Self::RootRoleNotExist,
        Self::UserAlreadyExist,
        Self::UserEmpty,
        Self::UserNotFound,
        Self::RoleAlreadyExist,
        Self::RoleNotFound,
        Self::RoleEmpty,
        Self::AuthFailed,
        Self::PermissionDenied,
        Self::RoleNotGranted,
        Self::PermissionNotGranted,
        Self::AuthNotEnabled,
        Self::InvalidAuthToken,
        Self::InvalidAuthMgmt,
        Self::AuthOldRevision,
    ];

    /// This variant's index in [`Self::ALL`].
    pub fn number(self) -> u8 {
        // The variants are declared in the same order, which the test below checks.
        self as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_error_numbers_match_their_position_in_the_list_of_variants() {
        for (place, refusal) in Refusal::ALL.into_iter().enumerate() {
            assert_eq!(usize::from(refusal.number()), place, "{refusal}");
        }
    }
}
