//! How a member without data tells the others so: `GET /quorate/restore` on its peer port.
//!
//! Like a takeover from etcd, this uses HTTP/1.1, because the gRPC service needs a member ID. A member that isn't
//! waiting to restore rejects the request, in every release. The caller then asks it with the gRPC call `Inspect`.

use super::plan::{Peer, Plan};
use crate::start::Start;
use crate::start::peer_http::{self, Pages, Reply, TIMEOUT};
use anyhow::ensure;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{StatusCode, Uri};
use quorate_base::types::{ClusterId, NodeId};
use quorate_proto::peer::InspectRequest;
use serde::{Deserialize, Serialize};
use std::future::ready;
use std::io;
use tokio::sync::watch;

const PATH: &str = "/quorate/restore";

/// The status of a member without data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Status {
    pub member: Peer,
    /// The URL of its archive.
    pub archive: String,
    /// The plan that it has staged.
    pub plan: Option<Plan>,
    /// The members according to its flags or its StatefulSet. 0.2.0 doesn't show them.
    #[serde(default)]
    pub listed: Vec<Listed>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Listed {
    pub peer: Peer,
    /// The ID that it had, if the lost cluster was founded with the same URLs and token.
    pub id: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Empty(Box<Status>),
    /// It has a member ID, but consensus isn't running yet. It may or may not have data.
    Starting(ClusterId),
    Running(ClusterId),
    /// No usable answer, and why.
    Silent(String),
}

impl Answer {
    pub(super) fn plan(&self) -> Option<&Plan> {
        match self {
            Self::Empty(status) => status.plan.as_ref(),
            Self::Starting(_) | Self::Running(_) | Self::Silent(_) => None,
        }
    }
}

impl Pages for watch::Receiver<Status> {
    fn page(&self, uri: &Uri) -> impl Future<Output = io::Result<Option<Reply>>> + Send {
        ready(
            (uri.path() == PATH)
                .then(|| peer_http::json(&*self.borrow()))
                .transpose(),
        )
    }
}

/// Asks all `peers`. If one of the `decisive` members is running, it returns only that answer, without waiting for
/// the rest.
pub(super) async fn ask_all(
    start: &Start<'_>,
    archive: &str,
    peers: Vec<Peer>,
    decisive: &[Peer],
) -> Vec<(Peer, Answer)> {
    let mut asked = FuturesUnordered::new();
    for peer in peers {
        asked.push(async move {
            let answer = ask(start, archive, &peer).await;
            (peer, answer)
        });
    }
    let mut answers = Vec::new();
    while let Some((peer, answer)) = asked.next().await {
        if matches!(answer, Answer::Running(_)) && peer.is_among(decisive) {
            return vec![(peer, answer)];
        }
        answers.push((peer, answer));
    }
    answers.sort_by(|one, other| one.0.urls.cmp(&other.0.urls));
    answers
}

async fn ask(start: &Start<'_>, archive: &str, peer: &Peer) -> Answer {
    let error = match status_of(start, peer).await {
        Ok(status) if !status.member.is(peer) => {
            return Answer::Silent(format!("{} answers there instead", status.member));
        }
        Ok(status) if status.archive != archive => {
            return Answer::Silent(format!("its archive is {}", status.archive));
        }
        Ok(status) => return Answer::Empty(Box::new(status)),
        Err(error) => error,
    };
    let mut client = start.peer(&peer.urls);
    match quorate_raft::ask(TIMEOUT, client.inspect(InspectRequest::default()))
        .await
        .answer()
    {
        Some(seen) if seen.role == "starting" => Answer::Starting(seen.cluster_id),
        Some(seen) => Answer::Running(seen.cluster_id),
        None => Answer::Silent(error.to_string()),
    }
}

async fn status_of(start: &Start<'_>, peer: &Peer) -> anyhow::Result<Status> {
    let answer = peer_http::get(start, &peer.urls, PATH)
        .await
        .map_err(anyhow::Error::msg)?;
    ensure!(
        answer.status == StatusCode::OK,
        "another service is responding there"
    );
    peer_http::read_json(answer).await
}
