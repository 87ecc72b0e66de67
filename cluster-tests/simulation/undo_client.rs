//! A client that makes accidental writes and undoes them with the code of `quorate revert`, for the
//! [undo judge](lab_judges::judge::undo).
//!
//! Each round has its own prefix, so a write whose outcome is unknown can't disturb a later round. The other judges
//! treat these writes as those of an unknown client.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, TryStreamExt as _};
use lab_judges::record::request::{Kind, Request};
use lab_judges::workload::DEADLINE;
use lab_runs::caller::Caller;
use lab_runs::dial;
use lab_runs::member_client::{AuthChannel, MemberClient};
use lab_runs::workload::client::ClientContext;
use quorate::client::ClientError;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest, TxnResponse};
use quorate_proto::quorate::insight_client::InsightClient;
use quorate_proto::quorate::{DeletionsRequest, DeletionsResponse, DiffRequest, Difference};
use quorate_undo::{Cluster, Plan, Written};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Endpoint;

const KEYS: usize = 12;
/// An undo is tried on this many members before its round is given up.
const ATTEMPTS: usize = 4;
const PAUSE: Duration = Duration::from_millis(200);

type Pairs = Vec<(Bytes, Bytes)>;

/// Plays rounds until the run is over.
pub(super) async fn work(mut context: ClientContext) {
    let mut random = context.random("undo-client");
    for round in 0_usize.. {
        if !context.sleep(Instant::now() + PAUSE).await {
            break;
        }
        // A fault or a compaction can end a round at any point. Only an undo that reports success is judged.
        drop(play(&mut context, round, &mut random).await);
    }
}

async fn play(context: &mut ClientContext, round: usize, random: &mut StdRng) -> Result<()> {
    let key = |number: usize| Bytes::from(format!("undo/{round}/{number:02}"));
    let mut plan = Plan {
        key: key(0),
        range_end: key(KEYS + 1),
        ..Plan::default()
    };
    // Values over 4 KiB are stored apart from their keys.
    let value =
        |number: usize| format!("{round}.{number} ").repeat(1 + 1200 * usize::from(number == 3));
    let before = Pairs::from_iter((0..KEYS).map(|number| (key(number), value(number).into())));
    let mut client = Member::any(context, random)?.client;
    plan.target = whole(client.put_all(before.clone())).await?;
    let delete = DeleteRangeRequest {
        key: key(random.random_range(0..KEYS)),
        range_end: plan.range_end.clone(),
        prev_kv: false,
    };
    whole(client.kv.delete_range(delete)).await?;
    let wrong = [random.random_range(0..KEYS), KEYS].map(|number| (key(number), "wrong".into()));
    plan.seen = whole(client.put_all(wrong.into())).await?;
    let noticed = Instant::now() + Duration::from_millis(random.random_range(0..4000));
    let invoked = context.recorder.now();
    for attempt in 0..ATTEMPTS {
        let due = noticed.max(Instant::now() + PAUSE * u32::from(attempt > 0));
        if !context.sleep(due).await {
            break;
        }
        let member = Member::any(context, random)?;
        let Ok(after) = member.undo(&plan).await else {
            continue;
        };
        let request = Request {
            kind: Kind::Undo,
            invoked,
            completed: context.recorder.now(),
            asked: vec![member.node],
            attempts: 1,
            dialed: Vec::new(),
            members: context.members.all().into_iter().map(|it| it.0).collect(),
            error: difference(&before, &after, plan.target),
        };
        context.recorder.notes().requests.push(request);
        break;
    }
    Ok(())
}

/// Puts a time limit on the whole call. A channel's timeout covers only the response's headers, and if the member loses
/// power after sending them, the rest never arrives.
async fn whole<T, E: From<Status>>(call: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let late = |_| Status::deadline_exceeded("the response broke off");
    timeout(2 * DEADLINE, call).await.map_err(late)?
}

fn difference(before: &Pairs, after: &Pairs, target: i64) -> Option<String> {
    let mut all = before.iter().chain(after);
    let (key, _) = all.find(|pair| !before.contains(pair) || !after.contains(pair))?;
    Some(format!("{key:?} is not as it was at revision {target}"))
}

struct Member {
    node: usize,
    client: MemberClient,
    insight: InsightClient<AuthChannel>,
}

impl Member {
    fn any(context: &ClientContext, random: &mut StdRng) -> Result<Self> {
        let members = context.members.all();
        let (node, url) = members.choose(random).context("no members")?;
        let channel = dial::lazily(&Endpoint::from_shared(url.clone())?.timeout(DEADLINE));
        Ok(Self {
            node: *node,
            client: MemberClient::open(url, DEADLINE)?,
            insight: InsightClient::with_interceptor(channel, Caller::default()),
        })
    }

    /// Returns the keys as they are afterward.
    async fn undo(&self, plan: &Plan) -> Result<Pairs> {
        plan.write(self, &mut Written::default(), &|_| ()).await?;
        let list = RangeRequest {
            key: plan.key.clone(),
            range_end: plan.range_end.clone(),
            ..RangeRequest::default()
        };
        let pairs = whole(self.client.clone().kv.range(list))
            .await?
            .into_inner()
            .kvs;
        Ok(pairs.into_iter().map(|it| (it.key, it.value)).collect())
    }
}

impl Cluster for Member {
    fn differences(&self, request: DiffRequest) -> BoxStream<'_, Result<Difference, ClientError>> {
        // A round's keys fit one page.
        let page = async move {
            let page = whole(self.insight.clone().diff(request))
                .await?
                .into_inner();
            Ok::<_, ClientError>(stream::iter(page.differences.into_iter().map(Ok)))
        };
        Box::pin(stream::once(page).try_flatten())
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, ClientError>> {
        Box::pin(async move {
            Ok(whole(self.client.clone().kv.txn(request))
                .await?
                .into_inner())
        })
    }

    fn deletions(
        &self,
        request: DeletionsRequest,
    ) -> BoxFuture<'_, Result<DeletionsResponse, ClientError>> {
        Box::pin(async move {
            Ok(whole(self.insight.clone().deletions(request))
                .await?
                .into_inner())
        })
    }
}
