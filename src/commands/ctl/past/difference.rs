//! The keys of a range that differ between two revisions. The member computes them if it can.

use super::compared::Compared;
use super::older::{Older, cleaning_up};
use super::origin::{self, Origin};
use super::times::Times;
use super::{
    advise_older, current_revision, is_unimplemented, json, load_older, shown, warn_unless_text,
};
use crate::options::{Diff, Moment};
use crate::outcome::{Done, Failure, complain, write_out};
use crate::print::Format;
use crate::session::Session;
use crate::session::retry::retry;
use bytes::Bytes;
use quorate_base::types::{LeaseId, Revision};
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::LeaseTimeToLiveRequest;
use quorate_proto::quorate::{DiffRequest, Difference};
use quorate_undo::key_of;
use std::collections::HashMap;
use std::vec;

/// Marks the change from `then` to `now`: `+` for created, `-` for deleted, `~` for modified.
fn mark_of(difference: &Difference) -> char {
    match (&difference.then, &difference.now) {
        (None, _) => '+',
        (_, None) => '-',
        _ => '~',
    }
}

pub(super) struct Differences<'c> {
    client: &'c Client,
    older: Option<&'c Older>,
    /// The request for the next page.
    request: DiffRequest,
    page: vec::IntoIter<Difference>,
    is_last_page: bool,
    fallback: Option<Box<Compared<'c>>>,
    is_for_undo: bool,
    /// Whether each lease has ended. Only the fallback needs this.
    leases: HashMap<LeaseId, bool>,
}

impl<'c> Differences<'c> {
    pub(super) fn new(client: &'c Client, older: Option<&'c Older>, request: DiffRequest) -> Self {
        Self {
            client,
            older,
            request,
            page: Vec::new().into_iter(),
            is_last_page: false,
            fallback: None,
            is_for_undo: false,
            leases: HashMap::new(),
        }
    }

    /// Retries while the cluster is unavailable, and also sets `lease_ended` when the comparison runs in the client.
    pub(super) fn for_undo(mut self) -> Self {
        self.is_for_undo = true;
        self
    }

    async fn has_ended(&mut self, id: LeaseId) -> Result<bool, ClientError> {
        if let Some(known) = self.leases.get(&id) {
            return Ok(*known);
        }
        let (client, request) = (self.client, LeaseTimeToLiveRequest { id, keys: false });
        let has_ended = retry(|| client.lease_time_to_live(request)).await?.ttl < 0;
        self.leases.insert(id, has_ended);
        Ok(has_ended)
    }

    pub(super) async fn next(&mut self) -> Result<Option<Difference>, ClientError> {
        loop {
            if let Some(fallback) = &mut self.fallback {
                let Some(mut difference) = fallback.next().await? else {
                    return Ok(None);
                };
                let lease = difference.then.as_ref().map_or(0, |pair| pair.lease);
                difference.lease_ended =
                    self.is_for_undo && lease != 0 && self.has_ended(lease).await?;
                let created = difference.then.as_ref().map(|pair| pair.create_revision);
                if let Some(now) = difference.now.as_mut().filter(|_| self.older.is_some())
                    && Some(now.create_revision) != created
                {
                    // Mark the key as created after the revision that the undo goes back to. The check for locks
                    // compares the two revisions, but a revision from an archive or a snapshot can belong to another
                    // history.
                    now.create_revision = Revision::MAX;
                }
                return Ok(Some(difference));
            }
            if self.older.is_some() {
                self.compare_here().await?;
                continue;
            }
            let next = self.page.next();
            if next.is_some() || self.is_last_page {
                return Ok(next);
            }
            let ask = || self.client.diff(self.request.clone());
            let answer = match self.is_for_undo {
                true => retry(ask).await,
                false => ask().await,
            };
            match answer {
                Ok(page) => {
                    self.page = page.differences.into_iter();
                    self.is_last_page = page.next.is_empty();
                    self.request.key = page.next;
                    (self.request.from, self.request.to) = (page.from, page.to);
                }
                Err(error) if !is_unimplemented(&error) => return Err(error),
                // etcd has no `Diff`.
                Err(_) => self.compare_here().await?,
            }
        }
    }

    async fn compare_here(&mut self) -> Result<(), ClientError> {
        if self.request.to == 0 {
            // All pages must show the same revision.
            let now = || current_revision(self.client, &self.request.key);
            self.request.to = match self.is_for_undo {
                true => retry(now).await?,
                false => now().await?,
            };
        }
        let rest = Compared::new(self.client, self.older, &self.request, self.is_for_undo);
        self.fallback = Some(Box::new(rest));
        Ok(())
    }
}

pub(crate) async fn diff(session: &Session, options: &Diff) -> Result<Done, Failure> {
    let outcome = cleaning_up(&options.old_state, print_diff(session, options)).await;
    outcome.inspect_err(|failure| advise_older(session, &options.old_state, failure))
}

async fn print_diff(session: &Session, options: &Diff) -> Result<Done, Failure> {
    let range = options.range.of()?;
    let client = session.client().await?;
    let older = load_older(session, &options.old_state, options.from, &range).await?;
    let from = match &older {
        Some(older) => Moment::Revision(older.revision),
        None => options.from.unwrap_or(Moment::Revision(0)),
    };
    let times = Times::of(client, [&from, &options.to]).await?;
    let revisions = (times.at(&from)?, times.at(&options.to)?);
    if let Some(older) = &older {
        complain(&format!(
            "comparing with revision {}{}",
            older.revision, older.remark
        ));
        let now = current_revision(client, &range.0).await?;
        let origin = origin::of(client, older, (&range.0, &range.1), now).await?;
        if let Origin::Foreign(evidence) = origin {
            complain(&format!(
                "Warning: that state is not from this cluster's past: {evidence}"
            ));
        }
    }
    if session.format == Format::Json {
        return diff_as_json(client, older.as_ref(), range, revisions).await;
    }
    warn_unless_text(session, "diff");
    let request = DiffRequest {
        key: range.0,
        range_end: range.1,
        from: revisions.0,
        to: revisions.1,
        keys_only: true,
    };
    let mut differences = Differences::new(client, older.as_ref(), request);
    while let Some(difference) = differences.next().await? {
        let (mark, key) = (mark_of(&difference), shown(key_of(&difference)));
        write_out(format!("{mark} {key}\n").as_bytes())?;
    }
    Ok(Done::default())
}

/// Prints the diff as JSON. The comparison runs in the client, because the member's `Diff` response omits the newer
/// values.
async fn diff_as_json(
    client: &Client,
    older: Option<&Older>,
    (key, range_end): (Bytes, Bytes),
    (from, to): (Revision, Revision),
) -> Result<Done, Failure> {
    let now = current_revision(client, &key).await?;
    let [from, to] = [from, to].map(|revision| if revision > 0 { revision } else { now });
    let request = DiffRequest {
        key,
        range_end,
        from,
        to,
        keys_only: false,
    };
    let mut differences = Compared::new(client, older, &request, false);
    // Read first, so that nothing is printed if a revision is unavailable.
    let mut next = differences.next().await?;
    write_out(json::diff_start(from, to).as_bytes())?;
    while let Some(difference) = next {
        next = differences.next().await?;
        let comma = if next.is_some() { "," } else { "" };
        write_out((json::difference(key_of(&difference), &difference) + comma).as_bytes())?;
    }
    Ok(Done::text(json::DIFF_END))
}
