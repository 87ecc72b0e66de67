//! Users whose rights change: nobody is let in who should not be, nor kept out who should.
//!
//! One client makes all changes of a user, one after the other. So what the user has is a row of states, and what a call
//! met is a stretch of that row:
//!
//! ```text
//! changes    |add him|    |give him his role|    |take his role|
//! states   0           1                       2                 3
//! calls      [-------]      [---]       [--]       [-------]
//! may meet   0, 1           1           2          2, 3
//! ```
//!
//! Let in is right if he had his keys in one of these states, kept out if he lacked them in one.
//!
//! A read that a member answers by itself goes by what that member had applied. Its answer names a revision, and so does
//! the answer to each change: who shows a later one than that had the change, and who shows an earlier one than was known
//! before the change was asked for had it not. A refusal names none: for it counts what the same process had shown before.
//!
//! A token is good for one life of a user. That it is good for all of it, on every member that has applied the login, is a
//! promise of its own ([`TOKENS`]), which an etcd does not make.

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::history::call::{Answer, Call};
use crate::history::operation::{Operation, Outcome};
use crate::history::timeline::Life;
use crate::workload::Workload;
use crate::workload::users::{INVALID_TOKEN, Rights};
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
    let records = Records::gather(case);
    let (mut let_in, mut kept_out, mut either, mut renewed) = (0_u64, 0_u64, 0_u64, 0_u64);
    let (mut wrong, mut forgotten) = (Vec::new(), Vec::new());
    for (number, operation) in case.of(Workload::Users) {
        let Some(met) = records.met(operation) else {
            continue;
        };
        let heard = Heard::of(&operation.outcome);
        let (some, all) = (
            met.states.iter().any(|it| *it),
            met.states.iter().all(|it| *it),
        );
        match heard {
            Heard::LetIn | Heard::Denied if some != all => either += 1,
            Heard::LetIn => let_in += 1,
            Heard::Denied => kept_out += 1,
            Heard::Forgotten if met.is_due => renewed += 1,
            Heard::Forgotten | Heard::Nothing => {}
        }
        let (title, into) = match heard {
            Heard::LetIn if !some => ("A user without permission was allowed access", &mut wrong),
            Heard::Denied if all => ("A user with permission was denied access", &mut wrong),
            Heard::Forgotten if met.is_due => ("A valid auth token was rejected", &mut forgotten),
            _ => continue,
        };
        if into.len() < SHOWN {
            into.push(violation(case, title, number, operation, &met));
        }
    }
    let summary = format!(
        "{let_in} requests allowed, {kept_out} denied, {either} concurrent with a permission \
         change; {} changes to {} users",
        records
            .histories
            .values()
            .map(|history| history.changes.len())
            .sum::<usize>(),
        records.histories.len()
    );
    let logins = format!(
        "{} tokens, {renewed} rejections of a valid token",
        records.logins.len()
    );
    vec![
        Finding::of(RIGHTS, RIGHTS_PROMISE, let_in + kept_out, summary, wrong),
        Finding::of(TOKENS, TOKENS_PROMISE, let_in, logins, forgotten),
    ]
}

/// What a client was told about its rights.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Heard {
    LetIn,
    Denied,
    /// The member does not take the token.
    Forgotten,
    /// Something else, or to ask again.
    Nothing,
}

impl Heard {
    fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Ok { .. } => Self::LetIn,
            Outcome::Refused(why) => {
                let is = |texts: &[&str]| texts.iter().any(|text| why.ends_with(text));
                // The last two are of a member that asks nobody who he is, though the cluster does.
                if is(&[
                    "permission denied",
                    "invalid user ID or password",
                    "user name is empty",
                    "authentication is not enabled",
                ]) {
                    Self::Denied
                } else if is(&[INVALID_TOKEN, "user name not found"]) {
                    Self::Forgotten
                } else {
                    Self::Nothing
                }
            }
            Outcome::Unknown(_) => Self::Nothing,
        }
    }
}

/// A change that was made.
struct Changed {
    number: usize,
    began: u64,
    ended: u64,
    /// A revision that the store had before it, and one that it had not exceeded by then.
    revisions: (i64, i64),
    rights: Rights,
}

/// The changes of one user.
#[derive(Default)]
struct History {
    changes: Vec<Changed>,
    /// A change was not answered: from here on nobody knows.
    lost_at: Option<u64>,
}

impl History {
    /// What he had after so many changes.
    fn rights(&self, changes: usize) -> Rights {
        let last = changes.checked_sub(1).and_then(|at| self.changes.get(at));
        last.map_or_else(Rights::default, |change| change.rights)
    }
}

/// What a call met.
struct Met {
    /// In each state that it may have met: whether it is to be let in.
    states: Vec<bool>,
    /// The changes around them, and the login.
    evidence: Vec<usize>,
    /// A member must know the token: its user was there all the time, and the member has applied the login.
    is_due: bool,
}

/// What the recording says of users, tokens and members.
struct Records<'a> {
    histories: FxHashMap<&'a str, History>,
    /// The login that gave each token.
    logins: FxHashMap<&'a str, usize>,
    /// By member, and by time: the highest revision that its process had shown in a read.
    shown: FxHashMap<usize, Vec<(u64, i64)>>,
    operations: &'a [Operation],
}

impl<'a> Records<'a> {
    fn gather(case: &Case<'a>) -> Self {
        let operations = case.recording.operations.as_slice();
        let mut records = Self {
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
                records.logins.insert(token, number);
            }
            let Call::Change(change) = &operation.call else {
                continue;
            };
            let history = records.histories.entry(&change.user).or_default();
            match &operation.outcome {
                Outcome::Ok { header, .. } => {
                    let rights = history.rights(history.changes.len());
                    history.changes.push(Changed {
                        number,
                        began: operation.invoked,
                        ended: operation.completed,
                        revisions: (before(&reached, operation.invoked), header.revision),
                        rights: rights.after(change.right, change.is_given),
                    });
                }
                Outcome::Refused(_) => {}
                Outcome::Unknown(_) => {
                    let lost_at = history.lost_at.unwrap_or(u64::MAX);
                    history.lost_at = Some(lost_at.min(operation.invoked));
                }
            }
        }
        records
    }

    /// `None`: it cannot be said, or the call is about nobody's rights.
    fn met(&self, operation: &Operation) -> Option<Met> {
        if let Call::LogIn { user } = &operation.call {
            let history = self.histories.get(user.as_str())?;
            let (first, last) = stretch(history, operation, None)?;
            let states = (first..=last).map(|state| history.rights(state).is_there);
            return Some(Met {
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
        let (first, last) = stretch(history, operation, alone.then_some(known))?;
        let states = (first..=last).map(|state| history.rights(state));
        let is_his = |rights: &Rights| rights.is_there && rights.life == life;
        let login_revision = given.answer()?.0.revision;
        let mut evidence = around(history, first, last);
        evidence.push(login);
        Some(Met {
            is_due: known > login_revision && states.clone().all(|rights| is_his(&rights)),
            states: states
                .map(|rights| is_his(&rights) && rights.has_keys())
                .collect(),
            evidence,
        })
    }
}

/// In which life of the user a login was; `None` if he came or went meanwhile.
fn life(history: &History, login: &Operation) -> Option<u32> {
    let (first, last) = stretch(history, login, None)?;
    let life = history.rights(first).life;
    let mut states = (first..=last).map(|state| history.rights(state));
    states
        .all(|rights| rights.is_there && rights.life == life)
        .then_some(life)
}

/// The first and the last state that a call may have met. `known`: a member answered by itself, of whose state so much
/// was known.
fn stretch(history: &History, operation: &Operation, known: Option<i64>) -> Option<(usize, usize)> {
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

/// The changes that made these states, and the one that ended them.
fn around(history: &History, first: usize, last: usize) -> Vec<usize> {
    let changes = history.changes.iter().enumerate();
    let near = changes.filter(|(at, _)| (first..=last + 1).contains(&(at + 1)));
    near.map(|(_, change)| change.number).collect()
}

/// By time: the highest revision that anybody had been told.
fn reached(operations: &[Operation]) -> Vec<(u64, i64)> {
    let told = operations.iter().filter_map(|operation| {
        let (header, _) = operation.answer()?;
        Some((operation.completed, Some(header.revision)))
    });
    rising(told.collect())
}

/// As [`reached`], of each member's own reads; a process that is started anew has shown nothing.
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
        // Which process it was is not known if there were two.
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

/// Sorted by time, with the highest so far in the place of each; `None` begins anew.
fn rising(mut moments: Vec<(u64, Option<i64>)>) -> Vec<(u64, i64)> {
    moments.sort_unstable();
    let mut highest = 0;
    let moments = moments.into_iter().map(|(at, revision)| {
        highest = revision.map_or(0, |revision| highest.max(revision));
        (at, highest)
    });
    moments.collect()
}

/// What had been said before `at`.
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
    met: &Met,
) -> Violation {
    let changes = met.evidence.iter().filter_map(|at| case.operation(*at));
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
        operations: case.in_order(met.evidence.iter().copied().chain([number]).collect()),
        offender: Some(number),
        at: Some(operation.completed),
        ..Violation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::call::{Change, Range, Right};
    use crate::history::recording::Recording;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::{ModelStore, header_of, verdict};

    const DENIED: &str = "PermissionDenied: etcdserver: permission denied";
    const INVALID: &str = "Unauthenticated: etcdserver: invalid auth token";

    /// A store, and who was given which token last.
    struct Story {
        store: ModelStore,
        token: Option<String>,
    }

    impl Story {
        fn new() -> Self {
            let store = ModelStore::new();
            let mut story = Self { store, token: None };
            for right in [Right::Login, Right::Role, Right::Keys, Right::Member] {
                story.change(right, true);
            }
            story.log_in();
            // Members show that they are there.
            story.store.put("probe.0", "probe/1", "1");
            story.store.get("probe.0", "probe/1");
            story
        }

        fn change(&mut self, right: Right, is_given: bool) -> usize {
            let user = "user1".to_owned();
            let change = Change {
                user,
                right,
                is_given,
            };
            let number = self.store.call("users.0", Call::Change(change));
            // The store's revision moves between any two changes.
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
    fn whoever_has_the_right_is_let_in_and_nobody_else() {
        let mut story = Story::new();
        story.put();
        story.change(Right::Member, false);
        story.refused(DENIED);
        assert_eq!(story.verdicts(), RIGHT);
        let mut story = Story::new();
        story.refused(DENIED);
        assert_eq!(story.verdicts(), WRONG);
        let mut story = Story::new();
        story.change(Right::Keys, false);
        story.put();
        assert_eq!(story.verdicts(), WRONG);
    }

    #[test]
    fn a_password_is_right_as_long_as_its_user_is_there() {
        let said = |is_there: bool, why: Option<&str>| {
            let mut story = Story::new();
            if !is_there {
                story.change(Right::Login, false);
            }
            match why {
                None => story.log_in(),
                Some(why) => {
                    let user = "user1".to_owned();
                    story.store.refused("users.1", Call::LogIn { user }, why);
                }
            }
            story.verdicts()
        };
        let failed =
            Some("InvalidArgument: etcdserver: authentication failed, invalid user ID or password");
        assert_eq!((said(true, None), said(true, failed)), (RIGHT, WRONG));
        assert_eq!((said(false, None), said(false, failed)), (WRONG, RIGHT));
        let off = Some("FailedPrecondition: etcdserver: authentication is not enabled");
        assert_eq!(said(true, off), WRONG);
    }

    #[test]
    fn a_member_that_takes_somebody_for_nobody_keeps_him_out() {
        let mut story = Story::new();
        story.refused("InvalidArgument: etcdserver: user name is empty");
        assert_eq!(story.verdicts(), WRONG);
    }

    #[test]
    fn amidst_a_change_either_is_right() {
        for is_let_in in [true, false] {
            let mut story = Story::new();
            story.put();
            let change = story.change(Right::Keys, false);
            let call = match is_let_in {
                true => story.put(),
                false => story.refused(DENIED),
            };
            let mut recording = story.store.end();
            recording.operations[change].completed = recording.operations[call].completed;
            assert_eq!(verdicts(&recording), RIGHT);
        }
    }

    #[test]
    fn a_token_of_an_earlier_life_is_worth_nothing() {
        let again = |story: &mut Story| {
            for (right, is_given) in [
                (Right::Login, false),
                (Right::Login, true),
                (Right::Member, true),
            ] {
                story.change(right, is_given);
            }
        };
        let mut story = Story::new();
        story.put();
        again(&mut story);
        story.refused(INVALID);
        assert_eq!(story.verdicts(), RIGHT);
        let mut story = Story::new();
        again(&mut story);
        story.put();
        assert_eq!(story.verdicts(), WRONG);
    }

    #[test]
    fn a_token_that_is_forgotten_is_told_apart_from_a_right_that_is_denied() {
        let mut story = Story::new();
        story.put();
        story.refused(INVALID);
        assert_eq!(story.verdicts(), [Verdict::Passed, Verdict::Failed]);
    }

    #[test]
    fn a_member_that_answers_by_itself_goes_by_what_it_had() {
        let mut story = Story::new();
        let before = story.store.revision;
        story.change(Right::Keys, false);
        let read = story.alone();
        let mut recording = story.store.end();
        assert_eq!(verdicts(&recording), WRONG);
        // It had not heard of the change.
        header_of(&mut recording, read).revision = before;
        assert_eq!(verdicts(&recording), RIGHT);
    }

    #[test]
    fn a_member_that_refuses_by_itself_goes_by_what_it_had_shown() {
        let refused = |has_shown: bool| {
            let mut story = Story::new();
            story.change(Right::Keys, false);
            story.store.get("probe.0", "probe/1");
            story.change(Right::Keys, true);
            if has_shown {
                story.store.get("probe.0", "probe/1");
            }
            let range = Range {
                serializable: true,
                ..Range::one("users/user1/1")
            };
            let number = story.store.refused("users.1", Call::Range(range), DENIED);
            story.signed(number);
            story.verdicts()
        };
        assert_eq!((refused(false), refused(true)), (RIGHT, WRONG));
    }

    #[test]
    fn after_a_change_without_an_answer_nothing_is_held_against_anybody() {
        let mut story = Story::new();
        story.put();
        let change = Change {
            user: "user1".into(),
            right: Right::Keys,
            is_given: false,
        };
        story.store.unknown("users.0", Call::Change(change), false);
        story.put();
        story.refused(DENIED);
        assert_eq!(story.verdicts(), RIGHT);
    }
}
