//! A snapshot file. One pass finds where each version is, and values are read only when they are needed.

use super::access::Access;
use super::history::{Version, Versions};
use super::unpack;
use crate::kubernetes::{Location, Selection, location};
use anyhow::Context;
use bytes::Bytes;
use prost::Message;
use quorate_base::env::{DiskFile, Env};
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;
use quorate_etcd_files::contents::Contents;
use quorate_etcd_files::row::{self, EtcdRecord};
use quorate_etcd_files::{self as etcd, EtcdError};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::history::History;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;

pub(super) struct SnapshotFile {
    file: Box<dyn DiskFile>,
    rows: BTreeMap<Location, Vec<Row>>,
    pub(super) lineage: History,
}

struct Row {
    revision: Revision,
    /// The offset and length of this version's `KeyValue` in the file, or `None` for a deletion.
    place: Option<(u64, usize)>,
}

impl SnapshotFile {
    /// Opens and indexes a snapshot file. Also returns the range of revisions that it contains.
    pub(super) fn open(
        path: &Path,
        access: &mut Access,
        env: &Env,
    ) -> Result<(Self, RangeInclusive<Revision>), Failure> {
        let file = unpack::open(path, &env.disk);
        let source = file.and_then(|file| Ok(Self::index(file, access)?));
        let source = source.with_context(|| format!("cannot read {}", path.display()));
        source.map_err(|error| Failure::error(format!("{error:#}")))
    }

    fn index(
        file: Box<dyn DiskFile>,
        access: &mut Access,
    ) -> Result<(Self, RangeInclusive<Revision>), EtcdError> {
        let database = etcd::open(file.as_ref())?;
        etcd::check_sum_if_present(file.as_ref(), &database)?;
        let contents = Contents::read(&database)?;
        let oldest = contents.compacted.max(1);
        let (mut by_key, mut newest) = (BTreeMap::<Vec<u8>, Vec<Row>>::new(), oldest);
        if let Some(mut bucket) = database.bucket(row::BUCKET)? {
            while bucket.advance()? {
                let EtcdRecord { place, key, now } = row::read(&bucket)?;
                newest = newest.max(place.0);
                by_key.entry(key.to_vec()).or_default().push(Row {
                    revision: place.0,
                    place: now.map(|_| (bucket.value_offset(), bucket.value().len())),
                });
            }
        }
        let prefixes = by_key.keys().filter_map(|key| location::prefix_of(key));
        access.check_prefix(&prefixes.collect());
        let rows = by_key
            .into_iter()
            .filter_map(|(key, rows)| Some((Location::of(&key, &access.prefix)?, rows)))
            .collect();
        let lineage = History::descending_from(contents.parent, newest);
        Ok((
            Self {
                file,
                rows,
                lineage,
            },
            oldest..=newest,
        ))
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
