//! Users whose rights change while they work. One client administers; the others are one user, each with a token of its
//! own, at every member in turn. They try all the time, whatever has become of the user, and log in anew only now and
//! then: a token that is worth nothing any more is to be refused for as long as anybody has it.
//!
//! While this runs the cluster asks who calls, and everybody else in the laboratory is one who may do everything
//! ([`lock_up`]).
//!
//! A change without an answer may yet come at any time. So its user is left for a new one. The keys of `user7` begin with
//! `users/user7/`, and he has them if he is there, has the role of his name, and the role has the keys.

use super::client::{Client, DEADLINE, Members};
use crate::caller;
use crate::door::Door;
use crate::history::call::{Answer, Call, Change, Range, Right, Txn};
use crate::history::operation::Outcome;
use crate::wait::until_ok;
use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest,
};
use rand::Rng;
use rand::seq::IndexedRandom;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

/// How a member refuses a token that it does not know, or not any more.
pub const INVALID_TOKEN: &str = "invalid auth token";
/// For members that this works on. Passwords are no secret here, and processors have other things to do.
pub const CHEAP_PASSWORDS: &str = "--bcrypt-cost=4";
/// Everybody's.
pub const PASSWORD: &str = "secret";
const ROOT: &str = "root";
/// For command lines of whoever may do everything.
pub const ROOT_AND_PASSWORD: &str = "root:secret";
const KEYS: u32 = 4;
/// Long enough that most calls meet no change.
const BETWEEN_CHANGES: Duration = Duration::from_millis(150);
/// While he has his keys: whatever is changed then is a loss, and he shall have used what he loses.
const BEFORE_LOSS: Duration = Duration::from_millis(450);
/// Then there is a new user.
const CHANGES_MAX: usize = 40;
/// Of so many turns a client takes one to log in anew,
const TURNS_PER_LOGIN: u32 = 16;
/// and of so many while its token is refused.
const TURNS_PER_LOGIN_REFUSED: u32 = 4;
/// A store need not keep tokens valid for long, so root logs in again.
const TOKEN_AGE_MAX: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(20);

/// What a user has, after the changes so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    pub is_there: bool,
    /// How often he was added. What he was given in an earlier life is worth nothing.
    pub life: u32,
    role_is_there: bool,
    has_role: bool,
    role_has_keys: bool,
}

impl Rights {
    #[must_use]
    pub fn after(mut self, right: Right, is_given: bool) -> Self {
        match right {
            Right::Login => {
                self.is_there = is_given;
                self.life += u32::from(is_given);
                self.has_role = false;
            }
            Right::Role => {
                self.role_is_there = is_given;
                self.has_role = false;
                self.role_has_keys = false;
            }
            Right::Member => self.has_role = is_given,
            Right::Keys => self.role_has_keys = is_given,
        }
        self
    }

    /// Whether he may read and write his keys.
    pub fn has_keys(self) -> bool {
        self.is_there && self.has_role && self.role_has_keys
    }

    /// Changes that a member carries out: nothing is given twice, nor taken from whoever lacks it.
    fn possible(self) -> Vec<(Right, bool)> {
        let mut all = vec![
            (Right::Login, !self.is_there),
            (Right::Role, !self.role_is_there),
        ];
        if self.role_is_there {
            all.push((Right::Keys, !self.role_has_keys));
        }
        if self.role_is_there && self.is_there {
            all.push((Right::Member, !self.has_role));
        }
        all
    }
}

/// The number of the user who is to be tried; 0: nobody was there yet.
#[derive(Clone, Debug, Default)]
pub struct Present(Arc<Mutex<u32>>);

pub async fn work(client: Client, number: usize, present: Present) {
    match number {
        0 => administer(client, &present).await,
        _ => try_all_the_time(client, &present).await,
    }
}

fn name(user: u32) -> String {
    format!("user{user}")
}

async fn administer(mut client: Client, present: &Present) {
    for user in 1.. {
        let mut rights = Rights::default();
        for _ in 0..CHANGES_MAX {
            let pause = match rights.has_keys() {
                true => BEFORE_LOSS,
                false => BETWEEN_CHANGES,
            };
            if !client.context.sleep(Instant::now() + pause).await {
                return;
            }
            let mut possible = rights.possible();
            // Most of the time he shall have something to lose.
            if !rights.has_keys() && client.random.random_range(0..4) > 0 {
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
            let rights_may_change = Arc::clone(&client.context.rights).lock_owned().await;
            let outcome = client.ask(Call::Change(change)).await;
            drop(rights_may_change);
            match outcome {
                Outcome::Ok { .. } => rights = rights.after(right, is_given),
                Outcome::Refused(_) => {}
                Outcome::Unknown(_) => break,
            }
            if rights.is_there {
                *present.0.lock() = user;
            }
        }
    }
}

async fn try_all_the_time(mut client: Client, present: &Present) {
    let mut user = 0;
    let mut count = 0_u64;
    let mut turns_per_login = TURNS_PER_LOGIN;
    while client.turn().await {
        let now = *present.0.lock();
        if now == 0 {
            continue;
        }
        if now != user || client.random.random_range(0..turns_per_login) == 0 {
            let call = Call::LogIn { user: name(now) };
            // Who is refused goes on with the token that he has, and to be anybody he needs one.
            if let Some((_, Answer::Token(token))) = client.call(call).await {
                client.act_as(token);
                user = now;
            }
            continue;
        }
        // A token is good everywhere.
        if client.random.random_range(0..3) == 0 {
            client.turn_away();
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

/// From now on the cluster asks who calls, and whoever in this process has no token of his own is `root`. That ends
/// with what this answers.
///
/// # Errors
/// The cluster cannot be told.
pub async fn lock_up(members: &Members) -> Result<Locked> {
    until_ok("a cluster that asks who calls", PATIENCE, async || {
        let members = members.all();
        let (_, url) = members.first().context("no members")?;
        caller::everybody_is(Some(&only_users(url).await?))?;
        Ok(())
    })
    .await?;
    let mut keeper = JoinSet::new();
    keeper.spawn(keep(members.clone()));
    Ok(Locked { _keeper: keeper })
}

/// A second time is as good as the first.
fn done<T>(answer: Result<Response<T>, Status>) -> Result<(), Status> {
    match answer {
        Err(status) if !status.message().ends_with("already exists") => Err(status),
        _ => Ok(()),
    }
}

/// Has a cluster serve only users, of whom there is root; answers root's token.
///
/// # Errors
/// The member does not do it.
pub async fn only_users(url: &str) -> Result<String> {
    // It may have been told before, without an answer.
    if let Ok(token) = log_in(url).await {
        return Ok(token);
    }
    let mut auth = Door::open(url, DEADLINE)?.auth;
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

/// Root's token, as this member gives it: whoever gives one serves.
///
/// # Errors
/// It does not.
pub async fn log_in(url: &str) -> Result<String> {
    let question = AuthenticateRequest {
        name: ROOT.to_owned(),
        password: PASSWORD.to_owned(),
    };
    let mut auth = Door::open(url, DEADLINE)?.auth;
    Ok(auth.authenticate(question).await?.into_inner().token)
}

/// Renews everybody's token, at each member in turn.
async fn keep(members: Members) {
    for turn in 0_usize.. {
        sleep(TOKEN_AGE_MAX).await;
        let all = members.all();
        let Some((node, url)) = all.get(turn % all.len().max(1)) else {
            continue;
        };
        // Of a cluster that was left meanwhile it is worth nothing.
        if let Ok(token) = log_in(url).await
            && members.url(*node).is_some()
        {
            // It was a token a moment ago.
            caller::everybody_is(Some(&token)).unwrap_or_default();
        }
    }
}

/// The clients move to a cluster that has the same users: from one moment to the next they know its members, and its token.
///
/// # Errors
/// None of the members gives a token.
pub async fn move_to(members: &Members, urls: Vec<(usize, String)>) -> Result<()> {
    let (_, url) = urls.first().context("no members")?;
    let token = until_ok("a token of the new cluster", PATIENCE, async || {
        log_in(url).await
    });
    let token = token.await?;
    members.move_to(urls);
    caller::everybody_is(Some(&token))?;
    Ok(())
}

/// While this lives, everybody is root.
#[derive(Debug)]
pub struct Locked {
    _keeper: JoinSet<()>,
}

impl Drop for Locked {
    fn drop(&mut self) {
        caller::everybody_is(None).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_comes_back_has_nothing_of_what_he_had() {
        let given = [Right::Login, Right::Role, Right::Keys, Right::Member];
        let all = given
            .into_iter()
            .fold(Rights::default(), |rights, right| rights.after(right, true));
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
