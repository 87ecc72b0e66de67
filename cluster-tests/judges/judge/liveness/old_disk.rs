//! Proves from the recording which failures were unavoidable after a member returned with an old disk.

use super::{START, bound, happened};
use crate::judge::clients::life_at;
use crate::judge::voters::Voters;
use crate::record::recording::Recording;
use crate::record::timeline::{Life, Window};
use crate::schedule::fault::{Fault, Scope, Store};
use std::collections::BTreeSet;
use std::ops::Range;

pub const FORGOTTEN: &str =
    "a disk was rolled back while the other copies of its entries were out of reach";

/// Whether the members outside this fault have a majority only with a member that must not vote.
///
/// That member has lost entries to an earlier rollback or log damage, and hasn't got them back. This excuses `window`
/// only if it begins within the time allowed for recovery from that earlier fault.
pub(super) fn needs_lost_log(recording: &Recording, window: &Window) -> bool {
    let nodes = recording.about.nodes;
    let log_end = |node: usize, during: Range<u64>| {
        let samples = recording.samples.iter();
        let own = samples.filter(|it| it.node == node && during.contains(&it.at));
        own.map(|it| it.last_log).max()
    };
    let voters = Voters::of(recording);
    let votes = |node: &&usize| voters.includes(**node, window.began);
    let struck = window.struck.iter().filter(votes).count();
    nodes.saturating_sub(struck + usize::from(chokes_leader(&window.fault)) + 1) <= nodes / 2
        && happened(recording).any(|loss| {
            matches!(
                loss.fault,
                Fault::OldDisk
                    | Fault::Damage {
                        what: Store::Log,
                        ..
                    }
            ) && (loss.ended..loss.ended + bound(loss, recording.election_timeout_us()))
                .contains(&window.began)
                && loss.struck.iter().filter(votes).any(|node| {
                    !window.struck.contains(node)
                        && log_end(*node, loss.ended..window.began) < log_end(*node, 0..loss.began)
                })
        })
}

/// Whether the fault drops the leader's large packets. Such a leader can't send entries, although none of its links is
/// cut.
fn chokes_leader(fault: &Fault) -> bool {
    match fault {
        Fault::Degrade { scope, quality } | Fault::LargeValues { scope, quality, .. } => {
            *scope == Scope::Leader && quality.largest.is_some()
        }
        _ => false,
    }
}

/// Whether a rollback has caused a second history that no member could prevent. That happens if a majority lacks the
/// lost entries, and all members that have them are out of reach. Such a cluster has lost writes, and needs an
/// operator.
pub fn had_to_fork(recording: &Recording) -> bool {
    forking_rollback(recording).is_some()
}

/// When the first such rollback began.
pub fn forking_rollback(recording: &Recording) -> Option<u64> {
    happened(recording)
        .filter(|it| it.fault == Fault::OldDisk)
        .filter(|loss| loss.struck.iter().any(|it| forked(recording, loss, *it)))
        .map(|loss| loss.began)
        .min()
}

fn forked(recording: &Recording, loss: &Window, node: usize) -> bool {
    let samples = &recording.samples;
    let Some(fork) = samples
        .iter()
        .find(|it| it.knows_fork && it.at > loss.ended)
    else {
        return false;
    };
    let log_end = |node: usize, at: u64| {
        let last = samples.iter().rfind(|it| it.node == node && it.at <= at);
        last.map_or(0, |it| it.last_log)
    };
    let mut others: BTreeSet<usize> = samples.iter().map(|it| it.node).collect();
    others.retain(|it| *it != node && log_end(*it, loss.ended) >= log_end(node, loss.began));
    let nodes = recording.about.nodes;
    let voters = Voters::of(recording);
    let voting = others.iter().filter(|it| voters.includes(**it, loss.began));
    nodes.saturating_sub(voting.count()) > nodes / 2
        && others
            .iter()
            .all(|other| was_out_of_reach(recording, *other, node, &(loss.ended..fork.at)))
}

/// Whether `from` was unable to reach `node` at some moment in the first `START` microseconds of `time`. That is too
/// early to expect that `from` had restarted and contacted it.
fn was_out_of_reach(recording: &Recording, node: usize, from: usize, time: &Range<u64>) -> bool {
    let is_away = |at: &u64| {
        let links = recording.links.iter().rfind(|it| it.at <= *at);
        let mut ways = links.iter().flat_map(|it| &it.ways);
        ways.any(|(a, b, way)| [(*a, *b), (*b, *a)].contains(&(node, from)) && way.cut.is_some())
            || life_at(recording, node, *at) >= Life::Paused
    };
    let links = recording.links.iter().map(|it| it.at);
    let changes = links.chain(recording.lives.iter().map(|it| it.at));
    let changes = changes.filter(|at| time.contains(at)).chain([time.start]);
    let first = changes.filter(is_away).min();
    first.is_some_and(|at| at < time.start + START)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::recording::About;
    use crate::record::timeline::{LinkChange, Sample};
    use crate::schedule::fault::{Corruption, Who};
    use quorate_fault_injection::links::link_state::{Cut, LinkState};

    /// n1 has 100 entries, and loses them in a rollback from time 10 to 20. n3 has the same entries, is cut off from n1
    /// during `cut_off`, and reports a fork at time 40.
    fn rollback(log_of_n2: u64, cut_off: Range<u64>) -> Recording {
        let sample = |at, node, last_log| Sample {
            at,
            node,
            last_log,
            knows_fork: at == 40,
            ..Sample::default()
        };
        let cut = vec![(3, 1, LinkState::cut(Cut::Drop))];
        Recording {
            about: About {
                nodes: 3,
                ..About::default()
            },
            windows: vec![Window {
                step: 0,
                nemesis: "damage-old-disk".to_owned(),
                fault: Fault::OldDisk,
                text: String::new(),
                began: 10,
                ended: 20,
                leader: None,
                struck: vec![1],
                skipped: None,
            }],
            samples: vec![
                sample(5, 1, 100),
                sample(5, 2, log_of_n2),
                sample(5, 3, 100),
                sample(40, 3, 100),
            ],
            links: [(cut_off.start, cut), (cut_off.end, Vec::new())]
                .map(|(at, ways)| LinkChange { at, ways })
                .to_vec(),
            ..Recording::default()
        }
    }

    #[test]
    fn fork_is_excused_only_if_every_copy_of_the_forgotten_entries_was_out_of_reach() {
        assert!(had_to_fork(&rollback(50, 15..30)));
        assert!(had_to_fork(&rollback(50, 25..30)));
        assert!(!had_to_fork(&rollback(100, 15..30)));
        assert!(!had_to_fork(&rollback(50, 12..18)));
        assert!(!had_to_fork(&rollback(50, 45..50)));
    }

    #[test]
    fn fork_is_not_excused_if_a_copy_was_in_reach_for_seconds() {
        let mut recording = rollback(50, 20 + START..30 + START);
        recording.samples[3].at += START;
        assert!(!had_to_fork(&recording));
        recording.links[0].at -= 1;
        assert!(had_to_fork(&recording));
    }

    #[test]
    fn choked_leader_is_excused_only_while_a_damaged_log_still_lacks_entries() {
        for (what, largest, last_log, is_excused) in [
            (Store::Log, Some(500), 99, true),
            (Store::Log, Some(500), 100, false),
            (Store::Log, None, 99, false),
            (Store::State, Some(500), 99, false),
        ] {
            let mut recording = rollback(100, 0..1);
            recording.about.election_timeout_ms = 300;
            recording.windows[0].fault = Fault::Damage {
                who: Who::One,
                what,
                how: Corruption::Truncate,
            };
            recording.samples.push(Sample {
                at: 45,
                node: 1,
                last_log,
                ..Sample::default()
            });
            let quality = LinkState {
                largest,
                ..LinkState::default()
            };
            let window = Window {
                fault: Fault::Degrade {
                    scope: Scope::Leader,
                    quality,
                },
                began: 50,
                struck: Vec::new(),
                ..recording.windows[0].clone()
            };
            assert_eq!(needs_lost_log(&recording, &window), is_excused);
        }
    }

    #[test]
    fn rollback_without_a_fork_excuses_nothing() {
        let mut recording = rollback(50, 15..30);
        recording.samples.pop();
        assert!(!had_to_fork(&recording));
    }
}
