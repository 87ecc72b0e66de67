//! `/ui/api/undo`: GET previews an undo, and POST runs it. Every call is made with the permissions of the page's user.

use super::super::{gateway, response};
use super::answers::{PageRequest, decoded, text};
use crate::api::RequestBody;
use crate::api::{EtcdService, HttpBody};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http::Response;
use http::header::{HeaderMap, HeaderValue};
use quorate_base::types::Revision;
use quorate_client::ClientError;
use quorate_proto::etcdserverpb::{TxnRequest, TxnResponse};
use quorate_proto::quorate::{
    ChangesRequest, ChangesResponse, DeletionsRequest, DeletionsResponse, DiffRequest,
    DiffResponse, Difference, PastRequest, PastResponse,
};
use quorate_undo::{Cluster, Deletion, Kind, Plan, Row, Tally, Written};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;

/// The number of keys that a preview lists by default, and on request.
const ROWS: usize = 200;
const ROWS_MAX: usize = 10_000;
const BODY_BYTES_MAX: usize = 4 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
const JSON_LINES: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// What the user has confirmed.
#[derive(Deserialize)]
struct Confirmed {
    /// The number of keys that the page has announced.
    keys: u64,
    /// The deselected keys, in base64.
    except: Vec<String>,
}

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

/// Reads what the plan needs from the history. `deletion` is the last revision of the one deletion to undo, or 0.
async fn prepare(plan: &mut Plan, member: &Member, deletion: Revision) -> Result<(), ClientError> {
    if deletion > 0 {
        plan.limit_to_deletion(member, deletion).await?;
    }
    plan.find_swept(member).await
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
    let mut plan = plan_of(&request)?;
    let deletion = request.number("deletion")?;
    let rows = request.number::<usize>("rows")?.clamp(ROWS, ROWS_MAX);
    let member = Member::of(request);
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
    prepare(&mut plan, &member, deletion)
        .await
        .map_err(status_of)?;
    let preview = plan.preview(&member, rows).await.map_err(status_of)?;
    Ok(json!({
        "to": plan.seen,
        "differing": tally(preview.differing),
        "reverted": tally(preview.reverted),
        "rows": preview.rows.iter().map(row).collect::<Vec<_>>(),
        "locks": preview.locks,
        "lock_rows": preview.lock_rows.iter().map(row).collect::<Vec<_>>(),
        "lease_gone": preview.lease_gone,
        "lease_gone_rows": preview.lease_gone_rows.iter().map(row).collect::<Vec<_>>(),
    }))
}

/// Runs an undo while its client stays connected. Each line of the response reports the progress, and the last has
/// either `checked` or `error`.
pub(super) async fn run(
    request: PageRequest<'_>,
    body: RequestBody,
) -> Result<Response<HttpBody>, Status> {
    let mut plan = plan_of(&request)?;
    if plan.seen <= 0 {
        return Err(Status::invalid_argument(
            "to must be the revision of the preview",
        ));
    }
    let body = timeout(BODY_TIMEOUT, gateway::read(body, BODY_BYTES_MAX)).await;
    let body =
        body.map_err(|_| Status::deadline_exceeded("the request did not arrive in time"))??;
    let confirmed: Confirmed = serde_json::from_slice(&body)
        .map_err(|error| Status::invalid_argument(format!("invalid request: {error}")))?;
    for key in &confirmed.except {
        plan.except.insert(decoded("except", key)?);
    }
    let deletion = request.number("deletion")?;
    let (progress, reported) = watch::channel(0);
    let work: BoxFuture<'static, Value> = Box::pin(undo(
        plan,
        deletion,
        Member::of(request),
        confirmed.keys,
        progress,
    ));
    let lines = stream::unfold(Some((work, reported)), |running| async move {
        let (mut work, mut reported) = running?;
        let last = tokio::select! {
            biased;
            last = &mut work => Some(last),
            Ok(()) = reported.changed() => None,
        };
        let keys = *reported.borrow();
        let running = last.is_none().then_some((work, reported));
        let line = last.unwrap_or_else(|| json!({"written": keys}));
        Some((Bytes::from(format!("{line}\n")), running))
    });
    Ok(response::streamed(JSON_LINES, lines))
}

async fn undo(
    mut plan: Plan,
    deletion: Revision,
    member: Member,
    announced: u64,
    progress: watch::Sender<u64>,
) -> Value {
    let mut written = Written::default();
    let report = |keys: u64| {
        progress.send_replace(keys);
    };
    let stages = async {
        prepare(&mut plan, &member, deletion).await?;
        plan.write(&member, &mut written, &report).await?;
        plan.check(&member).await
    };
    match stages.await {
        Err(error) => json!({"written": written.keys, "error": error.to_string()}),
        Ok(checked) => json!({
            "written": written.keys,
            "revision": written.revision,
            "without_lease": written.without_lease,
            "overtaken": written.overtaken,
            "too_large": written.too_large,
            "to_check": Vec::from_iter(written.to_check.iter().take(ROWS_MAX).map(|key| text(key))),
            "checked": {
                "complete": checked.is_complete(announced, &written) && written.to_check.is_empty(),
                "differing": checked.differing.total(),
                "missing": checked.differing.deleted,
                "lease_gone": checked.lease_gone,
                "locks": checked.locks,
                "deselected": checked.deselected,
                "earlier": checked.earlier.map(|it| json!({"keys": it.keys, "from": it.target})),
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
    json!({"key": text(&row.key), "kind": kind, "mod": row.mod_revision})
}
