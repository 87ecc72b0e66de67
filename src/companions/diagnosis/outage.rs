//! How long writes had to wait for a leader with a majority.

use super::events::Event;
use super::frame::{Frame, Outage};
use super::text::duration_text;
use quorate_base::types::NodeId;
use quorate_node::Member;

/// Outages closer together than this count as one, because members that wake up often hold another election.
const SETTLED_MS: u64 = 2_000;
/// How long frames mention an outage after its end.
const SHOWN_MS: u64 = 30_000;
/// A shorter wait is no worse than a slow write.
const WAITED_MS_MIN: u64 = 100;
/// An outage begins between two frames, and ends between two others. If those gaps add up to this much, and to a
/// quarter of the outage or more, its duration is too uncertain to report.
const UNOBSERVED_MS_MAX: u64 = 900;

/// Times outages from consecutive frames.
#[derive(Default)]
pub struct Outages {
    /// The time and the commit index of the previous frame.
    before: (u64, u64),
    /// The last leader that committed entries, or 0 before the first.
    leader: NodeId,
    /// When the current outage began.
    blocked_since: Option<u64>,
    /// The outage that is going on, or that hasn't settled yet.
    open: Option<Waits>,
    last: Option<Outage>,
}

struct Waits {
    /// The leader before the first wait.
    leader: NodeId,
    total_ms: u64,
    unobserved_ms: u64,
    ended: u64,
}

impl Outages {
    /// Sets the outage of an assessed frame. Returns an event once the cluster has settled after an outage.
    pub fn read(&mut self, frame: &mut Frame, members: &[Member]) -> Option<Event> {
        let (t, commit) = std::mem::replace(&mut self.before, (frame.t, frame.commit));
        let gap = frame.t.saturating_sub(t);
        if !frame.serves {
            if self.leader != 0 && self.blocked_since.is_none() {
                self.begin(frame.t, gap);
            }
            return None;
        }
        if let Some((since, waits)) = self.blocked_since.zip(self.open.as_mut()) {
            // Having a leader again isn't enough. If there are uncommitted entries, the outage lasts until the commit
            // index moves.
            if frame.commit == commit && frame.commit < frame.head {
                return None;
            }
            waits.total_ms += frame.t.saturating_sub(since);
            waits.unobserved_ms += gap;
            (waits.ended, self.blocked_since) = (frame.t, None);
            let successor = members
                .iter()
                .find(|it| it.id == frame.leader && it.id != waits.leader);
            let took_over = successor.map(|it| format!("{} took over. ", it.label()));
            self.last = waits.text().map(|waited| Outage {
                to: frame.t,
                text: format!("{}{waited}.", took_over.unwrap_or_default()),
            });
        }
        self.leader = frame.leader;
        let age = |t| frame.t.saturating_sub(t);
        let settled = self.open.take_if(|it| age(it.ended) >= SETTLED_MS);
        frame.outage = self.last.clone().filter(|it| age(it.to) < SHOWN_MS);
        settled.and_then(|it| Some(Event::new(it.ended, "healed", it.text()?)))
    }

    fn begin(&mut self, t: u64, gap: u64) {
        self.blocked_since = Some(t);
        let waits = self.open.get_or_insert(Waits {
            leader: self.leader,
            total_ms: 0,
            unobserved_ms: 0,
            ended: 0,
        });
        waits.unobserved_ms += gap;
    }
}

impl Waits {
    fn text(&self) -> Option<String> {
        let is_timed = self.unobserved_ms < UNOBSERVED_MS_MAX.max(self.total_ms / 4);
        (is_timed && self.total_ms >= WAITED_MS_MIN)
            .then(|| format!("Writes waited {}", duration_text(self.total_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays `periods`, each of which has a length in milliseconds and a leader (0 for none). Returns the last frame's
    /// text, and the events.
    fn play(step: u64, periods: &[(u64, NodeId)]) -> (String, Vec<String>) {
        let members = [1, 2].map(|id| Member {
            id,
            name: format!("n{id}"),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            ..Member::default()
        });
        let (mut outages, mut frame, mut events) =
            (Outages::default(), Frame::default(), Vec::new());
        for &(ms, leader) in periods {
            for _ in 0..ms / step {
                let commit = frame.commit + u64::from(leader != 0);
                frame = Frame {
                    t: frame.t + step,
                    serves: leader != 0,
                    leader,
                    commit,
                    head: commit + 1,
                    ..Frame::default()
                };
                events.extend(outages.read(&mut frame, &members).map(|it| it.text));
            }
        }
        (frame.outage.map(|it| it.text).unwrap_or_default(), events)
    }

    #[test]
    fn outage_without_an_election_replaces_an_earlier_failover() {
        let (text, events) = play(
            50,
            &[(1000, 1), (600, 0), (3000, 2), (10_000, 0), (3000, 2)],
        );
        assert_eq!(text, "Writes waited 10 s.");
        assert_eq!(events, ["Writes waited 600 ms", "Writes waited 10 s"]);
    }

    #[test]
    fn election_just_after_an_outage_adds_to_it() {
        let (text, events) = play(
            50,
            &[(1000, 1), (10_500, 0), (1200, 1), (500, 0), (3000, 2)],
        );
        assert_eq!(text, "n2 took over. Writes waited 11 s.");
        assert_eq!(events, ["Writes waited 11 s"]);
    }

    #[test]
    fn rare_frames_time_only_a_long_outage() {
        assert_eq!(play(1000, &[(1000, 1), (1000, 0), (3000, 1)]).0, "");
        let (text, _) = play(1000, &[(1000, 1), (60_000, 0), (3000, 1)]);
        assert_eq!(text, "Writes waited 60 s.");
    }
}
