//! What running members leave in the bucket for the day when they have lost their data, and have only their flags.
//!
//! A notice's name is all that counts, unless it holds revocations. Notices belong to no timeline, so they outlast restores
//! and retention.

use super::bucket::{Bucket, BucketError};
use bytes::Bytes;
use quorate_base::config::Config;
use quorate_base::tls::KeptRevocations;
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

const DIRECTORY: &str = "notices";
/// Each set of revocations that a member has had is one object, named after its hash. So no member overwrites another's.
const REVOKED: &str = "revoked-";
const TEXT: &[u8] = b"Members that have lost their data read this object's name.\n";

/// A setting that founds a cluster without the archive's data. It is meant for one accident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Override {
    StartEmpty,
    StartFromSnapshot,
}

#[derive(Clone, Copy, Debug)]
pub enum Notice<'a> {
    /// No member has this peer URL any more.
    Removed(&'a str),
    /// An operator has declared the replica at this peer URL dead. That holds only while the archive ends at this entry of this
    /// timeline, so it serves one restore.
    Gone {
        peer_url: &'a str,
        timeline: &'a str,
        end: u64,
    },
    /// The member with this name still has the setting, although its cluster is running.
    LeftSet(Override, &'a str),
}

#[derive(Clone, Debug, Default)]
pub struct Notices(BTreeSet<String>);

impl Override {
    pub const ALL: [Self; 2] = [Self::StartEmpty, Self::StartFromSnapshot];

    pub fn is_set(self, config: &Config) -> bool {
        match self {
            Self::StartEmpty => config.archive_start_empty,
            Self::StartFromSnapshot => config.starts_from_snapshot,
        }
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::StartEmpty => "start-empty-",
            Self::StartFromSnapshot => "start-from-snapshot-",
        }
    }
}

impl Notice<'_> {
    fn name(self) -> String {
        let (prefix, subject) = match self {
            Self::Removed(peer_url) => ("removed-", peer_url.to_owned()),
            Self::Gone {
                peer_url,
                timeline,
                end,
            } => ("gone-", format!("{peer_url} {timeline} {end}")),
            Self::LeftSet(setting, member) => (setting.prefix(), member.to_owned()),
        };
        format!("{prefix}{:016x}", xxh3_64(subject.as_bytes()))
    }
}

impl Notices {
    pub fn has(&self, notice: Notice<'_>) -> bool {
        self.0.contains(&notice.name())
    }

    /// Whether any member has left `setting` set. Its replacement can have the same settings under another name.
    pub fn is_left_set(&self, setting: Override) -> bool {
        self.0.iter().any(|it| it.starts_with(setting.prefix()))
    }
}

impl<'a> FromIterator<Notice<'a>> for Notices {
    fn from_iter<I: IntoIterator<Item = Notice<'a>>>(notices: I) -> Self {
        Self(notices.into_iter().map(Notice::name).collect())
    }
}

impl Bucket {
    pub async fn notices(&self) -> Result<Notices, BucketError> {
        let listed = self.list(DIRECTORY, "").await?;
        Ok(Notices(
            listed.iter().map(|it| it.name().to_owned()).collect(),
        ))
    }

    /// Records a member's revocations, unless `notices` shows that the bucket has them.
    pub async fn post_revocations(
        &self,
        notices: &Notices,
        kept: &KeptRevocations,
    ) -> Result<(), BucketError> {
        let Some(text) = kept.text() else {
            return Ok(());
        };
        let name = format!("{REVOKED}{:016x}", xxh3_64(text.as_bytes()));
        if notices.0.contains(&name) {
            return Ok(());
        }
        self.put(&format!("{DIRECTORY}/{name}"), text.into()).await
    }

    /// Every revocation that any member has recorded.
    pub async fn revocations(&self) -> Result<KeptRevocations, BucketError> {
        let (notices, mut kept) = (self.notices().await?, KeptRevocations::default());
        for name in notices.0.iter().filter(|it| it.starts_with(REVOKED)) {
            if let Some(text) = self.get(&format!("{DIRECTORY}/{name}")).await? {
                kept.add_text(&text);
            }
        }
        Ok(kept)
    }

    /// Posts or withdraws a notice. A failed withdrawal is no error, because a bucket can reject all deletions.
    pub async fn set_notice(&self, notice: Notice<'_>, is_true: bool) -> Result<(), BucketError> {
        let path = format!("{DIRECTORY}/{}", notice.name());
        if is_true {
            return self.put(&path, Bytes::from_static(TEXT)).await;
        }
        self.delete(vec![path]).await.ok();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_names_keep_their_meaning() {
        let sample = include_str!("../../../tests/data/notices/names.txt");
        let notices = Notices(sample.lines().map(str::to_owned).collect());
        let expected = [
            Notice::Removed("https://10.0.0.2:2380"),
            Notice::LeftSet(Override::StartEmpty, "n1"),
            Notice::LeftSet(Override::StartFromSnapshot, "n1"),
            Notice::Gone {
                peer_url: "https://10.0.0.4:2380",
                timeline: "t",
                end: 9,
            },
        ];
        assert_eq!(notices.0, Notices::from_iter(expected).0);
        assert!(!notices.has(Notice::Removed("https://10.0.0.1:2380")));
        let one = Notices::from_iter([expected[1]]);
        assert_eq!(Override::ALL.map(|it| one.is_left_set(it)), [true, false]);
    }
}
