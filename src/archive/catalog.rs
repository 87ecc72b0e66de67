//! What a bucket has. Names say enough to list and to choose, and unknown names are ignored.

use super::bucket::{Bucket, BucketError, Listed};
use super::choice::Span;
use super::coverage::{self, Stretch};
use super::names::{self, BASE, LogName};
use super::object::{LogObject, ObjectError};
use crate::mvcc::{Line, Point};
use std::collections::BTreeSet;

type Result<T> = std::result::Result<T, BucketError>;

/// A line, after listing all of it.
pub struct Survey {
    /// More than one means that entries are missing in between.
    pub stretches: Vec<Stretch>,
    /// The last entry in the bucket, whether or not it can be restored.
    pub end: Option<Point>,
    pub bases: u64,
    pub objects: u64,
    pub bytes: u64,
}

impl Bucket {
    /// Oldest first.
    pub async fn lines(&self) -> Result<BTreeSet<Line>> {
        let folders = self.folders("").await?;
        Ok(folders
            .iter()
            .filter_map(|name| name.parse().ok())
            .collect())
    }

    /// Oldest first. A chapter can lack its base.
    pub async fn chapters(&self, line: Line) -> Result<Vec<Point>> {
        let folders = self.folders(&line.to_string()).await?;
        let chapters: BTreeSet<_> = folders
            .iter()
            .filter_map(|it| names::parse_chapter(it))
            .collect();
        Ok(chapters.into_iter().collect())
    }

    pub async fn base(&self, line: Line, chapter: Point) -> Result<Option<Listed>> {
        self.head(&names::base(line, chapter)).await
    }

    /// The first of these chapters that has its base.
    pub async fn first_with_base(&self, line: Line, chapters: &[Point]) -> Result<Option<Point>> {
        for &chapter in chapters {
            if self.base(line, chapter).await?.is_some() {
                return Ok(Some(chapter));
            }
        }
        Ok(None)
    }

    /// The objects of a chapter that end at `index` or later, in order.
    pub async fn logs(&self, line: Line, chapter: Point, index: u64) -> Result<Vec<LogName>> {
        let listed = self
            .list(&names::chapter(line, chapter), &format!("{index:020}"))
            .await?;
        Ok(log_names(chapter, &listed))
    }

    /// The inner error is about the object, the outer one about reaching the bucket.
    pub async fn log(
        &self,
        line: Line,
        name: LogName,
    ) -> Result<std::result::Result<LogObject, ObjectError>> {
        let Some(bytes) = self.get(&name.path(line)).await? else {
            return Ok(Err(ObjectError::Damaged("it was deleted")));
        };
        Ok(LogObject::unpack(&bytes).and_then(|object| {
            let count = name.end.index - name.first + 1;
            match (object.line, object.first, object.entries.len() as u64)
                == (line.random, name.first, count)
            {
                true => Ok(object),
                false => Err(ObjectError::Damaged("its contents don't match its name")),
            }
        }))
    }

    /// From a line's oldest base to its newest entry, without looking for holes. `None` if it has no base.
    pub async fn span(&self, line: Line) -> Result<Option<Span>> {
        let chapters = self.chapters(line).await?;
        let Some(from) = self.first_with_base(line, &chapters).await? else {
            return Ok(None);
        };
        let newest = chapters.last().copied().unwrap_or(from);
        let last = self.logs(line, newest, newest.index).await?.pop();
        let to = last.map_or(newest, |last| last.end);
        Ok(Some(Span { line, from, to }))
    }

    pub async fn survey(&self, line: Line) -> Result<Survey> {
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

    /// The time of each proof of a line and whether it succeeded, oldest first.
    pub async fn proofs(&self, line: Line) -> Result<BTreeSet<(u64, bool)>> {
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
