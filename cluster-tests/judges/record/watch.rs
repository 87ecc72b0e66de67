//! The responses that watchers received, by stream.

use super::call::{Pair, Range};
use serde::{Deserialize, Serialize};

/// One watch on one stream. When a stream ends, its watcher opens another, which is recorded separately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct WatchStream {
    /// The watcher's name, such as `watch.2`. Its streams don't overlap in time.
    pub watcher: String,
    pub workload: String,
    pub node: usize,
    pub opened: u64,
    pub request: WatchRequest,
    /// The responses, in order of arrival.
    pub told: Vec<ReceivedResponse>,
    /// When and why the stream ended. `None` if it was still open at the end of the run.
    pub ended: Option<(u64, String)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct WatchRequest {
    pub range: Range,
    /// The first revision to deliver, or 0 for changes from now on.
    pub start_revision: i64,
    pub prev_kv: bool,
    pub fragment: bool,
    pub progress_notify: bool,
    /// Filters out put events. `no_delete` does the same for deletions.
    pub no_put: bool,
    pub no_delete: bool,
}

/// One response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ReceivedResponse {
    pub at: u64,
    /// The revision in the response header.
    pub revision: i64,
    pub what: ResponseBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResponseBody {
    Created,
    /// If `fragment` is set, the events continue in the next response.
    Events {
        events: Vec<Event>,
        fragment: bool,
    },
    /// All events up to the header's revision have been delivered.
    Progress,
    /// `compact_revision` is nonzero if the start revision was compacted.
    Canceled {
        compact_revision: i64,
        reason: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Event {
    pub kind: Kind,
    /// For a deletion, only the key and `mod_revision` are set.
    pub kv: Pair,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub previous: Option<Pair>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Put,
    Delete,
}

impl WatchStream {
    /// Every event, with its arrival time.
    pub fn events(&self) -> impl Iterator<Item = (u64, &Event)> {
        self.told.iter().flat_map(|told| {
            let events = match &told.what {
                ResponseBody::Events { events, .. } => events.as_slice(),
                ResponseBody::Created | ResponseBody::Progress | ResponseBody::Canceled { .. } => {
                    &[]
                }
            };
            events.iter().map(|event| (told.at, event))
        })
    }
}
