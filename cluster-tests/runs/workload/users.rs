//! Users whose permissions change while they work. One client is the administrator. The others all act as the same
//! user, each with its own token, and rotate through the members. They keep sending requests whatever happens to the
//! user, and log in again only occasionally. This checks that an invalid token stays rejected for as long as a client
//! uses it.
//!
//! Auth is enabled while this workload runs, and the rest of the laboratory acts as root ([`act_as_root`]).
//!
//! A change with an unknown outcome can take effect at any time, so the administrator then moves on to a new user. The
//! keys of `user7` begin with `users/user7/`. The user can access them if the user exists, has the role of the same
//! name, and that role has permission for the keys.

use super::client::{Client, Members};
use crate::caller;
use crate::member_client::MemberClient;
use crate::wait::until_ok;
use anyhow::{Context as _, Result};
use lab_judges::record::call::{Answer, Call, Change, Range, Txn};
use lab_judges::record::operation::Outcome;
use lab_judges::workload::DEADLINE;
use lab_judges::workload::{INVALID_TOKEN, Permissions};
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest,
};
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

/// A flag for the members under this workload. The passwords aren't secret, so hashing shouldn't waste CPU time.
pub const CHEAP_PASSWORDS: &str = "--bcrypt-cost=4";
/// The password of every user.
pub const PASSWORD: &str = "secret";
const ROOT: &str = "root";
/// Root's credentials, for command lines.
pub const ROOT_AND_PASSWORD: &str = "root:secret";
const KEYS: u32 = 4;
/// The pause between permission changes. It is long enough that most calls don't overlap a change.
const BETWEEN_CHANGES: Duration = Duration::from_millis(150);
/// The pause before the next change while the user has access. That change will revoke the access, so clients need time
/// to use it first.
const BEFORE_LOSS: Duration = Duration::from_millis(450);
/// After this many changes, the administrator moves on to a new user.
const CHANGES_MAX: usize = 40;
/// A client logs in again once in this many turns, on average.
const TURNS_PER_LOGIN: u32 = 16;
/// While its token is being rejected, a client logs in again once in this many turns, on average.
const TURNS_PER_LOGIN_REFUSED: u32 = 4;
/// Root logs in again after this long, because a store isn't required to keep tokens valid for long.
const TOKEN_AGE_MAX: Duration = Duration::from_millis(500);
const SETUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The number of the user that clients should act as, or 0 before the first user exists.
#[derive(Clone, Debug, Default)]
pub struct CurrentUser(Arc<Mutex<u32>>);

pub async fn work(client: Client, number: usize, current_user: CurrentUser) {
    match number {
        0 => administer(client, &current_user).await,
        _ => act_as_user(client, &current_user).await,
    }
}

fn name(user: u32) -> String {
    format!("user{user}")
}

async fn administer(mut client: Client, current_user: &CurrentUser) {
    for user in 1.. {
        let mut permissions = Permissions::default();
        for _ in 0..CHANGES_MAX {
            let pause = match permissions.has_keys() {
                true => BEFORE_LOSS,
                false => BETWEEN_CHANGES,
            };
            if !client.context.sleep(Instant::now() + pause).await {
                return;
            }
            let mut possible = permissions.possible();
            // Prefer grants, so that the user usually has access that a later change can revoke.
            if !permissions.has_keys() && client.random.random_range(0..4) > 0 {
                possible.retain(|(_, is_given)| *is_given);
            }
            let Some((right, is_given)) = possible.choose(&mut client.random).copied() else {
                break;
            };
            let change = Change {
                user: name(user),
                right,
                is_given,
            };
            let auth_guard = Arc::clone(&client.context.auth_lock).lock_owned().await;
            let outcome = client.ask(Call::Change(change)).await;
            drop(auth_guard);
            match outcome {
                Outcome::Ok { .. } => permissions = permissions.after(right, is_given),
                Outcome::Refused(_) => {}
                Outcome::Unknown(_) => break,
            }
            if permissions.is_there {
                *current_user.0.lock() = user;
            }
        }
    }
}

async fn act_as_user(mut client: Client, current_user: &CurrentUser) {
    let mut user = 0;
    let mut count = 0_u64;
    let mut turns_per_login = TURNS_PER_LOGIN;
    while client.turn().await {
        let now = *current_user.0.lock();
        if now == 0 {
            continue;
        }
        if now != user || client.random.random_range(0..turns_per_login) == 0 {
            let call = Call::LogIn { user: name(now) };
            // If the login fails, keep the old token. The client switches to a new user only with that user's token.
            if let Some((_, Answer::Token(token))) = client.call(call).await {
                client.act_as(token);
                user = now;
            }
            continue;
        }
        // Switch members now and then, because a token must be valid on every member.
        if client.random.random_range(0..3) == 0 {
            client.switch_member();
        }
        let keys = format!("users/{}/", name(user));
        let key = format!("{keys}{}", client.random.random_range(0..KEYS));
        count += 1;
        let call = match client.random.random_range(0..3) {
            0 => Call::Txn(Txn::put(key, format!("{}-{count}", client.name()))),
            1 => Call::Range(Range::one(key)),
            _ => Call::Range(Range {
                serializable: true,
                ..Range::prefix(keys)
            }),
        };
        turns_per_login = match client.ask(call).await {
            Outcome::Refused(why) if why.ends_with(INVALID_TOKEN) => TURNS_PER_LOGIN_REFUSED,
            _ => TURNS_PER_LOGIN,
        };
    }
}

/// Enables auth, and makes every caller in this process that has no token of its own act as `root`. Callers act as root
/// until the returned guard is dropped.
pub async fn act_as_root(members: &Members) -> Result<RootGuard> {
    until_ok("a cluster that asks who calls", SETUP_TIMEOUT, async || {
        let members = members.all();
        let (_, url) = members.first().context("no members")?;
        caller::set_default_token(Some(&enable_auth(url).await?))?;
        Ok(())
    })
    .await?;
    let mut keeper = JoinSet::new();
    keeper.spawn(renew_root_token(members.clone()));
    Ok(RootGuard { _keeper: keeper })
}

/// Treats "already exists" as success, so that the setup can be repeated.
fn done<T>(answer: Result<Response<T>, Status>) -> Result<(), Status> {
    match answer {
        Err(status) if !status.message().ends_with("already exists") => Err(status),
        _ => Ok(()),
    }
}

/// Creates the user root, enables auth, and returns root's token.
pub async fn enable_auth(url: &str) -> Result<String> {
    // An earlier attempt may have succeeded without a response.
    if let Ok(token) = log_in(url).await {
        return Ok(token);
    }
    let mut auth = MemberClient::open(url, DEADLINE)?.auth;
    let name = ROOT.to_owned();
    let user = AuthUserAddRequest {
        name: name.clone(),
        password: PASSWORD.to_owned(),
        ..AuthUserAddRequest::default()
    };
    done(auth.user_add(user).await)?;
    let role = AuthRoleAddRequest { name: name.clone() };
    done(auth.role_add(role).await)?;
    let (user, role) = (name.clone(), name);
    done(
        auth.user_grant_role(AuthUserGrantRoleRequest { user, role })
            .await,
    )?;
    auth.auth_enable(AuthEnableRequest {}).await?;
    log_in(url).await
}

/// Logs in as root at this member. Success also shows that the member is serving.
pub async fn log_in(url: &str) -> Result<String> {
    let request = AuthenticateRequest {
        name: ROOT.to_owned(),
        password: PASSWORD.to_owned(),
    };
    let mut auth = MemberClient::open(url, DEADLINE)?.auth;
    Ok(auth.authenticate(request).await?.into_inner().token)
}

/// Keeps renewing the shared root token, at each member in turn.
async fn renew_root_token(members: Members) {
    for turn in 0..usize::MAX {
        sleep(TOKEN_AGE_MAX).await;
        let all = members.all();
        let Some((node, url)) = all.get(turn % all.len().max(1)) else {
            continue;
        };
        // Discard the token if the clients have moved to another cluster in the meantime.
        if let Ok(token) = log_in(url).await
            && members.url(*node).is_some()
        {
            // A token that a member has just issued is well-formed, so ignore the error.
            caller::set_default_token(Some(&token)).unwrap_or_default();
        }
    }
}

/// Moves the clients to a cluster that has the same users. They switch to its members and its root token together.
pub async fn move_to(members: &Members, urls: Vec<(usize, String)>) -> Result<()> {
    let (_, url) = urls.first().context("no members")?;
    let token = until_ok("a token of the new cluster", SETUP_TIMEOUT, async || {
        log_in(url).await
    });
    let token = token.await?;
    members.move_to(urls);
    caller::set_default_token(Some(&token))?;
    Ok(())
}

/// Callers without a token of their own act as root until this is dropped.
#[derive(Debug)]
pub struct RootGuard {
    _keeper: JoinSet<()>,
}

impl Drop for RootGuard {
    fn drop(&mut self) {
        caller::set_default_token(None).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab_judges::record::call::Right;

    #[test]
    fn recreated_user_or_role_loses_its_grants() {
        let given = [Right::Login, Right::Role, Right::Keys, Right::Member];
        let all = given
            .into_iter()
            .fold(Permissions::default(), |permissions, right| {
                permissions.after(right, true)
            });
        assert!(all.has_keys());
        for right in given {
            let without = all.after(right, false);
            assert!(!without.has_keys(), "{right:?}");
            let again = without.after(right, true);
            let alone = matches!(right, Right::Keys | Right::Member);
            assert_eq!(again.has_keys(), alone, "{right:?}");
            assert!(without.possible().contains(&(right, true)));
        }
    }
}
