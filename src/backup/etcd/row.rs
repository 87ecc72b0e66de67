//! The rows of the bucket `key`, one for each change, as [`etcd_record`](crate::mvcc::hash::etcd_record) has them.

use crate::bbolt::{Error, Rows};
use crate::mvcc::hash::etcd_record::read_place;
pub use crate::mvcc::hash::etcd_record::{Place, Record};
use bytes::Bytes;

pub const BUCKET: &[u8] = b"key";

/// Where the row stands, and whether it is a deletion.
pub fn place(rows: &Rows<'_>) -> Result<(Place, bool), Error> {
    read_place(rows.key()).ok_or_else(|| damaged(rows, "a row in the `key` bucket has no revision"))
}

pub fn read(rows: &Rows<'_>) -> Result<Record, Error> {
    let value = Bytes::copy_from_slice(rows.value());
    Record::read(rows.key(), value).map_err(|what| damaged(rows, what))
}

fn damaged(rows: &Rows<'_>, what: &'static str) -> Error {
    Error::Damaged {
        page: rows.page(),
        what,
    }
}
