//! Authorization, as pure functions of users, roles and key ranges.
//!
//! [`AuthStore`] is the replicated auth state: the users, the roles, and whether authentication is enabled. It is a
//! plain value, and nothing here reads storage, a clock or a token. `mvcc` publishes one with each batch, so a request
//! is checked against the permissions from the same moment as the data that it sees.
//!
//! ```text
//! caller ──> AuthStore::of ──> Grant ──> may_read, may_write, is_everything
//! change ──> AuthStore::change ──> the affected users and roles, or one of etcd's errors
//! ```
//!
//! **The auth revision** starts at 1 and counts changes to users and roles. A token or JWT records the revision at
//! which it was issued. Changing its user's password, deleting its user or disabling authentication records a higher
//! revision, which invalidates the token. So revoking tokens never requires searching for them. A lagging member can't
//! get a command applied with a revoked token either, because apply checks it again at the command's log position.
//!
//! * [`caller`]: the identity behind a request.
//! * [`grant`]: a caller's permissions.
//! * [`role`]: roles, and a user's list of them.
//! * [`chunked_list`]: the long lists in roles and users.
//! * [`key_set`]: unions of key ranges.
//! * [`change`](mod@change): changes to users and roles.
//! * [`book`]: all users and roles.
//! * [`refusal`]: auth errors.

pub mod book;
pub mod caller;
pub mod change;
pub mod chunked_list;
pub mod grant;
pub mod key_set;
pub mod refusal;
pub mod role;

pub use book::{AuthStore, Password, State, User};
pub use caller::{Caller, UserIdentity};
pub use change::{Change, Touched};
pub use grant::Grant;
pub use key_set::KeySet;
pub use refusal::Refusal;
pub use role::{Access, Permission, Role, RoleNames};

/// The name of the user that must exist before authentication can be enabled, and of the role with full access.
pub const ROOT: &str = "root";
