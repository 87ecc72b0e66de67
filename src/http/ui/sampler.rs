//! Makes a member's frames: one a second, whether anybody looks or not, so that a page that is opened at night shows how
//! it came to this. The other members are asked only while a page is open; otherwise their calls tell enough.

use super::archive::ArchiveState;
use super::events::EventDetector;
use super::feed::Feed;
use super::frames::Frames;
use crate::node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

pub(super) const TICK: Duration = Duration::from_secs(1);
/// Five minutes.
pub(super) const FRAMES_MAX: usize = 300;
/// A member that takes longer is shown as it is known without asking.
const INSPECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the node ends its streams.
pub(super) async fn run(node: Arc<Node>, feed: Arc<Feed>) {
    let ended = node.clone();
    tokio::select! {
        () = ended.streams_end() => {}
        () = sample(node, &feed) => {}
    }
    feed.end();
}

async fn sample(node: Arc<Node>, feed: &Feed) {
    let mut frames = Frames::default();
    let mut detector = EventDetector::default();
    let mut leaders = node.replica.leader_watch();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        leaders.hint();
        // A change of leaders is told when it happens.
        let is_due = tokio::select! {
            _ = ticks.tick() => true,
            () = feed.opened() => true,
            () = leaders.changed(10 * TICK) => false,
        };
        let now = node.replica.unix_ms();
        let members = node.replica.members();
        feed.know(&members);
        frames.know(members);
        let mut seen = match feed.is_read() {
            true => node.inspector.ask_others(INSPECT_TIMEOUT).await,
            false => node.inspector.look_at_others(),
        };
        seen.push(node.inspector.look_at_itself());
        let mut frame = frames.next(now, &seen);
        frame.archive = ArchiveState::of(&node);
        for event in detector.read(&frame, frames.members()) {
            feed.tell(&event);
        }
        if is_due {
            feed.show(&frame);
        }
    }
}
