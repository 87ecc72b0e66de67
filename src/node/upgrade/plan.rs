//! Decides when the feature level rises. Everything here is a pure function of the members' reports.

use quorate_directory::upgrade_notes::Notes;
use quorate_proto::peer::UpgradeReport;
use quorate_store::mvcc::{FeatureLevel, feature_level};

pub(super) const WEEK_MS: u64 = 7 * 24 * 3600 * 1000;
/// The feature level rises a week after a member last ran an older release. While one does, `since_ms` is set up to
/// this far in the future, so that it needs to be written only once a minute.
const LEAD_MS: u64 = 60_000;

/// A member, as of the last poll.
#[derive(Clone, Debug)]
pub(super) struct Polled {
    pub name: String,
    pub votes: bool,
    /// `None` if it didn't respond.
    pub report: Option<UpgradeReport>,
}

/// What one member knows.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub level: FeatureLevel,
    /// The highest level that this member supports.
    pub top: FeatureLevel,
    pub notes: Notes,
    /// Whether the previous release has stored a hold in this member's directory.
    pub was_held: bool,
    /// Includes this member.
    pub members: &'a [Polled],
}

/// What stands between the cluster and the top level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outlook {
    Complete,
    /// No member of this cluster has ever run an older release, so there is none to roll back to.
    New,
    Held,
    /// These members run an older release.
    Older(Vec<String>),
    /// The week ends at this time.
    Until(u64),
    /// These members don't respond, and could return with either release.
    Silent(Vec<String>),
    Due,
}

impl View<'_> {
    fn names(&self, has: impl Fn(Option<&UpgradeReport>) -> bool) -> Vec<String> {
        let members = self.members.iter().filter(|it| has(it.report.as_ref()));
        members.map(|it| it.name.clone()).collect()
    }

    pub(super) fn older(&self) -> Vec<String> {
        self.names(|report| report.is_some_and(|it| it.level < self.top))
    }

    pub(super) fn silent(&self) -> Vec<String> {
        self.names(|report| report.is_none())
    }

    fn reports(&self) -> impl Iterator<Item = &UpgradeReport> {
        self.members.iter().filter_map(|it| it.report.as_ref())
    }

    /// Whether no member knows of an older release.
    pub(super) fn may_be_new(&self) -> bool {
        self.notes == Notes::default() && self.older().is_empty()
    }

    fn is_new(&self) -> bool {
        let voters = || self.members.iter().filter(|it| it.votes);
        let is_founder = |it: &&Polled| it.report.is_some_and(|it| it.is_founder);
        self.may_be_new() && voters().filter(is_founder).count() > voters().count() / 2
    }

    /// Whether the previous release, here or on another member, has a hold on a level that the cluster hasn't reached.
    fn inherits_hold(&self) -> bool {
        let mut holds = self.reports().filter(|it| it.is_held);
        (self.was_held && self.level < feature_level::PREVIOUS)
            || holds.any(|it| self.level < it.level && it.level < self.top)
    }

    /// Whether `report` is from a member that would raise the level in spite of this member's hold. The previous release
    /// ignores a hold on this release's level, and raises a cluster at `FLOOR` to its own.
    pub(super) fn lacks_hold(&self, report: &UpgradeReport) -> bool {
        let may_raise = self.level < report.level && report.level < self.top;
        self.notes.is_held && may_raise && !report.is_held
    }

    /// The notes after this poll. A member that hasn't caught up may not know all members, so it doesn't start the
    /// week's wait for the next level. It may not know the level either, so it can't tell whether an older hold has ended.
    pub(super) fn learned(mut self, now_ms: u64, has_caught_up: bool) -> Notes {
        let theirs = self.reports().map(|it| Notes::of(it, self.top));
        self.notes = theirs.fold(self.notes, Notes::merge);
        self.notes.is_held |= has_caught_up && self.inherits_hold();
        if !self.older().is_empty() && self.notes.since_ms < Some(now_ms) {
            self.notes.since_ms = Some(now_ms + LEAD_MS);
        } else if has_caught_up && self.silent().is_empty() && !self.is_new() {
            self.notes.since_ms.get_or_insert(now_ms);
        }
        self.notes
    }

    pub(super) fn outlook(&self) -> Outlook {
        let (older, silent) = (self.older(), self.silent());
        // Use the earliest clock, so that one clock that is ahead can't raise the level before a week has passed.
        let now_ms = self.reports().map(|it| it.now_ms).min().unwrap_or(0);
        let since_ms = self.notes.since_ms.or(silent.is_empty().then_some(now_ms));
        match since_ms.map(|it| it.saturating_add(WEEK_MS)) {
            _ if self.level >= self.top => Outlook::Complete,
            _ if self.is_new() => Outlook::New,
            _ if self.notes.is_held => Outlook::Held,
            _ if !older.is_empty() => Outlook::Older(older),
            Some(end_ms) if now_ms < end_ms => Outlook::Until(end_ms),
            _ if !silent.is_empty() => Outlook::Silent(silent),
            _ => Outlook::Due,
        }
    }

    /// The level that this member should propose now.
    ///
    /// Normally only the leader proposes, but every member proposes `FLOOR`, because its clients wait for that. Members
    /// of the previous release raise the level to their own by the same rules, so this member never proposes that level.
    pub(super) fn proposal(&self, is_founder: bool, leads: bool) -> Option<FeatureLevel> {
        let floor = feature_level::FLOOR.min(self.top);
        match self.outlook() {
            Outlook::New => Some(self.top),
            // A founder doesn't propose the floor while its cluster may be new. Reaching the floor would let clients in
            // before the other founders have answered, and so before the cluster has its top level.
            _ if self.level < floor => (!(is_founder && self.may_be_new())).then_some(floor),
            Outlook::Due if leads => Some(self.top),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use feature_level::{FLOOR, KNOWN, PREVIOUS};

    const NOW: u64 = 100 * WEEK_MS;

    /// One letter for each voter: `f` founded the cluster, `n` runs this release, and `-` is silent. `o` runs the last
    /// release, and `p` founded the cluster with it.
    fn members(letters: &str) -> Vec<Polled> {
        let member = |(number, letter)| Polled {
            name: format!("n{number}"),
            votes: true,
            report: (letter != '-').then_some(UpgradeReport {
                level: if matches!(letter, 'o' | 'p') {
                    PREVIOUS
                } else {
                    KNOWN
                },
                is_founder: matches!(letter, 'f' | 'p'),
                now_ms: NOW,
                ..UpgradeReport::default()
            }),
        };
        letters.chars().enumerate().map(member).collect()
    }

    fn view(level: FeatureLevel, since_ms: Option<u64>, members: &[Polled]) -> View<'_> {
        let notes = Notes {
            since_ms,
            is_held: false,
        };
        let mut view = View {
            level,
            top: KNOWN,
            notes,
            was_held: false,
            members,
        };
        view.notes = view.learned(NOW, true);
        view
    }

    #[test]
    fn only_a_majority_of_founders_skips_the_week() {
        for (letters, level, expected) in [
            ("f", 0, Some(KNOWN)),
            ("ff-", 0, Some(KNOWN)),
            ("ff-", FLOOR, Some(KNOWN)),
            ("f--", 0, None),
            ("ffo", 0, Some(FLOOR)),
            ("fnn", 0, Some(FLOOR)),
            ("nn-", 6, Some(FLOOR)),
            ("no-", 0, Some(FLOOR)),
            ("nnn", FLOOR, None),
            ("nnn", PREVIOUS, None),
            ("ffp", 0, Some(FLOOR)),
            ("fpp", FLOOR, None),
            ("npp", PREVIOUS, None),
        ] {
            let members = members(letters);
            let proposal = view(level, None, &members).proposal(letters.starts_with('f'), false);
            assert_eq!(proposal, expected, "{letters} at {level}");
        }
        // The last release has run on the founders' directories since.
        let founders = members("fff");
        assert_eq!(
            view(0, Some(NOW), &founders).proposal(true, true),
            Some(FLOOR)
        );
    }

    #[test]
    fn level_rises_a_week_after_the_last_older_member() {
        assert_rises_after_a_week(FLOOR);
        assert_rises_after_a_week(PREVIOUS);
    }

    fn assert_rises_after_a_week(level: FeatureLevel) {
        let outlook = |letters, since_ms| view(level, since_ms, &members(letters)).outlook();
        let (over, third) = (Some(NOW - WEEK_MS), vec!["n2".to_owned()]);
        assert_eq!(outlook("nnn", None), Outlook::Until(NOW + WEEK_MS));
        assert_eq!(outlook("nn-", None), Outlook::Silent(third.clone()));
        assert_eq!(
            outlook("nnn", Some(NOW - WEEK_MS + 1)),
            Outlook::Until(NOW + 1)
        );
        assert_eq!(outlook("nnn", over), Outlook::Due);
        assert_eq!(outlook("nn-", over), Outlook::Silent(third.clone()));
        assert_eq!(outlook("nno", over), Outlook::Older(third));
        let restarted = view(level, over, &members("nno")).notes.since_ms;
        assert_eq!(restarted, Some(NOW + LEAD_MS));
        let all = members("nnn");
        let proposals = [true, false].map(|leads| view(level, over, &all).proposal(false, leads));
        assert_eq!(proposals, [Some(KNOWN), None]);
    }

    #[test]
    fn one_member_with_a_hold_a_later_start_or_a_slower_clock_keeps_the_level() {
        let with = |change: fn(&mut UpgradeReport)| {
            let mut members = members("nnn");
            change(members[2].report.as_mut().unwrap());
            view(FLOOR, Some(NOW - WEEK_MS), &members).outlook()
        };
        assert_eq!(with(|it| it.is_held = true), Outlook::Held);
        assert_eq!(
            with(|it| it.since_ms = Some(NOW)),
            Outlook::Until(NOW + WEEK_MS)
        );
        assert_eq!(with(|it| it.now_ms -= 1), Outlook::Until(NOW));
    }

    #[test]
    fn week_of_the_previous_release_does_not_count() {
        let mut mixed = members("nno");
        mixed[2].report.as_mut().unwrap().since_ms = Some(NOW + WEEK_MS);
        let later = view(FLOOR, None, &mixed);
        assert_eq!(later.notes.since_ms, Some(NOW + LEAD_MS));
        mixed[2].report.as_mut().unwrap().since_ms = Some(NOW - WEEK_MS);
        let over = view(FLOOR, None, &mixed);
        assert_eq!(over.notes.since_ms, Some(NOW + LEAD_MS));
        assert_eq!(over.proposal(false, true), None);
    }

    #[test]
    fn hold_of_the_previous_release_counts_until_its_level_is_reached() {
        let (upgraded, mut mixed) = (members("nnn"), members("nno"));
        mixed[2].report.as_mut().unwrap().is_held = true;
        for (was_held, members) in [(true, &upgraded), (false, &mixed)] {
            let is_held = |level, has_caught_up| {
                let view = View {
                    level,
                    top: KNOWN,
                    notes: Notes::default(),
                    was_held,
                    members,
                };
                view.learned(NOW, has_caught_up).is_held
            };
            assert!(is_held(FLOOR, true));
            assert!(!is_held(PREVIOUS, true), "that upgrade was finished");
            assert!(!is_held(FLOOR, false), "the level may be out of date");
        }
    }

    #[test]
    fn hold_goes_to_the_previous_release_only_while_that_can_raise_the_level() {
        let mixed = members("no");
        let [new, old] = [0, 1].map(|it| mixed[it].report.unwrap());
        let held = |level| View {
            notes: Notes::HELD,
            ..view(level, None, &mixed)
        };
        assert!(held(FLOOR).lacks_hold(&old));
        assert!(!held(FLOOR).lacks_hold(&new));
        assert!(!held(PREVIOUS).lacks_hold(&old));
        assert!(!view(FLOOR, None, &mixed).lacks_hold(&old));
        let told = UpgradeReport {
            is_held: true,
            ..old
        };
        assert!(!held(FLOOR).lacks_hold(&told));
    }

    #[test]
    fn added_member_takes_over_the_week_instead_of_starting_one() {
        let alone = members("n");
        let mut joining = view(0, None, &alone);
        joining.notes = Notes::default();
        assert_eq!(joining.learned(NOW, false), Notes::default());
        let mut all = members("nn");
        all[1].report.as_mut().unwrap().since_ms = Some(5);
        assert_eq!(view(FLOOR, None, &all).notes.since_ms, Some(5));
    }
}
