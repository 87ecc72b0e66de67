//! Lists a bucket's contents. Object names are enough to list and choose restore points. Unknown names are ignored.

use super::bucket::{Bucket, BucketError, Listed};
use super::choice::Span;
use super::clock::{self, Located};
use super::coverage::{self, Stretch};
use super::descent::{self, Timeline};
use super::names::{self, BASE, LogName};
use super::object::{LogObject, ObjectError};
use super::origin::Origin;
use bytes::Bytes;
use quorate_store::mvcc::{ArchiveLine, Point};
use std::collections::BTreeSet;

type Result<T> = std::result::Result<T, BucketError>;

/// The result of listing all objects in a timeline.
pub struct Survey {
    /// The restorable ranges. If there are several, entries are missing between them.
    pub stretches: Vec<Stretch>,
    /// The last log entry in the timeline, whether or not it can be restored.
    pub end: Option<Point>,
    pub bases: u64,
    pub objects: u64,
    pub bytes: u64,
}

impl Bucket {
    /// Lists the timelines' names. Their order depends on members' clocks, unlike that of [`Self::timelines`].
    pub async fn lines(&self) -> Result<BTreeSet<ArchiveLine>> {
        let directories = self.directories("").await?;
        Ok(directories
            .iter()
            .filter_map(|name| name.parse().ok())
            .collect())
    }

    /// Describes every timeline, each after the ones that existed when it began.
    pub async fn timelines(&self) -> Result<Vec<Timeline>> {
        let mut all = Vec::new();
        for line in self.lines().await? {
            all.extend(self.timeline(line).await?);
        }
        descent::sort(&mut all);
        Ok(all)
    }

    /// Returns `None` if the timeline has neither an origin nor an object in a chapter.
    pub async fn timeline(&self, line: ArchiveLine) -> Result<Option<Timeline>> {
        let origin = self.origin(line).await?;
        let mut chapters = self.chapters(line).await?;
        let mut listed = Vec::new();
        // In a directory, a chapter can exist without objects.
        while let Some(&last) = chapters.last() {
            listed = self.list(&names::chapter(line, last), "").await?;
            if !listed.is_empty() {
                break;
            }
            chapters.pop();
        }
        let newest = chapters.last().copied();
        let last_log = newest.and_then(|newest| log_names(newest, &listed).pop());
        let start = origin.as_ref().map(|origin| origin.start);
        let Some(mut end) = last_log.map(|last| last.end).or(newest).or(start) else {
            return Ok(None);
        };
        // While the state is copied for a new base, entries still go to the previous chapter. They are uploaded to the
        // new chapter afterward, so until that has its base, the previous chapter can end later.
        if let [.., previous, _] = chapters[..]
            && !listed.iter().any(|it| it.name() == BASE)
            && let Some(last) = self.logs(line, previous, end.index).await?.pop()
        {
            end = end.max(last.end);
        }
        if listed.is_empty() {
            listed.extend(self.head(&names::origin(line)).await?);
        }
        Ok(Some(Timeline {
            line,
            origin,
            first_base: self.first_with_base(line, &chapters).await?,
            chapters,
            last_log,
            end,
            written_ms: listed.iter().map(|it| it.modified_ms).max().unwrap_or(0),
        }))
    }

    /// Copies the origin into `chapter`, and uploads the origin itself again unless the timeline starts with this
    /// chapter.
    ///
    /// Both keep a lifecycle rule from expiring the origin before the bases. The second upload alone isn't enough,
    /// because a store that refuses overwrites keeps the date of the first upload.
    pub async fn renew_origin(&self, line: ArchiveLine, chapter: Point) -> Result<()> {
        let Some(bytes) = self.origin_bytes(line).await? else {
            return Ok(());
        };
        (self.put(&names::origin_copy(line, chapter), bytes.clone())).await?;
        match Origin::decode(&bytes).is_some_and(|it| it.start != chapter) {
            true => self.put(&names::origin(line), bytes).await,
            false => Ok(()),
        }
    }

    /// Returns `None` if the timeline has no origin that this version can read.
    pub async fn origin(&self, line: ArchiveLine) -> Result<Option<Origin>> {
        let bytes = self.origin_bytes(line).await?;
        Ok(bytes.and_then(|bytes| Origin::decode(&bytes)))
    }

    async fn origin_bytes(&self, line: ArchiveLine) -> Result<Option<Bytes>> {
        if let Some(bytes) = self.get(&names::origin(line)).await? {
            return Ok(Some(bytes));
        }
        for chapter in self.chapters(line).await?.into_iter().rev() {
            if let Some(bytes) = self.get(&names::origin_copy(line, chapter)).await? {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// Finds a time in the names of a timeline's objects.
    pub async fn locate(
        &self,
        line: ArchiveLine,
        chapters: &[Point],
        time: u64,
    ) -> Result<Located> {
        let mut logs = Vec::new();
        for (number, &chapter) in chapters.iter().enumerate() {
            if clock::is_near(time, chapters, number) {
                logs.extend(self.logs(line, chapter, chapter.index).await?);
            }
        }
        Ok(clock::locate(time, &clock::points(chapters, logs)))
    }

    /// Lists a timeline's chapters, oldest first. A chapter's base may be missing.
    pub async fn chapters(&self, line: ArchiveLine) -> Result<Vec<Point>> {
        let directories = self.directories(&line.to_string()).await?;
        let chapters: BTreeSet<_> = directories
            .iter()
            .filter_map(|it| names::parse_chapter(it))
            .collect();
        Ok(chapters.into_iter().collect())
    }

    pub async fn base(&self, line: ArchiveLine, chapter: Point) -> Result<Option<Listed>> {
        self.head(&names::base(line, chapter)).await
    }

    pub async fn newest_base(&self, line: ArchiveLine) -> Result<Option<(Point, Listed)>> {
        for chapter in self.chapters(line).await?.into_iter().rev() {
            if let Some(base) = self.base(line, chapter).await? {
                return Ok(Some((chapter, base)));
            }
        }
        Ok(None)
    }

    /// Whether a timeline has a base, and no gap after its newest one.
    pub async fn is_unbroken(&self, line: ArchiveLine) -> Result<bool> {
        let mut logs = Vec::new();
        for chapter in self.chapters(line).await?.into_iter().rev() {
            logs.extend(self.logs(line, chapter, 0).await?);
            if self.base(line, chapter).await?.is_some() {
                let last = logs.iter().map(|it| it.end.index).max().unwrap_or(0);
                return Ok(last <= chapter.index || coverage::holds(logs, chapter.index + 1, last));
            }
        }
        Ok(false)
    }

    /// Returns the first of `chapters` whose base backup exists.
    pub async fn first_with_base(
        &self,
        line: ArchiveLine,
        chapters: &[Point],
    ) -> Result<Option<Point>> {
        for &chapter in chapters {
            if self.base(line, chapter).await?.is_some() {
                return Ok(Some(chapter));
            }
        }
        Ok(None)
    }

    /// Lists a chapter's log objects whose last entry is at `index` or later, in log order.
    pub async fn logs(
        &self,
        line: ArchiveLine,
        chapter: Point,
        index: u64,
    ) -> Result<Vec<LogName>> {
        let listed = self
            .list(&names::chapter(line, chapter), &format!("{index:020}"))
            .await?;
        Ok(log_names(chapter, &listed))
    }

    /// Reads a log object. The outer error means that the request failed, and the inner one that the object is
    /// unusable.
    pub async fn log(
        &self,
        line: ArchiveLine,
        name: LogName,
    ) -> Result<std::result::Result<LogObject, ObjectError>> {
        let Some(bytes) = self.get(&name.path(line)).await? else {
            return Ok(Err(ObjectError::Damaged("it was deleted")));
        };
        Ok(LogObject::unpack(&bytes, &self.keys()).and_then(|object| {
            let count = name.end.index - name.first + 1;
            match (object.line, object.first, object.entries.len() as u64)
                == (line.random, name.first, count)
            {
                true => Ok(object),
                false => Err(ObjectError::Damaged("its contents don't match its name")),
            }
        }))
    }

    /// Returns the range from a timeline's oldest base to its newest entry, without checking for gaps. `None` if it has
    /// no base.
    pub async fn span(&self, line: ArchiveLine) -> Result<Option<Span>> {
        let chapters = self.chapters(line).await?;
        let Some(from) = self.first_with_base(line, &chapters).await? else {
            return Ok(None);
        };
        let newest = chapters.last().copied().unwrap_or(from);
        let last = self.logs(line, newest, newest.index).await?.pop();
        let to = last.map_or(newest, |last| last.end);
        Ok(Some(Span { line, from, to }))
    }

    pub async fn survey(&self, line: ArchiveLine) -> Result<Survey> {
        let (mut bases, mut runs, mut objects, mut bytes) = (Vec::new(), Vec::new(), 0, 0);
        for chapter in self.chapters(line).await? {
            let listed = self.list(&names::chapter(line, chapter), "").await?;
            objects += listed.len() as u64;
            bytes += listed.iter().map(|it| it.bytes).sum::<u64>();
            bases.extend(listed.iter().any(|it| it.name() == BASE).then_some(chapter));
            runs.extend(coverage::runs(log_names(chapter, &listed)));
        }
        Ok(Survey {
            end: runs.iter().map(|run| run.end).max(),
            stretches: coverage::stretches(&bases, runs),
            bases: bases.len() as u64,
            objects,
            bytes,
        })
    }

    /// The newest `archive verify` result by the bucket's clock, and whether it succeeded.
    pub async fn last_proof(&self, line: ArchiveLine) -> Result<Option<(Listed, bool)>> {
        let listed = self.list(&names::proofs(line), "").await?.into_iter();
        let proofs = listed.filter_map(|it| Some((names::parse_proof(it.name())?, it)));
        let last = proofs.max_by_key(|((time, _), it)| (it.modified_ms, *time));
        Ok(last.map(|((_, is_proven), it)| (it, is_proven)))
    }

    /// Lists a timeline's `archive verify` results, oldest first: the time of each run and whether it succeeded.
    pub async fn proofs(&self, line: ArchiveLine) -> Result<BTreeSet<(u64, bool)>> {
        let listed = self.list(&names::proofs(line), "").await?;
        Ok(listed
            .iter()
            .filter_map(|it| names::parse_proof(it.name()))
            .collect())
    }
}

fn log_names(chapter: Point, listed: &[Listed]) -> Vec<LogName> {
    let mut names: Vec<_> = listed
        .iter()
        .filter_map(|it| LogName::parse(chapter, it.name()))
        .collect();
    names.sort_unstable();
    names
}
