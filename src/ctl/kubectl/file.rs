//! A snapshot file. One pass finds where each version is, and values are read only when they are needed.

use super::history::{Version, Versions};
use crate::backup::etcd::contents::Contents;
use crate::backup::etcd::row::{self, Record};
use crate::backup::etcd::{self, EtcdError};
use crate::ctl::outcome::Failure;
use crate::env::{DiskFile, Env};
use crate::kubernetes::{Location, Selection};
use crate::proto::mvccpb::KeyValue;
use crate::start::restore::open_as_etcd;
use crate::types::Revision;
use anyhow::{Context, ensure};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;

/// How gzip, zip, xz and zstd files begin. k3s and RKE2 can compress their snapshots.
const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"PK\x03\x04", b"\xfd7zX", b"\x28\xb5\x2f\xfd"];

pub(super) struct SnapshotFile {
    file: Box<dyn DiskFile>,
    rows: BTreeMap<Location, Vec<Row>>,
}

struct Row {
    revision: Revision,
    /// The offset and length of its `KeyValue`. `None` for a deletion.
    place: Option<(u64, usize)>,
}

impl SnapshotFile {
    /// Also returns the revisions that the file has.
    pub(super) fn open(
        path: &Path,
        prefix: &str,
        env: &Env,
    ) -> Result<(Self, RangeInclusive<Revision>), Failure> {
        let open = || {
            let file = open_as_etcd(path, &env.disk)?;
            let start = file.read_vec_at(4, 0).unwrap_or_default();
            ensure!(
                !COMPRESSED.iter().any(|magic| start.starts_with(magic)),
                "the file is compressed: unpack it first"
            );
            Ok(Self::index(file, prefix)?)
        };
        let source = open().with_context(|| format!("cannot read {}", path.display()));
        source.map_err(|error| Failure::error(format!("{error:#}")))
    }

    fn index(
        file: Box<dyn DiskFile>,
        prefix: &str,
    ) -> Result<(Self, RangeInclusive<Revision>), EtcdError> {
        let database = etcd::open(file.as_ref())?;
        etcd::check_sum_if_present(file.as_ref(), &database)?;
        let oldest = Contents::read(&database)?.compacted.max(1);
        let (mut rows, mut newest) = (BTreeMap::<_, Vec<_>>::new(), oldest);
        if let Some(mut bucket) = database.bucket(row::BUCKET)? {
            while bucket.advance()? {
                let Record { place, key, now } = row::read(&bucket)?;
                newest = newest.max(place.0);
                if let Some(location) = Location::of(&key, prefix) {
                    rows.entry(location).or_default().push(Row {
                        revision: place.0,
                        place: now.map(|_| (bucket.value_offset(), bucket.value().len())),
                    });
                }
            }
        }
        Ok((Self { file, rows }, oldest..=newest))
    }

    pub(super) fn state(&self, selection: &Selection, at: Revision) -> Result<Versions, Failure> {
        self.read(selection, |rows| match &rows[..count_until(rows, at)] {
            [.., last] if last.place.is_some() => std::slice::from_ref(last),
            _ => &[],
        })
    }

    pub(super) fn changes(
        &self,
        selection: &Selection,
        after: Revision,
        until: Revision,
    ) -> Result<Versions, Failure> {
        self.read(selection, |rows| {
            &rows[count_until(rows, after)..count_until(rows, until)]
        })
    }

    fn read(
        &self,
        selection: &Selection,
        choose: impl Fn(&[Row]) -> &[Row],
    ) -> Result<Versions, Failure> {
        let mut versions = Vec::new();
        for (location, rows) in self.rows.iter().filter(|it| selection.contains(it.0)) {
            for row in choose(rows) {
                let value = row.place.map(|place| self.value(place)).transpose();
                let value = value
                    .map_err(|why| Failure::error(format!("cannot read the snapshot: {why}")))?;
                let revision = row.revision;
                versions.push((location.clone(), Version { revision, value }));
            }
        }
        Ok(versions)
    }

    fn value(&self, (offset, length): (u64, usize)) -> anyhow::Result<Bytes> {
        let bytes = Bytes::from(self.file.read_vec_at(length, offset)?);
        Ok(KeyValue::decode(bytes)?.value)
    }
}

fn count_until(rows: &[Row], revision: Revision) -> usize {
    rows.partition_point(|row| row.revision <= revision)
}
