//! The [records](super::RevocationRecord) of both ports as one value, which backups and the archive carry.
//!
//! Its text is the client port's record, followed by the peer port's.

use super::record::{HEADER, parse, text};
use super::revocation::Entries;
use crate::env::disk::{self, Disk};
use crate::layout::Layout;
use std::io;
use std::path::{Path, PathBuf};

const PORTS: [&str; 2] = ["client", "peer"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeptRevocations([Entries; 2]);

fn file(member_dir: &Path, port: &str) -> PathBuf {
    member_dir.join(match port {
        "client" => Layout::RevokedClients,
        _ => Layout::RevokedPeers,
    })
}

impl KeptRevocations {
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Entries::is_empty)
    }

    /// Adds the text of the `client` or the `peer` port's record. Damage must not stop a recovery, so it is only logged.
    pub fn add_record(&mut self, port: &str, record: &[u8]) {
        let (Some(at), Some(entries)) = (PORTS.iter().position(|it| *it == port), parse(record))
        else {
            tracing::warn!(port, "ignoring a damaged record of revocations");
            return;
        };
        for (authority, serials) in entries {
            self.0[at].entry(authority).or_default().extend(serials);
        }
    }

    /// Adds the result of [`Self::text`].
    pub fn add_text(&mut self, both: &[u8]) {
        let is_header = |it: &[u8]| it == HEADER.as_bytes();
        let second = both.windows(HEADER.len()).rposition(is_header);
        let (client, peer) = both.split_at(second.unwrap_or(0));
        for (port, record) in PORTS.into_iter().zip([client, peer]) {
            self.add_record(port, record);
        }
    }

    /// Adds the readable records in a `member` directory. Blocks.
    pub fn add_files(&mut self, disk: &dyn Disk, member_dir: &Path) {
        for port in PORTS {
            if let Ok(Some(record)) = disk::read_file(disk, &file(member_dir, port)) {
                self.add_record(port, &record);
            }
        }
    }

    /// `None` if there are no entries.
    pub fn text(&self) -> Option<String> {
        (!self.is_empty()).then(|| self.0.iter().map(text).collect())
    }

    /// The name and the record of each port that has entries.
    pub fn records(&self) -> impl Iterator<Item = (&'static str, String)> {
        let ports = PORTS.into_iter().zip(&self.0);
        (ports.filter(|it| !it.1.is_empty())).map(|(port, entries)| (port, text(entries)))
    }

    /// Creates the records of a new `member` directory. Blocks.
    pub fn write_files(&self, disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
        self.records().try_for_each(|(port, record)| {
            disk::write_file_durably(disk, &file(member_dir, port), record.as_bytes())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = include_str!("../../../tests/data/revocations-1/both-ports");

    #[test]
    fn first_format_opens_and_damage_spares_the_other_port() {
        let read = |text: &str| {
            let mut kept = KeptRevocations::default();
            kept.add_text(text.as_bytes());
            kept
        };
        assert_eq!(read(SAMPLE).text().unwrap(), SAMPLE);
        let ports = |text| Vec::from_iter(read(text).records().map(|it| it.0));
        assert_eq!(ports(SAMPLE), PORTS);
        assert_eq!(ports(&SAMPLE[1..]), ["peer"]);
        assert_eq!(ports(&SAMPLE[..SAMPLE.len() - 1]), ["client"]);
        assert_eq!(read("").text(), None);
    }
}
