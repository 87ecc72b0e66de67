//! Random calls from several users, sent to a cluster and to a real etcd. This is a separate run, because once auth is
//! enabled, the anonymous requests of the other comparisons would be rejected.
//!
//! Each call has a random caller: anonymous, or a user with their latest token. Meanwhile users and roles come and go,
//! and passwords change, which invalidates tokens. Each call is preceded by `AuthStatus`, which needs no permission, so
//! that the member has applied everything.

use super::{Counts, Plan};
use crate::call::{Answer, Call};
use crate::members::{Members, SLOW_TIMERS, Target, nodes};
use crate::requests::{delete, get, grant, put, range, with};
use crate::{differ, difference, erase};
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use lab_runs::caller::Caller;
use lab_runs::cluster::program::Program;
use lab_runs::workload::users::CHEAP_PASSWORDS;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
    CompactionRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    MemberListRequest, MemberRemoveRequest, StatusRequest,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, VecDeque};
use tonic::Code;

const USERS: [&str; 4] = ["root", "ann", "bob", "cat"];
/// Each role, with the range end that its permission uses for each of [`KEYS`]. So a role never has two ranges that
/// start at the same key. `src/store/auth/change/tests.rs` covers that case.
const ROLES: &[(&str, [&str; 5])] = &[
    ("root", [""; 5]),
    ("readers", ["c", "", "\0", "b", ""]),
    ("writers", ["", "d", "", "\0", "d"]),
];
const PASSWORDS: [&str; 2] = ["one", "two"];
const KEYS: &[&str] = &["a", "b", "ba", "c", "d"];
const LEASES: &[i64] = &[71, 72];
/// The number of calls after which auth is set up again, because random calls may have disabled it and deleted `root`.
const CALLS_PER_AUTH_SETUP: usize = 100;
/// A run fails for lack of coverage if it sees fewer kinds of errors than this.
const ERROR_KINDS_MIN: usize = 12;
/// An unlucky seed gets up to this many more calls to reach that coverage.
const EXTRA_CALLS_MAX: usize = 2_000;

/// Cases where Quorate deliberately responds differently.
const KNOWN_DIFFERENCES: &[(&str, Differs)] = &[(
    "a range that ends before it begins: Quorate needs only the permission for its first key",
    |call, ours, theirs| {
        let (key, end) = match call {
            Call::Range(range) => (&range.key, &range.range_end),
            Call::DeleteRange(delete) => (&delete.key, &delete.range_end),
            _ => return false,
        };
        let has_no_keys = !end.is_empty() && *end != "\0" && end <= key;
        let is_refused = matches!(theirs, Answer::Error(Code::PermissionDenied, _));
        has_no_keys && is_refused && !matches!(ours, Answer::Error(..))
    },
)];
type Differs = fn(&Call, &Answer, &Answer) -> bool;

#[derive(Clone, Debug)]
enum Step {
    /// A call and its user. `None` is anonymous.
    Call(Option<&'static str>, Call),
    LogIn(AuthenticateRequest),
}

/// One of the two clusters, with its users' tokens.
struct Side {
    members: Members,
    callers: BTreeMap<String, Caller>,
}

/// Sends the calls to both clusters and compares the responses.
pub async fn run(plan: &Plan) -> Result<()> {
    let (subject, seed) = (plan.subject, plan.seed);
    println!("differential: users of {subject} and of etcd, seed {seed}");
    let dir = plan.dir.join("users");
    erase(&dir)?;
    let flags = [SLOW_TIMERS, &[CHEAP_PASSWORDS]].concat();
    let start = async |program: Program, part: &str| {
        let store = program.into();
        let members = Members::start(&store, nodes(program), dir.join(part), &flags);
        anyhow::Ok(Side {
            members: Box::pin(members).await?,
            callers: BTreeMap::new(),
        })
    };
    let mut ours = start(subject, "subject").await?;
    let mut theirs = start(Program::Etcd, "reference").await?;
    let mut random = StdRng::seed_from_u64(seed ^ 0x7573_6572);
    let (mut steps, mut errors, mut excused) =
        (Counts::default(), Counts::default(), Counts::default());
    let mut waiting = VecDeque::new();
    for number in 1..=plan.requests + EXTRA_CALLS_MAX {
        if number > plan.requests && check_coverage(&errors).is_ok() {
            break;
        }
        if number % CALLS_PER_AUTH_SETUP == 1 {
            waiting.extend(auth_setup());
        }
        let step = waiting.pop_front().unwrap_or_else(|| next(&mut random));
        let member = random.random_range(1..=nodes(subject));
        let (our_answer, answer) = tokio::join!(
            Box::pin(ours.execute(&step, member)),
            Box::pin(theirs.execute(&step, 1))
        );
        let (our_answer, answer) = (our_answer?, answer?);
        if our_answer != answer {
            let known = match &step {
                Step::Call(_, call) if subject == Program::Quorate => KNOWN_DIFFERENCES
                    .iter()
                    .find(|(_, differs)| differs(call, &our_answer, &answer)),
                _ => None,
            };
            let Some((why, _)) = known else {
                differ!(
                    "step {number} of seed {seed}: {} and etcd differ in {step:?}\n{}",
                    ours.members.describe(member),
                    difference(&answer, &our_answer)
                )
            };
            excused.add(*why);
        }
        steps.add(match &step {
            Step::Call(None, _) => "of nobody",
            Step::Call(Some(user), _) => user,
            Step::LogIn(_) => "a login",
        });
        if let Answer::Error(code, text) = &answer {
            errors.add(format!("{code:?}: {text}"));
        }
    }
    steps.print("no difference in these calls");
    errors.print("errors among them");
    excused.print("known exceptions");
    check_coverage(&errors)?;
    drop((ours, theirs));
    erase(&dir)
}

fn check_coverage(errors: &Counts) -> Result<()> {
    ensure!(
        errors
            .0
            .keys()
            .any(|error| error.ends_with("permission denied")),
        "nobody lacked a right: this run tested nothing"
    );
    let kinds = errors.0.len();
    ensure!(
        kinds >= ERROR_KINDS_MIN,
        "only {kinds} kinds of errors: this run tested too little"
    );
    Ok(())
}

impl Side {
    async fn execute(&mut self, step: &Step, member: usize) -> Result<Answer> {
        let target = self.members.target(member)?;
        let mut asked = target.client.auth.clone();
        let status = asked.auth_status(AuthStatusRequest {}).await;
        status.context("whether anybody asks who calls")?;
        match step {
            Step::Call(user, call) => {
                let caller = user.and_then(|user| self.callers.get(user));
                let client = target
                    .client
                    .with_caller(caller.cloned().unwrap_or_default());
                let mut target = Target { client, ..target };
                call.clone().send(&mut target).await
            }
            Step::LogIn(request) => match asked.authenticate(request.clone()).await {
                Ok(answer) => {
                    let caller = Caller::with_token(&answer.into_inner().token)?;
                    self.callers.insert(request.name.clone(), caller);
                    Ok(Answer::Several(Vec::new()))
                }
                Err(status) => Ok(Answer::Error(status.code(), status.message().to_owned())),
            },
        }
    }
}

fn some<T: Copy>(random: &mut StdRng, all: &[T]) -> T {
    *all.choose(random).expect("the list is not empty")
}

/// Creates all users and enables auth. Random calls alone would need thousands of steps to produce a working `root`,
/// and users who can log in but lack a permission.
fn auth_setup() -> impl Iterator<Item = Step> {
    let root = USERS[0];
    let role = AuthUserGrantRoleRequest {
        user: root.to_owned(),
        role: root.to_owned(),
    };
    let user = |name: &str| AuthUserAddRequest {
        name: name.to_owned(),
        password: PASSWORDS[0].to_owned(),
        ..AuthUserAddRequest::default()
    };
    let users = USERS.map(|name| Call::UserAdd(user(name))).into_iter();
    let rest = [
        Call::UserGrantRole(role),
        Call::AuthEnable(AuthEnableRequest {}),
    ];
    let calls = users.chain(rest).map(|call| Step::Call(Some(root), call));
    calls.chain(USERS.map(|name| {
        Step::LogIn(AuthenticateRequest {
            name: name.to_owned(),
            password: PASSWORDS[0].to_owned(),
        })
    }))
}

/// Generates a step. `root` makes most changes, because otherwise almost none would succeed.
fn next(random: &mut StdRng) -> Step {
    let any_user = match random.random_range(0..10) {
        0 => None,
        1..4 => Some("root"),
        _ => Some(some(random, &USERS)),
    };
    let administrator = match random.random_range(0..8) {
        0 => any_user,
        _ => Some("root"),
    };
    match random.random_range(0..100) {
        0..12 => Step::LogIn(AuthenticateRequest {
            name: some(random, &USERS).to_owned(),
            password: some(random, &PASSWORDS).to_owned(),
        }),
        12..50 => Step::Call(administrator, change(random)),
        _ => Step::Call(any_user, work(random)),
    }
}

fn change(random: &mut StdRng) -> Call {
    let user = some(random, &USERS).to_owned();
    let (role, ends) = some(random, ROLES);
    let role = role.to_owned();
    let password = some(random, &PASSWORDS).to_owned();
    let at = random.random_range(0..KEYS.len());
    let (key, range_end) = (Bytes::from(KEYS[at]), Bytes::from(ends[at]));
    match random.random_range(0..100) {
        0..4 => Call::AuthEnable(AuthEnableRequest {}),
        4 => Call::AuthDisable(AuthDisableRequest {}),
        5..18 => Call::UserAdd(AuthUserAddRequest {
            name: user,
            password,
            options: Some(UserAddOptions {
                no_password: random.random_range(0..20) == 0,
            }),
            ..AuthUserAddRequest::default()
        }),
        18..24 => Call::UserDelete(AuthUserDeleteRequest { name: user }),
        24..30 => Call::UserChangePassword(AuthUserChangePasswordRequest {
            name: user,
            password,
            ..AuthUserChangePasswordRequest::default()
        }),
        30..44 => Call::UserGrantRole(AuthUserGrantRoleRequest { user, role }),
        44..50 => Call::UserRevokeRole(AuthUserRevokeRoleRequest { name: user, role }),
        50..58 => Call::RoleAdd(AuthRoleAddRequest { name: role }),
        58..61 => Call::RoleDelete(AuthRoleDeleteRequest { role }),
        61..78 => Call::RoleGrantPermission(AuthRoleGrantPermissionRequest {
            name: role,
            perm: (random.random_range(0..30) > 0).then(|| Permission {
                perm_type: random.random_range(0..3),
                key,
                range_end,
            }),
        }),
        78..84 => Call::RoleRevokePermission(AuthRoleRevokePermissionRequest {
            role,
            key,
            range_end,
        }),
        84..88 => Call::UserGet(AuthUserGetRequest { name: user }),
        88..91 => Call::UserList(AuthUserListRequest {}),
        91..95 => Call::RoleGet(AuthRoleGetRequest { role }),
        95..98 => Call::RoleList(AuthRoleListRequest {}),
        _ => Call::AuthStatus(AuthStatusRequest {}),
    }
}

/// An ordinary call that doesn't manage users or roles.
fn work(random: &mut StdRng) -> Call {
    let (key, end) = (some(random, KEYS), some(random, KEYS));
    let lease = some(random, LEASES);
    match random.random_range(0..100) {
        0..25 => get(key).into(),
        25..37 => range(key, end).into(),
        37..40 => range(key, "\0").into(),
        40..60 => with(put(key, "x"), |put| {
            put.prev_kv = random.random_range(0..3) == 0;
            put.lease = if random.random_range(0..4) == 0 {
                lease
            } else {
                0
            };
        })
        .into(),
        60..67 => delete(key, end).into(),
        67..72 => Call::LeaseGrant(grant(lease, 1000)),
        72..75 => Call::LeaseRevoke(LeaseRevokeRequest { id: lease }),
        75..78 => Call::LeaseKeepAlive(vec![lease]),
        78..83 => Call::LeaseTimeToLive(LeaseTimeToLiveRequest {
            id: lease,
            keys: random.random(),
        }),
        83..86 => Call::LeaseLeases(LeaseLeasesRequest {}),
        86..89 => Call::MemberList(MemberListRequest { linearizable: true }),
        89..91 => Call::MemberRemove(MemberRemoveRequest { id: 1 }),
        91..94 => Call::Status(StatusRequest {}),
        94..96 => Call::Alarm(AlarmRequest::default()),
        _ => Call::Compact(CompactionRequest {
            revision: 1,
            physical: false,
        }),
    }
}
