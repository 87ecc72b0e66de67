//! The keys of a range that differ between two revisions. The member computes them if it can.

use super::compared::Compared;
use super::times::Times;
use super::{current_revision, is_foreign, json, shown, warn_unless_text};
use crate::client::{Client, ClientError};
use crate::ctl::options::Diff;
use crate::ctl::outcome::{Done, Failure, write_out};
use crate::ctl::print::Format;
use crate::ctl::session::Session;
use crate::ctl::session::retry::retry;
use crate::proto::quorate::{DiffRequest, Difference};
use crate::types::Revision;
use bytes::Bytes;
use std::vec;

pub(super) fn key_of(difference: &Difference) -> &Bytes {
    static NONE: Bytes = Bytes::new();
    let pair = difference.then.as_ref().or(difference.now.as_ref());
    pair.map_or(&NONE, |pair| &pair.key)
}

/// What happens to the key on the way from `then` to `now`.
pub(super) fn mark_of(difference: &Difference) -> char {
    match (&difference.then, &difference.now) {
        (None, _) => '+',
        (_, None) => '-',
        _ => '~',
    }
}

pub(super) struct Differences<'c> {
    client: &'c Client,
    /// The request for the next page.
    request: DiffRequest,
    page: vec::IntoIter<Difference>,
    is_last_page: bool,
    fallback: Option<Box<Compared<'c>>>,
    retries: bool,
    missing_only: bool,
}

impl<'c> Differences<'c> {
    pub(super) fn new(
        client: &'c Client,
        range: &(Bytes, Bytes),
        (from, to): (Revision, Revision),
    ) -> Self {
        let (key, range_end) = range.clone();
        Self {
            client,
            request: DiffRequest {
                key,
                range_end,
                from,
                to,
                keys_only: false,
            },
            page: Vec::new().into_iter(),
            is_last_page: false,
            fallback: None,
            retries: false,
            missing_only: false,
        }
    }

    /// Lets the member omit the old values.
    pub(super) fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Retries while the cluster is unavailable.
    pub(super) fn retrying(mut self) -> Self {
        self.retries = true;
        self
    }

    /// With `true`, skips the keys that exist at the newer revision.
    pub(super) fn missing_only(mut self, missing_only: bool) -> Self {
        self.missing_only = missing_only;
        self
    }

    pub(super) async fn next(&mut self) -> Result<Option<Difference>, ClientError> {
        loop {
            match self.next_of_any_kind().await? {
                Some(difference) if self.missing_only && difference.now.is_some() => {}
                next => return Ok(next),
            }
        }
    }

    async fn next_of_any_kind(&mut self) -> Result<Option<Difference>, ClientError> {
        loop {
            if let Some(fallback) = &mut self.fallback {
                return fallback.next().await;
            }
            let next = self.page.next();
            if next.is_some() || self.is_last_page {
                return Ok(next);
            }
            let ask = || self.client.diff(self.request.clone());
            let answer = match self.retries {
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
                // During an upgrade, any page can be the first to reach an older member.
                Err(error) if is_foreign(&error) => {
                    let rest = Compared::new(self.client, &self.request, self.retries);
                    self.fallback = Some(Box::new(rest));
                }
                Err(error) => return Err(error),
            }
        }
    }
}

pub(in crate::ctl) async fn diff(session: &Session, options: &Diff) -> Result<Done, Failure> {
    let range = options.range.of()?;
    let client = session.client().await?;
    let times = Times::of(client, [&options.from, &options.to]).await?;
    let revisions = (times.at(&options.from)?, times.at(&options.to)?);
    if session.format == Format::Json {
        return diff_as_json(client, range, revisions).await;
    }
    warn_unless_text(session, "diff");
    let mut differences = Differences::new(client, &range, revisions).keys_only();
    while let Some(difference) = differences.next().await? {
        let (mark, key) = (mark_of(&difference), shown(key_of(&difference)));
        write_out(format!("{mark} {key}\n").as_bytes())?;
    }
    Ok(Done::default())
}

/// Compares in the client, because a member's differences lack the newer values.
async fn diff_as_json(
    client: &Client,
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
    let mut differences = Compared::new(client, &request, false);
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
