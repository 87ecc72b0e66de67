//! Checks that a request is allowed exactly when the user has permission, while permissions change.
//!
//! One client makes all changes to a user, one at a time. So the user's permissions form a sequence of states, and each
//! call could have seen any state in a contiguous range:
//!
//! ```text
//! changes    |add user|   |grant the role   |    |revoke role  |
//! states   0           1                       2                 3
//! calls      [-------]      [---]       [--]       [-------]
//! can see    0, 1           1           2          2, 3
//! ```
//!
//! Allowing a call is correct if the user had access in one of those states. Denying it is correct if the user lacked
//! access in one of them.
//!
//! A serializable read is checked against what its member had applied. Its response has a revision, and so does the
//! response to each change. If the read's revision is higher than a change's revision, the member had applied that
//! change. If it is lower than a revision that clients had seen before the change was sent, the member had not applied
//! it. A denial has no revision, so the highest one that the same process had reported is used instead.
//!
//! A token is valid only until its user is deleted. A separate promise ([`TOKENS`]) is that it stays valid until then,
//! on every member that has applied the login. etcd doesn't make that promise.

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::record::call::{Answer, Call};
use crate::record::operation::{Operation, Outcome};
use crate::record::timeline::Life;
use crate::workload::Workload;
use crate::workload::{INVALID_TOKEN, Permissions};
use rustc_hash::FxHashMap;

pub const RIGHTS: &str = "rights";
const RIGHTS_PROMISE: &str = "A request is allowed exactly when the user has permission.";
pub const TOKENS: &str = "tokens";
const TOKENS_PROMISE: &str = "An auth token is valid on every member as long as its user exists.";
const SHOWN: usize = 3;

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    if !case.ran(Workload::Users) {
        let none = |name, promise| {
            Finding::not_applicable(name, promise, "the users workload did not run")
        };
        return vec![none(RIGHTS, RIGHTS_PROMISE), none(TOKENS, TOKENS_PROMISE)];
    }
    let index = UserIndex::gather(case);
    let (mut allowed, mut denied, mut either, mut rejected_tokens) = (0_u64, 0_u64, 0_u64, 0_u64);
    let (mut wrong, mut token_violations) = (Vec::new(), Vec::new());
    for (number, operation) in case.of(Workload::Users) {
        let Some(visible) = index.visible(operation) else {
            continue;
        };
        let access = Access::of(&operation.outcome);
        let (some, all) = (
            visible.states.iter().any(|it| *it),
            visible.states.iter().all(|it| *it),
        );
        match access {
            Access::Allowed | Access::Denied if some != all => either += 1,
            Access::Allowed => allowed += 1,
            Access::Denied => denied += 1,
            Access::TokenRejected if visible.is_due => rejected_tokens += 1,
            Access::TokenRejected | Access::Other => {}
        }
        let (title, into) = match access {
            Access::Allowed if !some => {
                ("A user without permission was allowed access", &mut wrong)
            }
            Access::Denied if all => ("A user with permission was denied access", &mut wrong),
            Access::TokenRejected if visible.is_due => {
                ("A valid auth token was rejected", &mut token_violations)
            }
            _ => continue,
        };
        if into.len() < SHOWN {
            into.push(violation(case, title, number, operation, &visible));
        }
    }
    let summary = format!(
        "{allowed} requests allowed, {denied} denied, {either} concurrent with a permission \
         change; {} changes to {} users",
        index
            .histories
            .values()
            .map(|history| history.changes.len())
            .sum::<usize>(),
        index.histories.len()
    );
    let logins = format!(
        "{} tokens, {rejected_tokens} rejections of a valid token",
        index.logins.len()
    );
    vec![
        Finding::of(RIGHTS, RIGHTS_PROMISE, allowed + denied, summary, wrong),
        Finding::of(TOKENS, TOKENS_PROMISE, allowed, logins, token_violations),
    ]
}

/// What a response says about the caller's access.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Allowed,
    Denied,
    /// The member rejected the token.
    TokenRejected,
    /// An unrelated error, or one that the client should retry.
    Other,
}

impl Access {
    fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Ok { .. } => Self::Allowed,
            Outcome::Refused(why) => {
                let is = |texts: &[&str]| texts.iter().any(|text| why.ends_with(text));
                // The last two errors come from a member that still has auth disabled, although the cluster has enabled
                // it.
                if is(&[
                    "permission denied",
                    "invalid user ID or password",
                    "user name is empty",
                    "authentication is not enabled",
                ]) {
                    Self::Denied
                } else if is(&[INVALID_TOKEN, "user name not found"]) {
                    Self::TokenRejected
                } else {
                    Self::Other
                }
            }
            Outcome::Unknown(_) => Self::Other,
        }
    }
}

/// An acknowledged change.
struct Changed {
    number: usize,
    began: u64,
    ended: u64,
    /// A lower and an upper bound on the store's revision when the change was applied.
    revisions: (i64, i64),
    permissions: Permissions,
}

/// The changes to one user.
#[derive(Default)]
struct UserChanges {
    changes: Vec<Changed>,
    /// When the first change with an unknown outcome was sent. The user's state is unknown from then on.
    lost_at: Option<u64>,
}

impl UserChanges {
    /// The user's permissions after the given number of changes.
    fn permissions(&self, changes: usize) -> Permissions {
        let last = changes.checked_sub(1).and_then(|at| self.changes.get(at));
        last.map_or_else(Permissions::default, |change| change.permissions)
    }
}

/// The states that a call could have seen.
struct VisibleStates {
    /// For each of those states, whether the call must be allowed.
    states: Vec<bool>,
    /// The operation numbers of the surrounding changes and of the login.
    evidence: Vec<usize>,
    /// Whether the member must accept the token: the user existed throughout, and the member has applied the login.
    is_due: bool,
}

/// An index of the users, tokens and members in the recording.
struct UserIndex<'a> {
    histories: FxHashMap<&'a str, UserChanges>,
    /// The login that issued each token.
    logins: FxHashMap<&'a str, usize>,
    /// For each member, over time, the highest revision that its process had returned in a read.
    shown: FxHashMap<usize, Vec<(u64, i64)>>,
    operations: &'a [Operation],
}

impl<'a> UserIndex<'a> {
    fn gather(case: &Case<'a>) -> Self {
        let operations = case.recording.operations.as_slice();
        let mut index = Self {
            histories: FxHashMap::default(),
            logins: FxHashMap::default(),
            shown: shown(case),
            operations,
        };
        let reached = reached(operations);
        let mut changes: Vec<(usize, &Operation)> = case.of(Workload::Users).collect();
        changes.sort_by_key(|(_, operation)| operation.invoked);
        for (number, operation) in changes {
            if let (Call::LogIn { .. }, Some((_, Answer::Token(token)))) =
                (&operation.call, operation.answer())
            {
                index.logins.insert(token, number);
            }
            let Call::Change(change) = &operation.call else {
                continue;
            };
            let history = index.histories.entry(&change.user).or_default();
            match &operation.outcome {
                Outcome::Ok { header, .. } => {
                    let permissions = history.permissions(history.changes.len());
                    history.changes.push(Changed {
                        number,
                        began: operation.invoked,
                        ended: operation.completed,
                        revisions: (before(&reached, operation.invoked), header.revision),
                        permissions: permissions.after(change.right, change.is_given),
                    });
                }
                Outcome::Refused(_) => {}
                Outcome::Unknown(_) => {
                    let lost_at = history.lost_at.unwrap_or(u64::MAX);
                    history.lost_at = Some(lost_at.min(operation.invoked));
                }
            }
        }
        index
    }

    /// The permission states that a call could have seen. `None` if they are unknown, or the call doesn't depend on a
    /// user's permissions.
    fn visible(&self, operation: &Operation) -> Option<VisibleStates> {
        if let Call::LogIn { user } = &operation.call {
            let history = self.histories.get(user.as_str())?;
            let (first, last) = state_range(history, operation, None)?;
            let states = (first..=last).map(|state| history.permissions(state).is_there);
            return Some(VisibleStates {
                states: states.collect(),
                evidence: around(history, first, last),
                is_due: false,
            });
        }
        if matches!(operation.call, Call::Change(_)) {
            return None;
        }
        let login = *self.logins.get(operation.token.as_deref()?)?;
        let given = self.operations.get(login)?;
        let Call::LogIn { user } = &given.call else {
            return None;
        };
        let history = self.histories.get(user.as_str())?;
        let life = life(history, given)?;
        let known = before(self.shown.get(&operation.node)?, operation.invoked);
        let alone = matches!(&operation.call, Call::Range(range) if range.serializable);
        let (first, last) = state_range(history, operation, alone.then_some(known))?;
        let states = (first..=last).map(|state| history.permissions(state));
        let is_same_user =
            |permissions: &Permissions| permissions.is_there && permissions.life == life;
        let login_revision = given.answer()?.0.revision;
        let mut evidence = around(history, first, last);
        evidence.push(login);
        Some(VisibleStates {
            is_due: known > login_revision
                && states.clone().all(|permissions| is_same_user(&permissions)),
            states: states
                .map(|permissions| is_same_user(&permissions) && permissions.has_keys())
                .collect(),
            evidence,
        })
    }
}

/// Which incarnation of the user logged in. `None` if the user was added or deleted during the login.
fn life(history: &UserChanges, login: &Operation) -> Option<u32> {
    let (first, last) = state_range(history, login, None)?;
    let life = history.permissions(first).life;
    let mut states = (first..=last).map(|state| history.permissions(state));
    states
        .all(|permissions| permissions.is_there && permissions.life == life)
        .then_some(life)
}

/// The first and last state of the user's permissions that a call could have seen. State N is the one after N changes.
///
/// `known` is set only for a serializable read. It is the highest revision that the member had reported before the
/// read.
fn state_range(
    history: &UserChanges,
    operation: &Operation,
    known: Option<i64>,
) -> Option<(usize, usize)> {
    if history.lost_at.is_some_and(|at| at <= operation.completed) {
        return None;
    }
    let changes = &history.changes;
    let asked = changes.partition_point(|change| change.began <= operation.completed);
    let Some(known) = known else {
        let over = changes.partition_point(|change| change.ended < operation.invoked);
        return Some((over, asked));
    };
    let told = operation.answer().map(|(header, _)| header.revision);
    let applied = told.unwrap_or(known);
    let first = changes.partition_point(|change| change.revisions.1 < applied);
    let last = told.map_or(asked, |told| {
        asked.min(changes.partition_point(|change| change.revisions.0 <= told))
    });
    Some((first, last.max(first)))
}

/// The changes that produced these states, and the change that ended the last one.
fn around(history: &UserChanges, first: usize, last: usize) -> Vec<usize> {
    let changes = history.changes.iter().enumerate();
    let near = changes.filter(|(at, _)| (first..=last + 1).contains(&(at + 1)));
    near.map(|(_, change)| change.number).collect()
}

/// The highest revision that any client had received, over time.
fn reached(operations: &[Operation]) -> Vec<(u64, i64)> {
    let told = operations.iter().filter_map(|operation| {
        let (header, _) = operation.answer()?;
        Some((operation.completed, Some(header.revision)))
    });
    rising(told.collect())
}

/// For each member, the highest revision that it had returned in a read, over time. The value drops to 0 when the
/// member restarts.
fn shown(case: &Case<'_>) -> FxHashMap<usize, Vec<(u64, i64)>> {
    let mut moments: FxHashMap<usize, Vec<(u64, Option<i64>)>> = FxHashMap::default();
    let lives = case.recording.lives.iter();
    let starts: Vec<_> = lives
        .filter(|change| !matches!(change.life, Life::Paused | Life::Slowed(_)))
        .collect();
    for start in &starts {
        let of = moments.entry(start.node).or_default();
        of.push((start.at, None));
    }
    for operation in &case.recording.operations {
        let (Call::Range(_), Some((header, _))) = (&operation.call, operation.answer()) else {
            continue;
        };
        // If the member restarted during the read, it is unknown which process responded.
        let span = operation.invoked..=operation.completed;
        let mut between = starts.iter().filter(|start| span.contains(&start.at));
        if !between.any(|start| start.node == operation.node) {
            let of = moments.entry(operation.node).or_default();
            of.push((operation.completed, Some(header.revision)));
        }
    }
    let members = moments.into_iter();
    members.map(|(node, all)| (node, rising(all))).collect()
}

/// Sorts by time and replaces each revision with the running maximum. `None` resets the maximum.
fn rising(mut moments: Vec<(u64, Option<i64>)>) -> Vec<(u64, i64)> {
    moments.sort_unstable();
    let mut highest = 0;
    let moments = moments.into_iter().map(|(at, revision)| {
        highest = revision.map_or(0, |revision| highest.max(revision));
        (at, highest)
    });
    moments.collect()
}

/// The running maximum just before `at`.
fn before(rising: &[(u64, i64)], at: u64) -> i64 {
    let said = rising.partition_point(|(when, _)| *when < at);
    let last = said.checked_sub(1).and_then(|last| rising.get(last));
    last.map_or(0, |(_, revision)| *revision)
}

fn violation(
    case: &Case<'_>,
    title: &str,
    number: usize,
    operation: &Operation,
    visible: &VisibleStates,
) -> Violation {
    let changes = visible.evidence.iter().filter_map(|at| case.operation(*at));
    let changes: Vec<String> = changes
        .map(|operation| operation.call.to_string())
        .collect();
    let answer = match &operation.outcome {
        Outcome::Ok { .. } => "succeeded".to_owned(),
        Outcome::Refused(why) | Outcome::Unknown(why) => format!("failed with \"{why}\""),
    };
    Violation {
        title: title.to_owned(),
        explanation: format!(
            "the request from {} to n{} ({}) {answer}; related operations: {}",
            operation.client,
            operation.node,
            operation.call,
            changes.join(", ")
        ),
        contradicts: "the permission changes acknowledged earlier".to_owned(),
        operations: case.in_order(visible.evidence.iter().copied().chain([number]).collect()),
        offender: Some(number),
        at: Some(operation.completed),
        ..Violation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::{ModelStore, header_of, verdict};
    use crate::record::call::{Change, Range, Right};
    use crate::record::recording::Recording;

    const DENIED: &str = "PermissionDenied: etcdserver: permission denied";
    const INVALID: &str = "Unauthenticated: etcdserver: invalid auth token";

    /// A store, and the token from the last login.
    struct Scenario {
        store: ModelStore,
        token: Option<String>,
    }

    impl Scenario {
        fn new() -> Self {
            let store = ModelStore::new();
            let mut scenario = Self { store, token: None };
            for right in [Right::Login, Right::Role, Right::Keys, Right::Member] {
                scenario.change(right, true);
            }
            scenario.log_in();
            // Make the member report a revision that is newer than the login.
            scenario.store.put("probe.0", "probe/1", "1");
            scenario.store.get("probe.0", "probe/1");
            scenario
        }

        fn change(&mut self, right: Right, is_given: bool) -> usize {
            let user = "user1".to_owned();
            let change = Change {
                user,
                right,
                is_given,
            };
            let number = self.store.call("users.0", Call::Change(change));
            // Advance the store's revision between changes.
            self.store.put("probe.0", "probe/1", &number.to_string());
            number
        }

        fn log_in(&mut self) {
            let user = "user1".to_owned();
            let number = self.store.call("users.1", Call::LogIn { user });
            let operation = &self.store.recording.operations[number];
            match operation.answer() {
                Some((_, Answer::Token(token))) => self.token = Some(token.clone()),
                other => panic!("{other:?}"),
            }
        }

        fn signed(&mut self, number: usize) -> usize {
            self.store.recording.operations[number].token = self.token.clone();
            number
        }

        fn put(&mut self) -> usize {
            let number = self.store.put("users.1", "users/user1/1", "x");
            self.signed(number)
        }

        fn refused(&mut self, why: &str) -> usize {
            let call = Call::Range(Range::one("users/user1/1"));
            let number = self.store.refused("users.1", call, why);
            self.signed(number)
        }

        fn alone(&mut self) -> usize {
            let range = Range {
                serializable: true,
                ..Range::one("users/user1/1")
            };
            let number = self.store.call("users.1", Call::Range(range));
            self.signed(number)
        }

        fn verdicts(self) -> [Verdict; 2] {
            verdicts(&self.store.end())
        }
    }

    fn verdicts(recording: &Recording) -> [Verdict; 2] {
        [RIGHTS, TOKENS].map(|name| verdict(judge, name, recording))
    }

    const RIGHT: [Verdict; 2] = [Verdict::Passed, Verdict::Passed];
    const WRONG: [Verdict; 2] = [Verdict::Failed, Verdict::Passed];

    #[test]
    fn access_must_match_permissions() {
        let mut scenario = Scenario::new();
        scenario.put();
        scenario.change(Right::Member, false);
        scenario.refused(DENIED);
        assert_eq!(scenario.verdicts(), RIGHT);
        let mut scenario = Scenario::new();
        scenario.refused(DENIED);
        assert_eq!(scenario.verdicts(), WRONG);
        let mut scenario = Scenario::new();
        scenario.change(Right::Keys, false);
        scenario.put();
        assert_eq!(scenario.verdicts(), WRONG);
    }

    #[test]
    fn login_must_succeed_exactly_while_the_user_exists() {
        let said = |is_there: bool, why: Option<&str>| {
            let mut scenario = Scenario::new();
            if !is_there {
                scenario.change(Right::Login, false);
            }
            match why {
                None => scenario.log_in(),
                Some(why) => {
                    let user = "user1".to_owned();
                    scenario.store.refused("users.1", Call::LogIn { user }, why);
                }
            }
            scenario.verdicts()
        };
        let failed =
            Some("InvalidArgument: etcdserver: authentication failed, invalid user ID or password");
        assert_eq!((said(true, None), said(true, failed)), (RIGHT, WRONG));
        assert_eq!((said(false, None), said(false, failed)), (WRONG, RIGHT));
        let off = Some("FailedPrecondition: etcdserver: authentication is not enabled");
        assert_eq!(said(true, off), WRONG);
    }

    #[test]
    fn empty_user_name_error_counts_as_a_denial() {
        let mut scenario = Scenario::new();
        scenario.refused("InvalidArgument: etcdserver: user name is empty");
        assert_eq!(scenario.verdicts(), WRONG);
    }

    #[test]
    fn accepts_either_outcome_while_permissions_are_changing() {
        for is_allowed in [true, false] {
            let mut scenario = Scenario::new();
            scenario.put();
            let change = scenario.change(Right::Keys, false);
            let call = match is_allowed {
                true => scenario.put(),
                false => scenario.refused(DENIED),
            };
            let mut recording = scenario.store.end();
            recording.operations[change].completed = recording.operations[call].completed;
            assert_eq!(verdicts(&recording), RIGHT);
        }
    }

    #[test]
    fn old_token_must_be_rejected_after_the_user_is_recreated() {
        let again = |scenario: &mut Scenario| {
            for (right, is_given) in [
                (Right::Login, false),
                (Right::Login, true),
                (Right::Member, true),
            ] {
                scenario.change(right, is_given);
            }
        };
        let mut scenario = Scenario::new();
        scenario.put();
        again(&mut scenario);
        scenario.refused(INVALID);
        assert_eq!(scenario.verdicts(), RIGHT);
        let mut scenario = Scenario::new();
        again(&mut scenario);
        scenario.put();
        assert_eq!(scenario.verdicts(), WRONG);
    }

    #[test]
    fn only_the_token_check_flags_a_rejected_valid_token() {
        let mut scenario = Scenario::new();
        scenario.put();
        scenario.refused(INVALID);
        assert_eq!(scenario.verdicts(), [Verdict::Passed, Verdict::Failed]);
    }

    #[test]
    fn serializable_read_is_judged_at_its_own_revision() {
        let mut scenario = Scenario::new();
        let before = scenario.store.revision;
        scenario.change(Right::Keys, false);
        let read = scenario.alone();
        let mut recording = scenario.store.end();
        assert_eq!(verdicts(&recording), WRONG);
        // The member hadn't applied the change yet.
        header_of(&mut recording, read).revision = before;
        assert_eq!(verdicts(&recording), RIGHT);
    }

    #[test]
    fn denied_serializable_read_is_judged_at_the_last_reported_revision() {
        let refused = |has_shown: bool| {
            let mut scenario = Scenario::new();
            scenario.change(Right::Keys, false);
            scenario.store.get("probe.0", "probe/1");
            scenario.change(Right::Keys, true);
            if has_shown {
                scenario.store.get("probe.0", "probe/1");
            }
            let range = Range {
                serializable: true,
                ..Range::one("users/user1/1")
            };
            let number = scenario
                .store
                .refused("users.1", Call::Range(range), DENIED);
            scenario.signed(number);
            scenario.verdicts()
        };
        assert_eq!((refused(false), refused(true)), (RIGHT, WRONG));
    }

    #[test]
    fn user_is_not_judged_after_a_change_with_an_unknown_outcome() {
        let mut scenario = Scenario::new();
        scenario.put();
        let change = Change {
            user: "user1".into(),
            right: Right::Keys,
            is_given: false,
        };
        scenario
            .store
            .unknown("users.0", Call::Change(change), false);
        scenario.put();
        scenario.refused(DENIED);
        assert_eq!(scenario.verdicts(), RIGHT);
    }
}
