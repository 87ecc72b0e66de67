//! Plans that follow an earlier attempt: one continues it, and the other takes it back.
//!
//! Both leave alone the keys that other clients have changed since. Each revision has exactly one request, so the
//! revisions of an undo's transactions identify the keys that it wrote.

use super::cluster::Cluster;
use super::plan::{KeyHashes, Plan};
use quorate_base::types::Revision;
use quorate_client::ClientError;
use quorate_proto::quorate::ChangesRequest;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use tonic::Status;

/// Revisions in ascending order. As text, they look like `12-16,19`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revisions(Vec<RangeInclusive<Revision>>);

impl Revisions {
    fn contains(&self, revision: Revision) -> bool {
        let at = self.0.partition_point(|it| *it.end() < revision);
        self.0.get(at).is_some_and(|it| it.contains(&revision))
    }
}

impl FromIterator<Revision> for Revisions {
    fn from_iter<I: IntoIterator<Item = Revision>>(revisions: I) -> Self {
        let sorted = Vec::from_iter(BTreeSet::from_iter(revisions));
        let runs = sorted.chunk_by(|one, next| one + 1 == *next);
        Self(runs.map(|run| run[0]..=run[run.len() - 1]).collect())
    }
}

impl fmt::Display for Revisions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let runs = self.0.iter().map(|run| match run.start() == run.end() {
            true => run.start().to_string(),
            false => format!("{}-{}", run.start(), run.end()),
        });
        formatter.write_str(&Vec::from_iter(runs).join(","))
    }
}

impl FromStr for Revisions {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (mut runs, mut newest) = (Vec::new(), 0);
        for run in text.split(',') {
            let (first, last) = run.split_once('-').unwrap_or((run, run));
            match (first.parse(), last.parse()) {
                (Ok(first), Ok(last)) if newest < first && first <= last => {
                    runs.push(first..=last);
                    newest = last;
                }
                _ => return Err("expected revisions in ascending order, such as 12-16,19"),
            }
        }
        Ok(Self(runs))
    }
}

impl Plan {
    /// Limits the plan to what is left of an attempt whose preview showed revision `first_seen`.
    pub async fn limit_to_rest(
        &mut self,
        cluster: &dyn Cluster,
        first_seen: Revision,
    ) -> Result<(), ClientError> {
        self.read_changes(cluster, first_seen, &Revisions::default())
            .await
            .map(drop)
    }

    /// Limits the plan to the keys that an undo wrote in `revisions`. The target must be what its preview showed.
    pub async fn limit_to_written(
        &mut self,
        cluster: &dyn Cluster,
        revisions: &Revisions,
    ) -> Result<(), ClientError> {
        let first = revisions.0.first().map_or(0, |it| *it.start());
        if first <= self.target {
            let text = format!("the undo must begin after revision {}", self.target);
            return Err(Status::invalid_argument(text).into());
        }
        self.only = Some(self.read_changes(cluster, first - 1, revisions).await?);
        Ok(())
    }

    /// Reads the changes after revision `after`. Returns the keys that were written in `own`, and fills in
    /// [`Plan::overtaken`] with those whose latest change is not in `own`.
    async fn read_changes(
        &mut self,
        cluster: &dyn Cluster,
        after: Revision,
        own: &Revisions,
    ) -> Result<KeyHashes, ClientError> {
        let mut written = KeyHashes::default();
        let mut request = ChangesRequest {
            deletes_only: false,
            ..self.deletes_until_seen()
        };
        loop {
            let page = cluster.changes(request.clone()).await?;
            // The newest change of a key comes first.
            for change in page.changes.iter().filter(|it| it.revision > after) {
                if own.contains(change.revision) {
                    written.insert(&change.key);
                } else if !written.contains(&change.key) {
                    self.overtaken.insert(&change.key);
                }
            }
            if page.next <= after.max(0) {
                return Ok(written);
            }
            (request.before, request.before_part) = (page.next, page.next_part);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_survive_a_round_trip_through_text() {
        let revisions = Revisions::from_iter([19, 12, 13, 14, 13, Revision::MAX]);
        let text = format!("12-14,19,{}", Revision::MAX);
        assert_eq!(revisions.to_string(), text);
        assert_eq!(text.parse(), Ok(revisions.clone()));
        let contained = Vec::from_iter((0..30).filter(|it| revisions.contains(*it)));
        assert_eq!(contained, [12, 13, 14, 19]);
        for invalid in ["", "0", "-3", "5-4", "7,7", "7,3", "1-2-3", "x"] {
            assert!(invalid.parse::<Revisions>().is_err(), "{invalid}");
        }
    }
}
