//! Counts the keys of the v2 API. They aren't in the database and aren't migrated, so users who still have some must be
//! warned.
//!
//! They are stored in the log and in the `.snap` files. A `.snap` file has a JSON tree, with etcd's internal keys under
//! `/0` and user keys under `/1`.
//!
//! ```text
//! crc | length | snapshot { length | JSON | index, term, members }
//! ```

use super::messages::OldRequest;
use super::{Error, segments};
use crc_fast::{CrcAlgorithm, Digest};
use prost::encoding::decode_varint;
use quorate_base::env::{Disk, DiskFile};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use std::fmt;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// The prefix of user keys in the tree.
const OF_USERS: &str = "/1/";
const READ_BYTES: usize = 1 << 20;
/// An upper bound on the size of the CRC and the two lengths at the start of a file.
const FRONT_BYTES: usize = 32;

/// The v2 keys that won't be migrated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OldKeys {
    /// The number of v2 keys in the last snapshot, plus the number of v2 writes logged since.
    pub count: u64,
    /// One of the keys, without the internal `/1` prefix.
    pub example: Option<String>,
}

impl OldKeys {
    /// Returns the log index and the keys of the newest readable `.snap` file, or `None` if there are no such files.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<(u64, Self)>, Error> {
        let names = disk.list(dir).map_err(|source| Error::Io {
            file: dir.display().to_string(),
            source,
        })?;
        let files = names
            .iter()
            .filter_map(|name| Some((segments::numbers(name, ".snap")?, name)));
        let mut files: Vec<_> = files.collect();
        files.sort_unstable();
        // Like etcd, fall back to an older file if one is unreadable.
        let mut newest = None;
        for ((_, index), name) in files.into_iter().rev() {
            match read_file(disk, &dir.join(name)) {
                Ok(keys) => return Ok(Some((index, keys))),
                Err(error) => newest = newest.or(Some(error)),
            }
        }
        newest.map_or(Ok(None), Err)
    }

    /// Counts a request from the log, if it writes a user key.
    pub fn add(&mut self, request: &OldRequest) {
        let writes = matches!(request.method.as_deref(), Some("PUT" | "POST"));
        if writes && request.path.starts_with(OF_USERS) {
            self.add_key(&request.path);
        }
    }

    fn add_key(&mut self, path: &str) {
        self.count += 1;
        if self.example.is_none() {
            self.example = path.strip_prefix("/1").map(str::to_owned);
        }
    }
}

fn read_file(disk: &dyn Disk, path: &Path) -> Result<OldKeys, Error> {
    let io = |source| Error::Io {
        file: path.display().to_string(),
        source,
    };
    let damaged = |what| Error::Damaged {
        file: path.display().to_string(),
        offset: 0,
        what,
    };
    let file = disk.open_to_read(path).map_err(io)?;
    let bytes = file.len().map_err(io)?;
    let front = FRONT_BYTES.min(usize::try_from(bytes).unwrap_or(FRONT_BYTES));
    let front = file.read_vec_at(front, 0).map_err(io)?;
    let lengths = Lengths::read(&front).ok_or_else(|| damaged("invalid header"))?;
    let whole = |start: u64, length: u64| start.checked_add(length).filter(|end| *end <= bytes);
    if whole(lengths.snapshot_at, lengths.snapshot) != Some(bytes) {
        return Err(damaged("length mismatch"));
    }
    if whole(lengths.json_at, lengths.json).is_none() {
        return Err(damaged("contents extend past the end of the file"));
    }
    if sum(file.as_ref(), lengths.snapshot_at, bytes).map_err(io)? != lengths.crc {
        return Err(damaged("checksum mismatch"));
    }
    let json = Part {
        file: file.as_ref(),
        offset: lengths.json_at,
        end: lengths.json_at + lengths.json,
    };
    let tree: Tree = serde_json::from_reader(BufReader::with_capacity(READ_BYTES, json))
        .map_err(|_| damaged("cannot parse its keys"))?;
    Ok(tree.root.keys)
}

/// The fields that precede the JSON.
struct Lengths {
    crc: u64,
    snapshot: u64,
    snapshot_at: u64,
    json: u64,
    json_at: u64,
}

impl Lengths {
    fn read(front: &[u8]) -> Option<Self> {
        let mut rest = front;
        let mut field = |tag: u64| {
            let is_it = decode_varint(&mut rest).ok()? == tag;
            let value = decode_varint(&mut rest).ok().filter(|_| is_it)?;
            Some((value, (front.len() - rest.len()) as u64))
        };
        let (crc, _) = field(0x08)?;
        let (snapshot, snapshot_at) = field(0x12)?;
        let (json, json_at) = field(0x0a)?;
        Some(Self {
            crc,
            snapshot,
            snapshot_at,
            json,
            json_at,
        })
    }
}

fn sum(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<u64> {
    let mut part = Part {
        file,
        offset: from,
        end: to,
    };
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match part.read(&mut buffer)? {
            0 => return Ok(digest.finalize()),
            read => digest.update(buffer.get(..read).unwrap_or_default()),
        }
    }
}

/// Reads a byte range of a file sequentially.
struct Part<'f> {
    file: &'f dyn DiskFile,
    offset: u64,
    end: u64,
}

impl Read for Part<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.end - self.offset).unwrap_or(usize::MAX);
        let count = left.min(buffer.len());
        let (into, _) = buffer.split_at_mut(count);
        self.file.read_exact_at(into, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

#[derive(Deserialize)]
struct Tree {
    #[serde(rename = "Root")]
    root: Node,
}

/// A key or a directory. Parsing keeps only the count of its user keys, and one example.
struct Node {
    keys: OldKeys,
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Fields {
            #[serde(rename = "Path")]
            path: String,
            /// A directory's children. `None` if the node is a key.
            #[serde(rename = "Children")]
            children: Option<Children>,
        }
        let fields = Fields::deserialize(deserializer)?;
        let keys = fields.children.map_or_else(
            || {
                let mut keys = OldKeys::default();
                if fields.path.starts_with(OF_USERS) {
                    keys.add_key(&fields.path);
                }
                keys
            },
            |children| children.0,
        );
        Ok(Self { keys })
    }
}

struct Children(OldKeys);

impl<'de> Deserialize<'de> for Children {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Sum;
        impl<'de> Visitor<'de> for Sum {
            type Value = Children;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("keys by name")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut sum = OldKeys::default();
                while let Some((serde::de::IgnoredAny, node)) = map.next_entry::<_, Node>()? {
                    sum.count += node.keys.count;
                    sum.example = sum.example.or(node.keys.example);
                }
                Ok(Children(sum))
            }
        }
        deserializer.deserialize_map(Sum)
    }
}
