//! Asks each healthy member to write, read, renew a lease, deliver an event and catch up, until it does.
//!
//! The workloads move on to another member after an error, so they can't show that every member serves. The other judges
//! treat these writes as those of an unknown client.

use crate::member_client::MemberClient;
use crate::workload::client::ClientContext;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;
use lab_judges::record::roll_call::{Duty, RollCallAnswer};
use lab_judges::workload::DEADLINE;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest,
};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;

const KEY: &str = "roll-call/key";
const PAUSE: Duration = Duration::from_millis(50);
/// The leases outlive the run, because an expiry could change the members' states while they are compared.
const TTL_SECONDS: i64 = 600;

/// Asks each member of `core` to perform every duty, and records the outcomes. Failures are retried until `patience`
/// runs out.
pub async fn call(context: ClientContext, core: Vec<usize>, patience: Duration) {
    let (asked, until) = (context.recorder.now(), Instant::now() + patience);
    let duties = core
        .iter()
        .flat_map(|node| Duty::ALL.map(|duty| (*node, duty)));
    let (context, core) = (&context, &core);
    let answers = duties.map(|(node, duty)| async move {
        let mut member = Called {
            context,
            node,
            written: None,
        };
        let error = loop {
            let attempt = timeout(DEADLINE, member.perform(duty)).await;
            match attempt.context("no answer").and_then(|it| it) {
                Ok(()) => break None,
                // The run has replaced this member, and has already reported why.
                Err(_) if context.members.url(node).is_none() => return None,
                Err(error) if Instant::now() >= until => break Some(format!("{error:#}")),
                Err(_) => sleep(PAUSE).await,
            }
        };
        Some(RollCallAnswer {
            core: core.clone(),
            node,
            duty,
            asked,
            ended: context.recorder.now(),
            error,
        })
    });
    let answers = join_all(answers).await.into_iter().flatten();
    context.recorder.notes().roll_calls.extend(answers);
}

struct Called<'a> {
    context: &'a ClientContext,
    node: usize,
    /// The revision that the member must catch up with.
    written: Option<i64>,
}

impl Called<'_> {
    /// Each attempt has a new connection, because TCP can keep an old one silent for seconds after a fault.
    async fn perform(&mut self, duty: Duty) -> Result<()> {
        let url = self.context.members.url(self.node);
        let mut client = MemberClient::open(&url.context("it has left")?, DEADLINE)?;
        match duty {
            Duty::Write => drop(client.put(KEY, "write").await?),
            Duty::Read => drop(client.get(KEY).await?),
            Duty::Renew => renew(&mut client).await?,
            Duty::Watch => watch(&mut client).await?,
            Duty::Converge => self.converge(&mut client).await?,
        }
        Ok(())
    }

    async fn converge(&mut self, client: &mut MemberClient) -> Result<()> {
        let goal = match self.written {
            Some(revision) => revision,
            None => *self.written.insert(client.put(KEY, "converge").await?),
        };
        // Check the sampler's data, which describes the member's own state. A read could have been relayed to a peer.
        let notes = self.context.recorder.notes();
        let sample = notes.samples.iter().rfind(|it| it.node == self.node);
        let reached = sample.map_or(0, |it| it.revision);
        ensure!(reached >= goal, "it is at revision {reached} of {goal}");
        Ok(())
    }
}

async fn renew(client: &mut MemberClient) -> Result<()> {
    let grant = LeaseGrantRequest {
        ttl: TTL_SECONDS,
        id: 0,
    };
    let id = client.lease.lease_grant(grant).await?.into_inner().id;
    let renewals = tokio_stream::once(LeaseKeepAliveRequest { id }).chain(tokio_stream::pending());
    let mut responses = client.lease.lease_keep_alive(renewals).await?.into_inner();
    let response = responses.message().await?.context("the stream has ended")?;
    ensure!(response.ttl > 0, "it says that the new lease has expired");
    Ok(())
}

async fn watch(client: &mut MemberClient) -> Result<()> {
    let create = WatchCreateRequest {
        key: KEY.into(),
        start_revision: client.put(KEY, "watch").await?,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut responses = client.watch.watch(requests).await?.into_inner();
    loop {
        let response = responses.message().await?.context("the stream has ended")?;
        ensure!(!response.canceled, "canceled: {}", response.cancel_reason);
        if !response.events.is_empty() {
            return Ok(());
        }
    }
}
