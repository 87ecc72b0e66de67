//! The responses that one side of a watch stream has received, by watcher.

use quorate_proto::etcdserverpb::WatchResponse;
use quorate_proto::mvccpb::Event;
use std::collections::BTreeMap;

/// One item that a watcher received.
#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// `revision` is the store's revision.
    Created {
        revision: i64,
        canceled: bool,
        reason: String,
    },
    /// All events of one revision, in order.
    Events { revision: i64, events: Vec<Event> },
    /// `revision` is the header's revision.
    Canceled {
        revision: i64,
        compact_revision: i64,
        reason: String,
    },
}

/// Everything that a stream has received, grouped by watcher.
#[derive(Debug, Default)]
pub struct Received {
    watchers: BTreeMap<i64, Watcher>,
    /// The watch IDs in the responses to create requests. -1 means that the request was rejected.
    pub created: Vec<i64>,
    /// The revisions in progress responses.
    pub progress: Vec<i64>,
    /// How the stream ended, if it has.
    pub ended: Option<String>,
    /// Descriptions of the watch guarantees that were violated.
    pub broken: Vec<String>,
}

#[derive(Debug, Default)]
struct Watcher {
    items: Vec<Item>,
    created: bool,
    /// The revision of the last event, even if `take` has removed it.
    last_revision: i64,
    /// Whether the last message was a fragment.
    in_fragments: bool,
}

impl Received {
    /// Splits a response into items and checks it.
    pub fn receive(&mut self, message: WatchResponse) {
        let header = message.header.as_ref().map_or(0, |header| header.revision);
        let id = message.watch_id;
        if message.created {
            self.created.push(id);
        }
        if id == -1 && !message.created && !message.canceled {
            self.note_progress(header);
            return;
        }
        let watcher = self.watchers.entry(id).or_default();
        if message.created {
            // An ID can be reused once its watcher has ended.
            watcher.created = true;
            watcher.last_revision = 0;
            watcher.items.push(Item::Created {
                revision: header,
                canceled: message.canceled,
                reason: message.cancel_reason.clone(),
            });
        } else if !watcher.created {
            let events = message.events.len();
            let canceled = message.canceled;
            let what =
                format!("watcher {id}, which is none, hears {events} events; canceled: {canceled}");
            self.broken.push(what);
        }
        if let Err(broken) = watcher.receive_events(message.events, header) {
            self.broken.push(format!("watcher {id}: {broken}"));
        }
        watcher.in_fragments = message.fragment;
        if message.canceled && !message.created {
            watcher.created = false;
            watcher.items.push(Item::Canceled {
                revision: header,
                compact_revision: message.compact_revision,
                reason: message.cancel_reason,
            });
        }
    }

    /// Records a progress response. No event at or below its revision may follow.
    fn note_progress(&mut self, revision: i64) {
        self.progress.push(revision);
        for watcher in self.watchers.values_mut() {
            watcher.last_revision = watcher.last_revision.max(revision);
        }
    }

    /// The newest revision that watcher `id` has received, even if `take` has removed it.
    pub fn last_revision(&self, id: i64) -> i64 {
        self.watchers
            .get(&id)
            .map_or(0, |watcher| watcher.last_revision)
    }

    /// Whether watcher `id` has received a cancellation that `take` hasn't removed yet.
    pub fn is_canceled(&self, id: i64) -> bool {
        self.watchers.get(&id).is_some_and(|watcher| {
            let mut items = watcher.items.iter();
            items.any(|item| matches!(item, Item::Canceled { .. }))
        })
    }

    /// Removes and returns the items that watcher `id` has received.
    pub fn take(&mut self, id: i64) -> Vec<Item> {
        let watcher = self.watchers.get_mut(&id);
        watcher
            .map(|watcher| std::mem::take(&mut watcher.items))
            .unwrap_or_default()
    }

    /// The IDs of the watchers with items that `take` hasn't removed yet.
    pub fn unread(&self) -> Vec<i64> {
        let unread = self
            .watchers
            .iter()
            .filter(|(_, watcher)| !watcher.items.is_empty());
        unread.map(|(id, _)| *id).collect()
    }
}

impl Watcher {
    fn receive_events(&mut self, events: Vec<Event>, header: i64) -> Result<(), String> {
        let mut may_continue = self.in_fragments;
        let mut outcome = Ok(());
        for event in events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if revision > header {
                outcome = Err(format!("an event of {revision} under a header of {header}"));
            }
            if revision < self.last_revision {
                let last = self.last_revision;
                outcome = Err(format!("an event of {revision} after {last} was told"));
            }
            match self.items.last_mut() {
                Some(Item::Events {
                    revision: open,
                    events,
                }) if *open == revision && may_continue => events.push(event),
                _ => {
                    if revision == self.last_revision {
                        outcome = Err(format!("revision {revision} in two parts, or twice"));
                    }
                    self.items.push(Item::Events {
                        revision,
                        events: vec![event],
                    });
                }
            }
            self.last_revision = self.last_revision.max(revision);
            may_continue = true;
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::ResponseHeader;
    use quorate_proto::mvccpb::KeyValue;

    fn message(header: i64, revisions: &[i64], fragment: bool) -> WatchResponse {
        let event = |revision: &i64| Event {
            kv: Some(KeyValue {
                mod_revision: *revision,
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        WatchResponse {
            header: Some(ResponseHeader {
                revision: header,
                ..ResponseHeader::default()
            }),
            events: revisions.iter().map(event).collect(),
            fragment,
            ..WatchResponse::default()
        }
    }

    fn receive(messages: &[(i64, &[i64], bool)]) -> Received {
        let mut received = Received::default();
        received.receive(WatchResponse {
            created: true,
            ..message(1, &[], false)
        });
        for (header, revisions, fragment) in messages {
            received.receive(message(*header, revisions, *fragment));
        }
        received
    }

    #[test]
    fn message_boundaries_do_not_matter() {
        let mut whole = receive(&[(4, &[2, 2, 3, 4], false)]);
        let mut cut = receive(&[(4, &[2, 2, 3], false), (4, &[4], false)]);
        let mut fragments = receive(&[(4, &[2], true), (4, &[2, 3], true), (4, &[4], false)]);
        let expected = whole.take(0);
        assert_eq!(expected.len(), 4);
        assert_eq!(cut.take(0), expected);
        assert_eq!(fragments.take(0), expected);
        for received in [whole, cut, fragments] {
            assert_eq!(received.broken, Vec::<String>::new());
        }
    }

    #[test]
    fn violated_guarantees_are_reported() {
        for broken in [
            receive(&[(3, &[2], false), (3, &[2, 3], false)]),
            receive(&[(3, &[3], false), (3, &[2], false)]),
            receive(&[(2, &[3], false)]),
        ] {
            assert_eq!(broken.broken.len(), 1, "{broken:?}");
        }
        let mut overtaken = receive(&[]);
        overtaken.receive(WatchResponse {
            watch_id: -1,
            ..message(5, &[], false)
        });
        overtaken.receive(message(6, &[5, 6], false));
        assert_eq!(overtaken.broken.len(), 1, "{overtaken:?}");
        let mut ended = receive(&[]);
        ended.take(0);
        ended.receive(WatchResponse {
            canceled: true,
            ..message(2, &[], false)
        });
        assert_eq!(ended.broken, Vec::<String>::new());
        ended.receive(message(3, &[3], false));
        assert_eq!(ended.broken.len(), 1, "{ended:?}");
    }
}
