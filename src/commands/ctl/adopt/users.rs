//! Gives the new cluster the old one's users and roles: before any data that they protect, and again at the cutover.
//!
//! Users and roles arrive with the snapshot that fills the new cluster, but no watch reports later changes to them. So
//! if there are any, the cutover starts with another snapshot, which is the only source of password hashes. The users
//! and roles of either snapshot are written with the ordinary auth calls, which etcd supports too. Those calls raise the new
//! cluster's auth revision, so that revision cannot show whether both clusters have the same users and roles.
//!
//! If both clusters have authentication enabled, it stays enabled in the new one throughout: `root` and the caller are
//! updated in place, and all other users are recreated.

use super::context::Clusters;
use super::fetched::{Fetched, row};
use super::side::Side;
use crate::outcome::{Failure, complain};
use crate::session::Session;
use crate::session::retry::{ignore, retry};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use quorate_client::{Client, ClientError, Reason};
use quorate_etcd_files::bbolt::{self, Database};
use quorate_etcd_files::open;
use quorate_proto::adoption::{Last, Row};
use quorate_proto::authpb::{Role, User, UserAddOptions};
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};
use quorate_store::auth::ROOT;
use tonic::Code;

/// The rows of a snapshot's auth buckets.
fn rows(database: &Database<'_>) -> Result<Last, bbolt::Error> {
    let all = |bucket: &[u8]| {
        let mut found = Vec::new();
        if let Some(mut rows) = database.bucket(bucket)? {
            while rows.advance()? {
                found.push(row(&rows));
            }
        }
        Ok::<_, bbolt::Error>(found)
    };
    Ok(Last {
        auth: all(b"auth")?,
        auth_users: all(b"authUsers")?,
        auth_roles: all(b"authRoles")?,
    })
}

/// Whether authentication is enabled, and the auth revision, which counts changes to that setting, to users and to
/// roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    is_enabled: bool,
    revision: u64,
}

impl State {
    /// Returns `None` for etcd 3.4, which has no `AuthStatus` call.
    async fn of(client: &Client) -> Result<Option<Self>, Failure> {
        match retry(|| client.auth_status(AuthStatusRequest {})).await {
            Ok(answer) => Ok(Some(Self {
                is_enabled: answer.enabled,
                revision: answer.auth_revision,
            })),
            Err(ClientError::Status(status)) if status.code() == Code::Unimplemented => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn read(rows: &[Row]) -> Self {
        let value = |key: &[u8]| rows.iter().find(|row| row.key == key).map(|row| &row.value);
        let revision = value(b"authRevision").and_then(|value| value.first_chunk());
        Self {
            is_enabled: value(b"authEnabled").is_some_and(|value| **value == [1]),
            revision: revision.map_or(0, |bytes| u64::from_be_bytes(*bytes)),
        }
    }
}

/// The old cluster's auth state at the time its users and roles were copied.
pub(super) struct CopiedAuth(Option<State>);

impl CopiedAuth {
    /// Copies the current users and roles to the new cluster. `filled` is the state that this run has just imported, if
    /// any.
    pub(super) async fn over(
        clusters: Clusters<'_>,
        filled: Option<State>,
    ) -> Result<Self, Failure> {
        let Clusters { from, old, new, .. } = clusters;
        let there = State::of(&old.client).await?;
        let is_same = (there.is_some() && there == filled)
            || (has_no_users_or_roles(&old.client).await?
                && has_no_users_or_roles(&new.client).await?);
        if is_same {
            return Ok(Self(there));
        }
        let here = State::of(&new.client).await?;
        let Some(here) = here else {
            return Err(Failure::error(
                "users or roles may have changed since the snapshot, and etcd 3.4 cannot import \
                 them from another cluster",
            ));
        };
        let why = "comparing users and roles";
        let fetched = Fetched::from(from, why).await?;
        let copied = copy(clusters, &open(fetched.file())?, here).await?;
        Ok(Self(there.and(Some(copied))))
    }

    /// Fails if the old cluster's users or roles have changed since they were copied.
    pub(super) async fn check(&self, old: &Client) -> Result<(), Failure> {
        match State::of(old).await? == self.0 {
            true => Ok(()),
            false => Err(Failure::error(
                "users or roles have changed in the old cluster: run the same command again to \
                 copy them",
            )),
        }
    }
}

/// Gives the new cluster the users and roles of a snapshot, and returns their state. `here` is the new cluster's state.
pub(super) async fn copy(
    clusters: Clusters<'_>,
    snapshot: &Database<'_>,
    here: State,
) -> Result<State, Failure> {
    let (to, new) = (clusters.to, &clusters.new.client);
    let wanted = Wanted::read(&rows(snapshot)?)?;
    let random = || to.env.randomness.next_u64();
    let placeholder = format!("{:016x}{:016x}", random(), random());
    wanted
        .apply(new, here, &to.user_name()?, &placeholder)
        .await?;
    check_login(new).await?;
    Ok(wanted.state)
}

/// Copies the users now, if the new cluster would otherwise serve data that needs a login in the old one.
pub(super) async fn protect(clusters: Clusters<'_>) -> Result<(), Failure> {
    // etcd 3.4 doesn't tell whether authentication is on, so copy whatever users it has.
    if State::of(&clusters.old.client).await?.is_none() && is_open(&clusters.new.client).await? {
        return CopiedAuth::over(clusters, None).await.map(drop);
    }
    protect_if_enabled(clusters).await
}

/// Like [`protect`], but only if the old cluster reports that authentication is on. That makes it cheap enough to
/// repeat: for etcd 3.4, which can't report it, `protect` could copy the users each time.
pub(super) async fn protect_if_enabled(clusters: Clusters<'_>) -> Result<(), Failure> {
    if is_open(&clusters.new.client).await?
        && (State::of(&clusters.old.client).await?).is_some_and(|state| state.is_enabled)
    {
        CopiedAuth::over(clusters, None).await?;
    }
    Ok(())
}

/// Whether authentication is known to be off.
async fn is_open(cluster: &Client) -> Result<bool, Failure> {
    let state = State::of(cluster).await?;
    Ok(state.is_some_and(|state| !state.is_enabled))
}

/// Checks that the caller can log in to the new cluster with a password that was just copied.
async fn check_login(new: &Client) -> Result<(), Failure> {
    let listed = retry(|| new.role_list(AuthRoleListRequest {})).await;
    listed.map(drop).map_err(|error| {
        let failure = Failure::from(error);
        Failure {
            text: format!(
                "the new cluster now has the old cluster's users and passwords, but the next \
                 request to it failed: {}. Run this again with a --user or --cert that has the \
                 root role",
                failure.text
            ),
            ..failure
        }
    })
}

/// Warns now if the caller lacks the permissions for the cutover, because replication can run for days before they are
/// needed.
pub(super) async fn warn_if_cut_over_would_fail(
    old: &Side,
    to: &Session,
    new: &Side,
) -> Result<(), Failure> {
    let is_enabled = |state: State| state.is_enabled;
    // etcd can refuse this call if the caller isn't root.
    let (there, here) = (State::of(&old.client).await, State::of(&new.client).await);
    if there.is_ok_and(|state| !state.is_none_or(is_enabled))
        || here.is_ok_and(|state| !state.is_some_and(is_enabled))
    {
        return Ok(());
    }
    let request = AuthUserGetRequest {
        name: to.user_name()?,
    };
    let user = retry(|| old.client.user_get(request.clone())).await;
    if !user.is_ok_and(|user| user.roles.iter().any(|role| role == ROOT)) {
        complain(&format!("warning: {}", needs_root(&request.name)));
    }
    Ok(())
}

fn needs_root(caller: &str) -> String {
    let problem = match caller {
        "" => "no user was given".to_owned(),
        name => format!("{name:?} doesn't have that role in the old cluster"),
    };
    format!(
        "--cut-over needs a user with the root role in both clusters, but {problem}. Specify one \
         with --user or --cert"
    )
}

pub(super) async fn has_no_users_or_roles(client: &Client) -> Result<bool, ClientError> {
    let users = retry(|| client.user_list(AuthUserListRequest {})).await?;
    let roles = retry(|| client.role_list(AuthRoleListRequest {})).await?;
    Ok(users.users.is_empty() && roles.roles.is_empty())
}

/// The old cluster's users, roles and auth state.
struct Wanted {
    state: State,
    users: Vec<(String, User)>,
    roles: Vec<(String, Role)>,
}

impl Wanted {
    fn read(last: &Last) -> Result<Self, Failure> {
        Ok(Self {
            state: State::read(&last.auth),
            users: last
                .auth_users
                .iter()
                .map(named)
                .collect::<Result<_, _>>()?,
            roles: last
                .auth_roles
                .iter()
                .map(named)
                .collect::<Result<_, _>>()?,
        })
    }

    /// Writes these users and roles to the new cluster, whose current auth state is `now`. `caller` must have the root
    /// role there. Each user is created with the password `placeholder`, which is then replaced by the user's real one.
    async fn apply(
        &self,
        new: &Client,
        now: State,
        caller: &str,
        placeholder: &str,
    ) -> Result<(), Failure> {
        let auth_stays_on = now.is_enabled && self.state.is_enabled;
        if auth_stays_on && !self.has_root_role(caller) {
            return Err(Failure::error(needs_root(caller)));
        }
        if now.is_enabled && !auth_stays_on {
            retry(|| new.auth_disable(AuthDisableRequest {})).await?;
        }
        let stays = |name: &str| auth_stays_on && (name == ROOT || name == caller);
        self.apply_roles(new, auth_stays_on).await?;
        for name in retry(|| new.user_list(AuthUserListRequest {})).await?.users {
            if !stays(&name) {
                let request = AuthUserDeleteRequest { name };
                let deleted = retry(|| new.user_delete(request.clone())).await;
                ignore(deleted, Reason::NameNotFound)?;
            }
        }
        // Update the calling user last, because changing its password invalidates the token that these calls use.
        let mut users: Vec<_> = self.users.iter().collect();
        users.sort_by_key(|(name, _)| (stays(name), name == caller));
        for (name, user) in users {
            match stays(name) {
                true => revoke_other_roles(new, name, user).await?,
                false => add(new, name, user, placeholder).await?,
            }
            grant_roles_and_password(new, name, user).await?;
        }
        if self.state.is_enabled && !now.is_enabled {
            retry(|| new.auth_enable(AuthEnableRequest {})).await?;
        }
        Ok(())
    }

    fn has_root_role(&self, name: &str) -> bool {
        let mut users = self.users.iter();
        users.any(|(user, is)| user == name && is.roles.iter().any(|role| role == ROOT))
    }

    async fn apply_roles(&self, new: &Client, auth_stays_on: bool) -> Result<(), Failure> {
        for role in retry(|| new.role_list(AuthRoleListRequest {})).await?.roles {
            if !(auth_stays_on && role == ROOT) {
                let request = AuthRoleDeleteRequest { role };
                let deleted = retry(|| new.role_delete(request.clone())).await;
                ignore(deleted, Reason::NameNotFound)?;
            }
        }
        for (name, role) in &self.roles {
            let request = AuthRoleAddRequest { name: name.clone() };
            let added = retry(|| new.role_add(request.clone())).await;
            ignore(added, Reason::NameExists)?;
            for permission in &role.key_permission {
                let request = AuthRoleGrantPermissionRequest {
                    name: name.clone(),
                    perm: Some(permission.clone()),
                };
                retry(|| new.role_grant_permission(request.clone())).await?;
            }
        }
        Ok(())
    }
}

fn named<T: Message + Default>(row: &Row) -> Result<(String, T), Failure> {
    let name = std::str::from_utf8(&row.key).ok();
    let named = name
        .map(str::to_owned)
        .zip(T::decode(row.value.clone()).ok());
    named
        .ok_or_else(|| Failure::error("the old cluster's snapshot contains a damaged user or role"))
}

async fn add(new: &Client, name: &str, user: &User, placeholder: &str) -> Result<(), Failure> {
    let no_password = user.options.is_some_and(|options| options.no_password);
    let request = AuthUserAddRequest {
        name: name.to_owned(),
        password: placeholder.to_owned(),
        options: Some(UserAddOptions { no_password }),
        ..AuthUserAddRequest::default()
    };
    let added = retry(|| new.user_add(request.clone())).await;
    Ok(ignore(added, Reason::NameExists)?)
}

async fn revoke_other_roles(new: &Client, name: &str, user: &User) -> Result<(), Failure> {
    let request = AuthUserGetRequest {
        name: name.to_owned(),
    };
    for role in retry(|| new.user_get(request.clone())).await?.roles {
        if !user.roles.contains(&role) {
            let request = AuthUserRevokeRoleRequest {
                name: name.to_owned(),
                role,
            };
            let taken = retry(|| new.user_revoke_role(request.clone())).await;
            ignore(taken, Reason::NotGranted)?;
        }
    }
    Ok(())
}

async fn grant_roles_and_password(new: &Client, name: &str, user: &User) -> Result<(), Failure> {
    for role in &user.roles {
        let request = AuthUserGrantRoleRequest {
            user: name.to_owned(),
            role: role.clone(),
        };
        retry(|| new.user_grant_role(request.clone())).await?;
    }
    if !user.password.is_empty() {
        let request = AuthUserChangePasswordRequest {
            name: name.to_owned(),
            hashed_password: STANDARD.encode(&user.password),
            ..AuthUserChangePasswordRequest::default()
        };
        retry(|| new.user_change_password(request.clone())).await?;
    }
    Ok(())
}
