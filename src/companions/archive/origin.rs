//! A timeline's origin: where its first state came from, and which timelines existed when it began. Origins order the
//! timelines without any clock. They hold only names, positions and hashes, so they are never encrypted.

use quorate_base::types::{ClusterId, Revision};
use quorate_store::history::History;
use quorate_store::mvcc::{ArchiveLine, Point, Restoration, RestoredFrom};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

/// Increment this only if older readers would misunderstand an origin. They ignore unknown fields.
pub const ORIGIN_VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub version: u32,
    pub cluster: ClusterId,
    /// The position of the timeline's first base.
    #[serde(with = "PointFields")]
    pub start: Point,
    pub source: Source,
    pub seen: Vec<Seen>,
    /// The restore that the cluster began with. Older releases don't record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restoration: Option<Restoration>,
    /// The [hashed](hash_peer_url) peer URLs of a restored cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub peers: BTreeSet<u64>,
    /// The parent ends in entries that this cluster doesn't have, as after `--force-new-cluster`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forked: bool,
    /// The timelines that an operator has given up for this cluster, with `--keep-own-data`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub given_up: BTreeSet<ArchiveLine>,
    /// The cluster's history when the timeline began. Older releases don't record it.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "encoded")]
    pub history: Option<History>,
}

/// Hashes a peer URL without its scheme, because a cluster that adds or drops TLS still uses the same port.
pub fn hash_peer_url(url: &str) -> u64 {
    let address = url.split_once("://").map_or(url, |it| it.1);
    xxh3_64(address.to_ascii_lowercase().as_bytes())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Source {
    /// No key had ever been written.
    Empty,
    /// The cluster had data that can't be traced to a timeline. It may have started empty moments earlier.
    Unknown,
    Restored(RestoredFrom),
    /// The same cluster wrote `line`, but could not continue it.
    Continued {
        line: ArchiveLine,
    },
}

/// Another timeline, and how far it had got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub line: ArchiveLine,
    pub entry: u64,
    pub relation: Relation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Relation {
    /// The new timeline's data comes from it.
    Ancestor,
    /// It has no data, a restore passed it over, or an operator gave it up.
    Replaced,
    /// Another cluster began it while the new timeline's cluster was already archiving, as in a restore drill.
    Concurrent,
    /// It has data that the new timeline's cluster never had.
    Unrelated,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Point")]
struct PointFields {
    #[serde(rename = "entry")]
    index: u64,
    revision: Revision,
    unix_ms: u64,
}

impl Origin {
    pub fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let mut bytes = serde_json::to_vec(self)?;
        bytes.push(b'\n');
        Ok(bytes)
    }

    /// Returns `None` if the origin is damaged or too new. Its timeline then counts as one without an origin.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let origin = serde_json::from_slice::<Self>(bytes).ok();
        origin.filter(|origin| origin.version == ORIGIN_VERSION)
    }

    pub fn give_up(&mut self, lines: &BTreeSet<ArchiveLine>) {
        for seen in self.seen.iter_mut().filter(|it| lines.contains(&it.line)) {
            seen.relation = Relation::Replaced;
            self.given_up.insert(seen.line);
        }
    }

    pub fn seen(&self, line: ArchiveLine) -> Option<Seen> {
        self.seen.iter().copied().find(|seen| seen.line == line)
    }
}

impl Source {
    pub fn parent(self) -> Option<ArchiveLine> {
        match self {
            Self::Empty | Self::Unknown => None,
            Self::Restored(RestoredFrom { line, .. }) | Self::Continued { line } => Some(line),
        }
    }
}

/// Stores `History` as base64. A history that is damaged or too new counts as missing, so that the rest of the origin
/// can still be used.
mod encoded {
    use super::{Deserialize, Deserializer, History, Serialize, Serializer};
    use base64::prelude::{BASE64_STANDARD, Engine};

    #[expect(clippy::ref_option, reason = "serde passes the field")]
    pub(super) fn serialize<S: Serializer>(
        history: &Option<History>,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        let text = history
            .as_ref()
            .map(|it| BASE64_STANDARD.encode(it.encode()));
        text.serialize(out)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        input: D,
    ) -> Result<Option<History>, D::Error> {
        let bytes =
            Option::<String>::deserialize(input)?.and_then(|it| BASE64_STANDARD.decode(it).ok());
        Ok(bytes.and_then(|it| History::decode(&it)))
    }
}
