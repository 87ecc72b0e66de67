//! How a cluster of `quorate dev` recovers from injected faults: whether it has had time to, and when it has.

use super::events::{BLIP_MS, Event};
use super::frame::{Frame, MemberState, runs};
use super::health::STALLED_AFTER_MS;
use super::verdict::Health;

/// How long symptoms can outlast their fault. A failed repair waits up to 10 s for its next attempt, and it takes as
/// long to see that a member is catching up.
const RECOVERY_MS: u64 = 15_000;

/// Follows consecutive frames.
#[derive(Default)]
pub struct Recovery {
    /// The previous frame's cut links, and the role of each member that didn't run.
    faults: (Option<Vec<String>>, Vec<Option<&'static str>>),
    /// When those last changed.
    changed: u64,
    /// When the cluster was last seen to be healthy after it hadn't been, or `None` while it isn't.
    healthy_since: Option<u64>,
    /// Whether the cluster has ever been healthy. Starting up is not a recovery.
    has_started: bool,
    is_event_due: bool,
}

impl Recovery {
    /// Call this before a frame is assessed. It keeps the diagnosis from blaming a member's disk or network for the
    /// time that the member has spent under a fault.
    pub fn prepare(&mut self, frame: &mut Frame) {
        let down = |it: &MemberState| (!runs(it)).then_some(it.role);
        let faults = (frame.cuts.clone(), frame.of.iter().map(down).collect());
        if faults != self.faults {
            (self.faults, self.changed) = (faults, frame.t);
        }
        let calm = frame.t.saturating_sub(self.changed);
        frame.is_recovering = calm < RECOVERY_MS;
        for state in &mut frame.of {
            state.evidence.gains |= frame.is_recovering;
            state.stalled = match state.stalled {
                since @ 1.. if calm >= STALLED_AFTER_MS => since.max(self.changed),
                _ => 0,
            };
        }
    }

    /// Returns an event once the assessed frames have stayed healthy for a moment, after a time when they weren't.
    pub fn read(&mut self, frame: &Frame) -> Option<Event> {
        if frame.verdict.health != Health::Healthy || !frame.verdict.unhealthy.is_empty() {
            (self.healthy_since, self.is_event_due) = (None, self.has_started);
            return None;
        }
        let since = *self.healthy_since.get_or_insert(frame.t);
        self.has_started = true;
        let has_lasted = frame.t.saturating_sub(since) >= BLIP_MS;
        (has_lasted && std::mem::take(&mut self.is_event_due))
            .then(|| Event::new(since, "healed", "The cluster is healthy again".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_is_reported_once_but_not_at_the_start_or_for_a_blip() {
        let mut recovery = Recovery::default();
        let frames = (0..).step_by(500).zip("--+++-+--+++++".chars());
        let events = frames.filter_map(|(t, state)| {
            let mut frame = Frame {
                t,
                ..Frame::default()
            };
            if state == '+' {
                frame.verdict.health = Health::Healthy;
            }
            Some(recovery.read(&frame)?.t)
        });
        assert_eq!(Vec::from_iter(events), [4500]);
    }
}
