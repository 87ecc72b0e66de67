//! Complete listings. Some stores cut a listing short without saying so, so we ask again after the last name until
//! nothing more comes.

use super::client::{Client, LONG, Patience};
use super::error::{Kind, Result};
use crate::stores::Store;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::ObjectMeta;
use object_store::path::Path;
use quorate_base::canary::{Canary, planted};
use std::collections::BTreeSet;
use tokio::time::Instant;

/// A listing fails if it is still incomplete after this many requests, and has also taken at least `LONG`.
const ROUNDS_MAX: u32 = 1000;

pub(super) struct Listing<'c> {
    pub(super) client: &'c Client,
    pub(super) patience: Patience,
    pub(super) directory: Path,
}

impl Listing<'_> {
    /// Lists the objects whose paths sort after `after`.
    pub(super) async fn objects(&self, mut after: Option<Path>) -> Result<Vec<ObjectMeta>> {
        let (mut objects, parent, began) = (Vec::new(), self.directory.parent(), Instant::now());
        let mut round = 0;
        while round < ROUNDS_MAX || began.elapsed() < LONG {
            // A listing normally ends with an empty response. That never comes if a leader adds objects faster than we
            // list them. So from the third request on, list the parent directory, where the first name beyond our
            // directory also marks the end. Every chapter is followed by such a name, because the timeline's origin
            // sorts after its chapters.
            let wider = parent.as_ref().filter(|_| round >= 2);
            let from = after.as_ref();
            let attempt = |store| self.some_objects(store, wider, from);
            let (more, is_complete) = self.client.retry(self.patience, attempt).await?;
            let last = more.iter().map(|it| &it.location).max().cloned();
            objects.extend(more);
            // An empty first answer is checked too, because it may have been cut short before its first name.
            if planted(Canary::ArchiveTrustsListing)
                || self.client.is_directory()
                || is_complete
                || (last.is_none() && round > 0)
            {
                return Ok(objects);
            }
            (after, round) = (last.or(after), round + 1);
        }
        Err(Kind::Busy.error(format!(
            "the listing of {}/ is still incomplete after {round} requests: objects arrive faster than the store lists them",
            self.directory
        )))
    }

    /// Returns the first objects after `after`, and whether they are certain to be all of them. Only a listing of a
    /// `wider` directory can show that.
    async fn some_objects(
        &self,
        store: Store,
        wider: Option<&Path>,
        after: Option<&Path>,
    ) -> Result<(Vec<ObjectMeta>, bool)> {
        let mut stream = stream(&store, wider.unwrap_or(&self.directory), after);
        let is_beyond = |path: &Path| wider.is_some() && !path.prefix_matches(&self.directory);
        let mut objects = Vec::new();
        loop {
            match self.client.step(stream.try_next()).await {
                Ok(Some(object)) if !is_after(&object, after) => {}
                Ok(Some(object)) if is_beyond(&object.location) => return Ok((objects, true)),
                Ok(Some(object)) => objects.push(object),
                Ok(None) => return Ok((objects, false)),
                Err(_) if self.can_resume_after(&objects) => return Ok((objects, false)),
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether a failed listing can continue after `objects`. If names come in no order, that would skip some.
    fn can_resume_after(&self, objects: &[ObjectMeta]) -> bool {
        !self.client.is_directory()
            && !objects.is_empty()
            && objects.is_sorted_by(|one, next| one.location < next.location)
    }

    /// Lists the names of the subdirectories.
    pub(super) async fn directories(&self) -> Result<BTreeSet<String>> {
        let attempt = |store: Store| async move {
            let listing = store.objects.list_with_delimiter(Some(&self.directory));
            self.client.step(listing).await
        };
        let listed = self.client.retry(self.patience, attempt).await?;
        let paths = listed.common_prefixes;
        let names = paths.iter().filter_map(Path::filename).map(str::to_owned);
        let mut names: BTreeSet<_> = names.collect();
        if self.client.is_directory() {
            return Ok(names);
        }
        // A listing of directories can't start after a name, but a listing of objects can. Each request finds the
        // next directory, and the following one skips its contents.
        let mut after = names.iter().map(|name| self.end_of(name)).max();
        loop {
            let from = after.as_ref();
            let attempt = |store| self.next_path(store, from);
            let Some(path) = self.client.retry(self.patience, attempt).await? else {
                return Ok(names);
            };
            let name = self.subdirectory_of(&path);
            after = Some(name.as_ref().map_or(path, |name| self.end_of(name)));
            names.extend(name);
        }
    }

    /// Returns the first object after `after` that is in a subdirectory, or else the last object that was listed.
    async fn next_path(&self, store: Store, after: Option<&Path>) -> Result<Option<Path>> {
        let (mut stream, mut last) = (stream(&store, &self.directory, after), None);
        while let Some(object) = self.client.step(stream.try_next()).await? {
            if !is_after(&object, after) {
                continue;
            }
            if self.subdirectory_of(&object.location).is_some() {
                return Ok(Some(object.location));
            }
            last = last.max(Some(object.location));
        }
        Ok(last)
    }

    fn subdirectory_of(&self, path: &Path) -> Option<String> {
        let mut parts = path.prefix_match(&self.directory)?;
        let name = parts.next()?;
        parts.next().map(|_| name.as_ref().to_owned())
    }

    /// The first path that sorts after everything in a subdirectory. `0` is the character after `/`.
    fn end_of(&self, name: &str) -> Path {
        let path = format!("{}/{name}0", self.directory);
        // `name` comes from a valid path. Parsing keeps it as it is, while converting would escape it again.
        Path::parse(&path).unwrap_or_else(|_| path.into())
    }
}

fn stream(
    store: &Store,
    directory: &Path,
    after: Option<&Path>,
) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
    match after {
        Some(after) => store.objects.list_with_offset(Some(directory), after),
        None => store.objects.list(Some(directory)),
    }
}

/// Some stores repeat the name that a listing should start after, or ignore it. Without this check, we would ask forever.
fn is_after(object: &ObjectMeta, after: Option<&Path>) -> bool {
    after.is_none_or(|after| object.location > *after)
}
