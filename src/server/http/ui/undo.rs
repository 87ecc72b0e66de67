//! `/ui/api/undo`: GET previews an undo, and POST runs it. `/ui/api/plan` takes the same POST, and only lists the keys.
//! `/ui/api/obstacles` takes it too, and says what would stop the undo.
//! Every call is made with the permissions of the page's user.

use super::super::{gateway, response};
use super::answers::{PageRequest, decoded, text};
use crate::api::RequestBody;
use crate::api::{EtcdService, HttpBody};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt, future};
use http::Response;
use http::header::{HeaderMap, HeaderValue};
use quorate_base::types::{LeaseId, Revision};
use quorate_client::ClientError;
use quorate_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, TxnRequest, TxnResponse,
};
use quorate_proto::quorate::{
    ChangesRequest, ChangesResponse, DeletionsRequest, DeletionsResponse, DiffRequest,
    DiffResponse, Difference, LimitsRequest, LimitsResponse, PastRequest, PastResponse,
};
use quorate_undo::{Cluster, Deletion, Kind, Plan, Revisions, Row, Tally, Written};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tonic::Status;

/// The number of keys in a preview, and in one line of the whole plan.
const ROWS: usize = 200;
/// The most keys that the page deselects because the user can't write them.
const FORBIDDEN_MAX: usize = 20_000;
const TO_CHECK_MAX: usize = 10_000;
const BODY_BYTES_MAX: usize = 4 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
const JSON_LINES: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// The parts of a plan that are too long for a URL. Keys are in base64.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Confirmed {
    /// The number of keys that the page has announced.
    keys: u64,
    /// The deselected keys, and those that were listed as possible locks.
    except: Vec<String>,
    locks: Vec<String>,
    /// The revisions of the undo that this one takes back.
    takes_back: Vec<Revision>,
}

/// A plan as the page has described it, before the history has been read.
struct Job {
    plan: Plan,
    member: Member,
    /// The last revision of the one deletion to undo, or 0.
    deletion: Revision,
    /// The revision in the first preview, if this continues an attempt, or 0.
    rest_of: Revision,
    takes_back: Option<Revisions>,
    announced: u64,
}

/// How many keys an undo has written, and in which revisions.
type Progress = (u64, Vec<Revision>);

/// This member, called on behalf of the client that sent these headers.
struct Member {
    service: EtcdService,
    headers: HeaderMap,
}

impl Member {
    fn of(request: PageRequest<'_>) -> Self {
        Self {
            service: request.service,
            headers: request.headers.clone(),
        }
    }

    /// One page of differences, and the request for the next.
    async fn page(
        &self,
        request: Option<DiffRequest>,
    ) -> Result<Option<(Vec<Difference>, Option<DiffRequest>)>, ClientError> {
        let Some(request) = request else {
            return Ok(None);
        };
        let path = "/quorate.v1.Insight/Diff";
        let asked = gateway::ask(self.service.clone(), path, &self.headers, &request).await?;
        let page: DiffResponse = asked.0;
        let next = DiffRequest {
            key: page.next,
            from: page.from,
            to: page.to,
            ..request
        };
        let next = Some(next).filter(|next| !next.key.is_empty());
        Ok(Some((page.differences, next)))
    }
}

impl Cluster for Member {
    fn differences(&self, request: DiffRequest) -> BoxStream<'_, Result<Difference, ClientError>> {
        let pages = stream::try_unfold(Some(request), move |request| self.page(request));
        let rows = pages.map_ok(|page| stream::iter(page).map(Ok::<_, ClientError>));
        Box::pin(rows.try_flatten())
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, ClientError>> {
        Box::pin(async move {
            let path = "/etcdserverpb.KV/Txn";
            let asked = gateway::ask(self.service.clone(), path, &self.headers, &request).await?;
            Ok(asked.0)
        })
    }

    fn deletions(
        &self,
        request: DeletionsRequest,
    ) -> BoxFuture<'_, Result<DeletionsResponse, ClientError>> {
        Box::pin(async move {
            let path = "/quorate.v1.Insight/Deletions";
            let asked = gateway::ask(self.service.clone(), path, &self.headers, &request).await?;
            Ok(asked.0)
        })
    }

    fn limits(&self) -> BoxFuture<'_, Result<Option<LimitsResponse>, ClientError>> {
        Box::pin(async move {
            let (path, request) = ("/quorate.v1.Teams/Limits", LimitsRequest {});
            let asked = gateway::ask(self.service.clone(), path, &self.headers, &request).await?;
            Ok(Some(asked.0))
        })
    }

    fn lease_keys(&self, id: LeaseId) -> BoxFuture<'_, Result<Vec<Bytes>, ClientError>> {
        Box::pin(async move {
            let path = "/etcdserverpb.Lease/LeaseTimeToLive";
            let request = LeaseTimeToLiveRequest { id, keys: true };
            let asked = gateway::ask(self.service.clone(), path, &self.headers, &request).await?;
            let lease: LeaseTimeToLiveResponse = asked.0;
            Ok(lease.keys)
        })
    }

    fn changes(
        &self,
        request: ChangesRequest,
    ) -> BoxFuture<'_, Result<ChangesResponse, ClientError>> {
        Box::pin(async move {
            let path = "/quorate.v1.Insight/Changes";
            let asked = gateway::ask(self.service.clone(), path, &self.headers, &request).await?;
            Ok(asked.0)
        })
    }

    fn past(&self, request: PastRequest) -> BoxFuture<'_, Result<PastResponse, ClientError>> {
        Box::pin(async move {
            let path = "/quorate.v1.Insight/Past";
            let asked = gateway::ask(self.service.clone(), path, &self.headers, &request).await?;
            Ok(asked.0)
        })
    }
}

fn plan_of(request: &PageRequest<'_>) -> Result<Plan, Status> {
    let range = request.range()?;
    let plan = Plan {
        range_end: range.wire_end(),
        key: range.start,
        target: request.number("from")?,
        seen: request.number("to")?,
        missing_only: request.query.is_true("missing"),
        without_lease: request.query.is_true("without_lease"),
        include_locks: request.query.is_true("include_locks"),
        ..Plan::default()
    };
    match plan.target > 0 {
        true => Ok(plan),
        false => Err(Status::invalid_argument("from must be a revision")),
    }
}

impl Job {
    fn of(request: PageRequest<'_>) -> Result<Self, Status> {
        Ok(Self {
            plan: plan_of(&request)?,
            deletion: request.number("deletion")?,
            rest_of: request.number("rest_of")?,
            takes_back: None,
            announced: 0,
            member: Member::of(request),
        })
    }

    async fn posted(request: PageRequest<'_>, body: RequestBody) -> Result<Self, Status> {
        let mut job = Self::of(request)?;
        let body = timeout(BODY_TIMEOUT, gateway::read(body, BODY_BYTES_MAX)).await;
        let body =
            body.map_err(|_| Status::deadline_exceeded("the request did not arrive in time"))??;
        let confirmed: Confirmed = serde_json::from_slice(&body)
            .map_err(|error| Status::invalid_argument(format!("invalid request: {error}")))?;
        for key in &confirmed.except {
            job.plan.except.insert(decoded("except", key)?);
        }
        for key in &confirmed.locks {
            job.plan.listed_locks.insert(decoded("locks", key)?);
        }
        let revisions = Some(confirmed.takes_back).filter(|it| !it.is_empty());
        job.takes_back = revisions.map(Revisions::from_iter);
        job.announced = confirmed.keys;
        Ok(job)
    }

    /// Reads what the plan needs from the history. A plan without a revision of its preview gets the latest.
    async fn prepare(&mut self) -> Result<(), ClientError> {
        let (plan, member) = (&mut self.plan, &self.member);
        if plan.seen <= 0 {
            // Find the latest revision with a diff of one key, which is the cheapest call that needs no extra permission.
            let probe = DiffRequest {
                key: plan.key.clone(),
                keys_only: true,
                ..DiffRequest::default()
            };
            let path = "/quorate.v1.Insight/Diff";
            let asked = gateway::ask(member.service.clone(), path, &member.headers, &probe).await?;
            let page: DiffResponse = asked.0;
            plan.seen = page.to;
        }
        if self.deletion > 0 {
            plan.limit_to_deletion(member, self.deletion).await?;
        }
        if let Some(revisions) = &self.takes_back {
            plan.limit_to_written(member, revisions).await?;
        }
        if self.rest_of > 0 {
            plan.limit_to_rest(member, self.rest_of).await?;
        }
        plan.find_swept(member).await
    }
}

fn status_of(error: ClientError) -> Status {
    match error {
        ClientError::Status(status) => *status,
        error => Status::unavailable(error.to_string()),
    }
}

/// `/ui/api/missing`: a key that a deletion has removed and that is still missing, or null if it has been undone.
pub(super) async fn missing(request: PageRequest<'_>) -> Result<Value, Status> {
    let plan = plan_of(&request)?;
    let deletion = Deletion {
        last_revision: request.number("deletion")?,
        user: request.query.first("by").unwrap_or("").to_owned(),
        ..Deletion::default()
    };
    let key = plan.first_missing(&Member::of(request), &deletion).await;
    Ok(json!({"key": key.map_err(status_of)?.map(|key| text(&key))}))
}

/// Compares the revisions `from` and `to`. If `to` is 0, the response names the latest revision.
pub(super) async fn preview(request: PageRequest<'_>) -> Result<Value, Status> {
    let mut job = Job::of(request)?;
    job.prepare().await.map_err(status_of)?;
    let Job { plan, member, .. } = job;
    let preview = plan.preview(&member, ROWS).await.map_err(status_of)?;
    Ok(json!({
        "to": plan.seen,
        "requests": plan.deletion.as_ref().map_or(0, |it| it.requests),
        "differing": tally(preview.differing),
        "reverted": tally(preview.reverted),
        "rows": preview.rows.iter().map(row).collect::<Vec<_>>(),
        "locks": preview.locks,
        "lock_rows": preview.lock_rows.iter().map(row).collect::<Vec<_>>(),
        "lease_gone": preview.lease_gone,
        "lease_gone_rows": preview.lease_gone_rows.iter().map(row).collect::<Vec<_>>(),
    }))
}

/// Lists the whole plan, however long it is. Each line of the response has `rows`, and the last has either `to` or `error`.
pub(super) async fn list(
    request: PageRequest<'_>,
    body: RequestBody,
) -> Result<Response<HttpBody>, Status> {
    let mut job = Job::posted(request, body).await?;
    job.prepare().await.map_err(status_of)?;
    let (sender, mut receiver) = mpsc::channel(1);
    let work: BoxFuture<'static, ()> = Box::pin(async move {
        let mut pieces = job.plan.rows(&job.member).try_chunks(ROWS);
        let last = loop {
            let rows = match pieces.try_next().await {
                Ok(Some(rows)) => Vec::from_iter(rows.iter().map(row)),
                Ok(None) => break json!({"to": job.plan.seen}),
                Err(error) => break json!({"error": error.1.to_string()}),
            };
            // The receiver lives as long as this future.
            drop(sender.send(json!({"rows": rows})).await);
        };
        drop(sender.send(last).await);
    });
    let lines = stream::poll_fn(move |context| receiver.poll_recv(context));
    let lines = lines.map(|line| Some(Bytes::from(format!("{line}\n"))));
    let lines = stream::select(lines, stream::once(work).map(|()| None));
    Ok(response::streamed(
        JSON_LINES,
        lines.filter_map(future::ready),
    ))
}

pub(super) async fn obstacles(
    request: PageRequest<'_>,
    body: RequestBody,
) -> Result<Value, Status> {
    let mut job = Job::posted(request, body).await?;
    job.prepare().await.map_err(status_of)?;
    let found = job.plan.obstacles(&job.member, FORBIDDEN_MAX).await;
    let found = found.map_err(status_of)?;
    Ok(json!({
        "texts": found.texts,
        "warnings": found.warnings,
        "allowed_keys": found.allowed_keys,
        "forbidden_keys": found.forbidden_keys,
        "forbidden": Vec::from_iter(found.forbidden.iter().map(|key| text(key))),
    }))
}

/// Runs an undo while its client stays connected. Each line of the response reports the progress and the revisions since
/// the previous line. The last has either `checked` or `error`.
pub(super) async fn run(
    request: PageRequest<'_>,
    body: RequestBody,
) -> Result<Response<HttpBody>, Status> {
    let job = Job::posted(request, body).await?;
    if job.plan.seen <= 0 {
        return Err(Status::invalid_argument(
            "to must be the revision of the preview",
        ));
    }
    let (progress, reported) = watch::channel(Progress::default());
    let work: BoxFuture<'static, Value> = Box::pin(undo(job, progress));
    let lines = stream::unfold(Some((work, reported, 0)), |running| async move {
        let (mut work, mut reported, sent) = running?;
        let last = tokio::select! {
            biased;
            last = &mut work => Some(last),
            Ok(()) = reported.changed() => None,
        };
        let is_last = last.is_some();
        let mut line = last.unwrap_or_else(|| json!({}));
        let sent = {
            let (keys, revisions) = &*reported.borrow();
            (line["written"], line["revisions"]) = (json!(keys), json!(revisions[sent..]));
            revisions.len()
        };
        let running = (!is_last).then_some((work, reported, sent));
        Some((Bytes::from(format!("{line}\n")), running))
    });
    Ok(response::streamed(JSON_LINES, lines))
}

async fn undo(mut job: Job, progress: watch::Sender<Progress>) -> Value {
    let (mut written, announced) = (Written::default(), job.announced);
    let report = |written: &Written| {
        progress.send_modify(|(keys, revisions)| {
            *keys = written.keys;
            revisions.extend_from_slice(&written.revisions[revisions.len()..]);
        });
    };
    let stages = async {
        job.prepare().await?;
        let outcome = job.plan.write(&job.member, &mut written, &report).await;
        report(&written);
        outcome?;
        job.plan.check(&job.member).await
    };
    let outcome = stages.await;
    let to_check = written.to_check.iter().take(TO_CHECK_MAX);
    let to_check = Vec::from_iter(to_check.map(|key| text(key)));
    match outcome {
        Err(error) => json!({
            "error": error.to_string(),
            "in_doubt": written.is_in_doubt,
            "to_check": to_check,
        }),
        Ok(checked) => json!({
            "revision": written.revision,
            "without_lease": written.without_lease,
            "overtaken": written.overtaken,
            "too_large": written.too_large,
            "to_check": to_check,
            "checked": {
                "complete": checked.is_complete(announced, &written) && written.to_check.is_empty(),
                "differing": checked.differing.total(),
                "missing": checked.differing.deleted,
                "lease_gone": checked.lease_gone,
                "locks": checked.locks,
                "deselected": checked.deselected,
                "overtaken": checked.overtaken,
                "earlier": checked.earlier.map(|it| json!({"keys": it.keys, "from": it.target, "last": it.last_revision})),
            },
        }),
    }
}

fn tally(tally: Tally) -> Value {
    json!({"gone": tally.deleted, "changed": tally.changed, "new": tally.created})
}

fn row(row: &Row) -> Value {
    let kind = match row.kind {
        Kind::Deleted => "gone",
        Kind::Changed => "changed",
        Kind::Created => "new",
    };
    json!({
        "key": text(&row.key),
        "kind": kind,
        "mod": row.mod_revision,
        "reverted": row.is_reverted,
        "overtaken": row.is_overtaken,
        "lock": row.may_be_lock,
        "lease_gone": row.is_lease_gone,
    })
}
