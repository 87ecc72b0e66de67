//! Requests for a new base. The leader polls them, so asking needs only access to the bucket.
//!
//! A request names a log position, and the first base at or after that position answers it. No clock is involved.

use super::bucket::{Bucket, BucketError};
use super::descent::Timeline;
use super::names;
use bytes::Bytes;
use quorate_store::mvcc::ArchiveLine;
use std::collections::BTreeSet;

type Result<T> = std::result::Result<T, BucketError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Operator,
    FailedProof,
    /// Another cluster is about to start a timeline. An answer shows that this timeline's cluster is idle, not lost.
    OtherTimeline,
    /// Another cluster has started a timeline. The request's name ends in the random part of that timeline's ID.
    Successor,
    /// `archive verify` asks whether the timeline has the newest writes. Any new entry answers this request, so no base
    /// is made.
    Newest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub name: String,
    pub reason: Reason,
    pub entry: u64,
}

impl Reason {
    fn word(self) -> &'static str {
        match self {
            Self::Operator => "operator",
            Self::FailedProof => "proof",
            Self::OtherTimeline => "timeline",
            Self::Successor => "successor",
            Self::Newest => "newest",
        }
    }
}

impl Request {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (word, rest) = name.split_once('-')?;
        let reasons = [
            Reason::Operator,
            Reason::FailedProof,
            Reason::OtherTimeline,
            Reason::Successor,
            Reason::Newest,
        ];
        Some(Self {
            name: name.to_owned(),
            reason: reasons.into_iter().find(|reason| reason.word() == word)?,
            entry: rest.split_once('-')?.0.parse().ok()?,
        })
    }
}

impl Bucket {
    /// Asks the cluster that writes `timeline` for a base that is newer than everything in it.
    pub async fn request_base(
        &self,
        timeline: &Timeline,
        reason: Reason,
        random: u64,
    ) -> Result<Request> {
        let after_chapters = timeline.chapters.last().map_or(0, |last| last.index + 1);
        let entry = timeline.end.index.max(after_chapters);
        let name = format!("{}-{entry:020}-{random:016x}", reason.word());
        let path = format!("{}/{name}", names::requests(timeline.line));
        let text = Bytes::from_static(b"This asks the leader for a new base.\n");
        self.put(&path, text).await?;
        Ok(Request {
            name,
            reason,
            entry,
        })
    }

    /// Lists a timeline's requests, whether or not they were answered.
    pub async fn requests(&self, line: ArchiveLine) -> Result<Vec<Request>> {
        let listed = self.list(&names::requests(line), "").await?;
        Ok(Vec::from_iter(
            listed.iter().filter_map(|it| Request::parse(it.name())),
        ))
    }

    /// Whether another timeline began after `line` had ended, and was deleted since.
    pub async fn has_lost_successor(&self, line: ArchiveLine) -> Result<bool> {
        // List the requests before the timelines. A successor uploads its origin before its request, so a timeline that
        // is missing from the second listing was really deleted.
        let mut requests = self.requests(line).await?;
        requests.retain(|it| it.reason == Reason::Successor);
        if requests.is_empty() {
            return Ok(false);
        }
        let last = self.chapters(line).await?.pop().map_or(0, |it| it.index);
        let lines = self.lines().await?;
        let ends = Vec::from_iter(lines.iter().map(|it| format!("-{:016x}", it.random)));
        let is_lost = |it: &Request| !ends.iter().any(|end| it.name.ends_with(end.as_str()));
        Ok(requests.iter().any(|it| it.entry > last && is_lost(it)))
    }

    /// The names of the requests that no base has answered yet.
    pub async fn base_requests(&self, line: ArchiveLine) -> Result<BTreeSet<String>> {
        let requests = self.requests(line).await?;
        if requests.is_empty() {
            return Ok(BTreeSet::new());
        }
        let base = self.newest_base(line).await?;
        let base = base.as_ref();
        let open = requests
            .into_iter()
            .filter(|request| base.is_none_or(|base| base.0.index < request.entry));
        Ok(open.map(|request| request.name).collect())
    }
}
