//! Reads the rows of the `key` bucket. Each is one change, decoded by [`etcd_record`](quorate_store::mvcc::hash::etcd_record).

use crate::bbolt::{Error, Rows};
use bytes::Bytes;
use quorate_store::mvcc::hash::etcd_record::read_place;
pub use quorate_store::mvcc::hash::etcd_record::{EtcdRecord, Place};

pub const BUCKET: &[u8] = b"key";

/// Returns the row's revision and sub-revision, and whether it is a deletion.
pub fn place(rows: &Rows<'_>) -> Result<(Place, bool), Error> {
    read_place(rows.key()).ok_or_else(|| damaged(rows, "a row in the `key` bucket has no revision"))
}

pub fn read(rows: &Rows<'_>) -> Result<EtcdRecord, Error> {
    let value = Bytes::copy_from_slice(rows.value());
    EtcdRecord::read(rows.key(), value).map_err(|what| damaged(rows, what))
}

fn damaged(rows: &Rows<'_>, what: &'static str) -> Error {
    Error::Damaged {
        page: rows.page(),
        what,
    }
}
