//! The faults that are in effect, and the events that say how they have changed.
//!
//! Events come from comparing two states, so a request that changes nothing reports nothing. They describe only
//! processes and links. Whether the cluster has recovered is for the diagnosis to say.

use super::machine::Life;
use super::members::Members;
use super::places::name;
use quorate_diagnosis::events::Event;
use quorate_diagnosis::text::listed;
use std::collections::{BTreeMap, BTreeSet};

/// Two members, the lower number first.
type Link = (usize, usize);

#[derive(Clone, Debug)]
pub(super) struct FaultsInEffect {
    /// By member. Those that were destroyed or removed are left out.
    processes: BTreeMap<usize, ProcessState>,
    /// The links that are cut in at least one direction.
    cuts: BTreeSet<Link>,
}

#[derive(Clone, Copy, Debug)]
struct ProcessState {
    life: Life,
    pid: Option<u32>,
    damages: u64,
}

impl FaultsInEffect {
    pub(super) fn of(members: &mut Members) -> Self {
        let cuts = members.cuts().map(|(a, b)| (a.min(b), a.max(b))).collect();
        let present = members.present().into_iter();
        let processes = present.map(|member| {
            let state = ProcessState {
                life: members.life(member),
                pid: members.pid(member),
                damages: members.damages(member),
            };
            (member, state)
        });
        let processes = processes.collect();
        Self { processes, cuts }
    }

    /// What has changed since `before`, as events at the time `t`.
    pub(super) fn events_since(&self, before: &Self, t: u64) -> Vec<Event> {
        let mut events = Vec::new();
        let mut restored = Vec::from_iter(before.cuts.difference(&self.cuts).copied());
        restored.retain(|(a, b)| self.processes.contains_key(a) && self.processes.contains_key(b));
        events.extend(links_text(&restored, "restored").map(|it| Event::new(t, "healed", it)));

        let mut cut = Vec::from_iter(self.cuts.difference(&before.cuts).copied());
        let cut_now = cut.clone();
        for member in self.processes.keys().copied() {
            if self.is_cut_off(member) && cut_now.iter().any(|link| touches(*link, member)) {
                let detail = "Its links to the other members are cut, but not those to clients.";
                events.push(fault(t, member, "cut off", detail));
                cut.retain(|link| !touches(*link, member));
            }
        }
        events.extend(links_text(&cut, "cut").map(|text| Event {
            mark: match cut[..] {
                [(a, b)] => format!("{}–{} cut", name(a), name(b)),
                _ => format!("{} links cut", cut.len()),
            },
            ..Event::new(t, "fault", text)
        }));

        for (member, then) in &before.processes {
            events.extend(match self.processes.get(member) {
                Some(now) => process_event(t, *member, *then, *now),
                None => Some(fault(
                    t,
                    *member,
                    "destroyed",
                    "Its data is gone, and it won't come back.",
                )),
            });
        }
        for member in self
            .processes
            .keys()
            .filter(|it| !before.processes.contains_key(it))
        {
            events.push(Event {
                detail: "It is a new, empty machine, and asks to join the cluster.".to_owned(),
                ..Event::new(t, "members", format!("{} was started", name(*member)))
            });
        }
        events
    }

    fn is_cut_off(&self, member: usize) -> bool {
        let cuts = self.cuts.iter().filter(|link| touches(**link, member));
        !self.cuts.is_empty() && cuts.count() + 1 == self.processes.len()
    }
}

fn touches((a, b): Link, member: usize) -> bool {
    a == member || b == member
}

/// Such as "n1's links to n2 and n3 were restored". `None` if there are no links.
fn links_text(links: &[Link], what: &str) -> Option<String> {
    let (a, b) = *links.first()?;
    let is_common = |member: &usize| links.iter().all(|link| touches(*link, *member));
    Some(match (links.len(), [a, b].into_iter().find(is_common)) {
        (1, _) => format!("The link between {} and {} was {what}", name(a), name(b)),
        (_, Some(member)) => {
            let other = |&(a, b): &Link| name(if a == member { b } else { a });
            let others = listed(&Vec::from_iter(links.iter().map(other)));
            format!("{}'s links to {others} were {what}", name(member))
        }
        (count, None) => format!("{count} links were {what}"),
    })
}

fn process_event(t: u64, member: usize, then: ProcessState, now: ProcessState) -> Option<Event> {
    let healed = |what, detail: &str| Event {
        detail: detail.to_owned(),
        ..Event::new(t, "healed", format!("{} was {what}", name(member)))
    };
    Some(match (then.life, now.life) {
        _ if now.damages > then.damages => {
            let detail = "It was killed, a bit of its log was flipped, and it was started again.";
            fault(t, member, "damaged", detail)
        }
        (Life::Runs | Life::Paused, Life::Killed) => {
            fault(t, member, "killed", "SIGKILL, without a clean shutdown.")
        }
        _ if now.pid != then.pid => healed("restarted", "It uses the same data directory."),
        (Life::Runs, Life::Paused) => {
            let detail = "SIGSTOP: its connections stay open, but it doesn't respond.";
            fault(t, member, "paused", detail)
        }
        (Life::Paused, Life::Runs) => healed("resumed", "SIGCONT: it picks up where it left off."),
        _ => return None,
    })
}

fn fault(t: u64, member: usize, what: &str, detail: &str) -> Event {
    let name = name(member);
    Event {
        detail: detail.to_owned(),
        mark: format!("{name} {what}"),
        ..Event::new(t, "fault", format!("{name} was {what}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNS: ProcessState = ProcessState {
        life: Life::Runs,
        pid: Some(7),
        damages: 0,
    };

    fn with_cuts(cuts: &[Link]) -> FaultsInEffect {
        FaultsInEffect {
            processes: (1..=3).map(|member| (member, RUNS)).collect(),
            cuts: cuts.iter().copied().collect(),
        }
    }

    fn story(before: &FaultsInEffect, after: &FaultsInEffect) -> String {
        let events = after.events_since(before, 1);
        Vec::from_iter(events.into_iter().map(|it| it.text)).join(". ")
    }

    #[test]
    fn events_name_the_links_that_changed() {
        let told = |before: &[Link], after: &[Link]| story(&with_cuts(before), &with_cuts(after));
        let (n3, all) = ([(1, 3), (2, 3)], [(1, 2), (1, 3), (2, 3)]);
        assert_eq!(told(&[], &[]), "");
        assert_eq!(told(&all, &all), "");
        assert_eq!(told(&[], &[(1, 3)]), "The link between n1 and n3 was cut");
        assert_eq!(told(&[], &n3), "n3 was cut off");
        assert_eq!(told(&n3, &all), "n1 was cut off. n2 was cut off");
        assert_eq!(told(&all, &n3), "The link between n1 and n2 was restored");
        assert_eq!(told(&n3, &[]), "n3's links to n1 and n2 were restored");
        assert_eq!(told(&all, &[]), "3 links were restored");
    }

    #[test]
    fn links_of_a_destroyed_machine_are_not_reported_as_restored() {
        let (before, mut after) = (with_cuts(&[(1, 3), (2, 3)]), with_cuts(&[]));
        after.processes.remove(&3);
        assert_eq!(story(&before, &after), "n3 was destroyed");
        assert_eq!(story(&after, &with_cuts(&[])), "n3 was started");
    }

    #[test]
    fn events_name_the_processes_that_changed() {
        let with_n2 = |(life, pid, damages)| {
            let mut state = with_cuts(&[]);
            state
                .processes
                .insert(2, ProcessState { life, pid, damages });
            state
        };
        let (runs, paused) = ((Life::Runs, Some(7), 0), (Life::Paused, Some(7), 0));
        let (killed, new) = ((Life::Killed, None, 0), (Life::Runs, Some(8), 0));
        for (before, after, told) in [
            (killed, killed, ""),
            (paused, paused, ""),
            (runs, paused, "n2 was paused"),
            (paused, runs, "n2 was resumed"),
            (paused, killed, "n2 was killed"),
            (killed, new, "n2 was restarted"),
            (paused, new, "n2 was restarted"),
            (runs, (Life::Runs, Some(8), 1), "n2 was damaged"),
        ] {
            assert_eq!(story(&with_n2(before), &with_n2(after)), told);
        }
    }
}
