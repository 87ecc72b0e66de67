//! etcd's exact encoding of a change, used by `HashKV` and in etcd's files.
//!
//! ```text
//! key     revision u64, `_`, sub-revision u64, both big-endian; then `t` for a deletion
//! value   mvccpb.KeyValue as Go writes it: fields in ascending order, empty ones omitted; only the key for a deletion
//! ```

use crate::mvcc::store::row::{Change, Event, Meta};
use crate::storage::varint::{put_bytes, put_u64};
use bytes::Bytes;
use prost::Message;
use quorate_base::types::Revision;
use quorate_proto::mvccpb::KeyValue;

/// A change's position in the history: its revision, and its index within that revision.
pub type Place = (Revision, u32);

/// Upper limit for revisions and versions from a file or a request. No real history reaches it, and a higher number
/// could overflow as it grows.
pub const REVISION_MAX: Revision = 1 << 62;
/// Upper limit for a change's index within its revision, for the same reason as `REVISION_MAX`.
const CHANGES_MAX: u32 = 1 << 30;

/// One change, decoded from etcd's format.
#[derive(Clone, Debug, PartialEq)]
pub struct EtcdRecord {
    pub place: Place,
    pub key: Bytes,
    /// The key's new metadata and value. `None` if the key was deleted.
    pub now: Option<(Meta, Bytes)>,
}

impl EtcdRecord {
    /// Decodes a row of etcd's `key` bucket.
    pub fn read(key: &[u8], value: Bytes) -> Result<Self, &'static str> {
        let (place, is_deletion) =
            read_place(key).ok_or("a row in the `key` bucket has no revision")?;
        let pair =
            KeyValue::decode(value).map_err(|_| "a row in the `key` bucket has no valid key")?;
        let meta = Meta {
            create: pair.create_revision,
            modified: place.0,
            sub: place.1,
            version: pair.version,
            lease: pair.lease,
        };
        if !is_deletion && !pair.key.is_empty() {
            if pair.mod_revision != place.0 {
                return Err("a key's revision does not match its row");
            }
            let numbers = [pair.create_revision, pair.version];
            if !numbers
                .iter()
                .all(|number| (1..=REVISION_MAX).contains(number))
            {
                return Err("a key's create revision or version is out of range");
            }
        }
        Ok(Self {
            place,
            key: pair.key,
            now: (!is_deletion).then_some((meta, pair.value)),
        })
    }

    /// Whether this is the keyless change that `etcdutl snapshot restore --bump-revision` writes to raise the revision.
    pub fn is_nobodys(&self) -> bool {
        self.key.is_empty()
    }
}

/// Decodes a row's key into the change's position and whether it is a deletion.
pub fn read_place(key: &[u8]) -> Option<(Place, bool)> {
    let (main, rest) = key.split_first_chunk::<8>()?;
    let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk::<8>()?;
    let main = Revision::try_from(u64::from_be_bytes(*main)).ok()?;
    let sub = u32::try_from(u64::from_be_bytes(*sub)).ok()?;
    let is_place = main <= REVISION_MAX && sub <= CHANGES_MAX && matches!(mark, [] | [b't']);
    is_place.then_some(((main, sub), !mark.is_empty()))
}

pub fn put_place(out: &mut Vec<u8>, (main, sub): Place, is_deletion: bool) {
    out.extend_from_slice(&main.to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&u64::from(sub).to_be_bytes());
    if is_deletion {
        out.push(b't');
    }
}

/// Encodes the value of a change's row.
pub fn put_change(out: &mut Vec<u8>, place: Place, event: &Event<&[u8]>) {
    match event.change {
        Change::Delete => put_deletion(out, event.key),
        Change::Put {
            create,
            version,
            lease,
            value,
        } => {
            let meta = Meta {
                create,
                modified: place.0,
                sub: place.1,
                version,
                lease,
            };
            put_pair(out, event.key, &meta, value);
        }
    }
}

pub fn put_deletion(out: &mut Vec<u8>, key: &[u8]) {
    put_field(out, 1, key);
}

pub fn put_pair(out: &mut Vec<u8>, key: &[u8], meta: &Meta, value: &[u8]) {
    put_field(out, 1, key);
    put_number(out, 2, meta.create);
    put_number(out, 3, meta.modified);
    put_number(out, 4, meta.version);
    put_field(out, 5, value);
    put_number(out, 6, meta.lease);
}

fn put_field(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.push(field << 3 | 2);
        put_bytes(out, bytes);
    }
}

fn put_number(out: &mut Vec<u8>, field: u8, number: i64) {
    if number != 0 {
        out.push(field << 3);
        put_u64(out, number.cast_unsigned());
    }
}
