//! A script's watches. They collect events in the background, and print them when the script asks.

use super::line::ScriptLine;
use super::request::range;
use super::state::{ScriptState, unknown};
use crate::member_client::MemberClient;
use crate::wait::{Attempt, until};
use crate::workload::wire::pair;
use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A watch and the events it has received.
pub struct Watch {
    received: Arc<Mutex<Received>>,
    /// The number of events that the script has printed.
    printed: usize,
    task: JoinHandle<()>,
    /// The stream lives as long as this sender does.
    _requests: mpsc::Sender<WatchRequest>,
}

#[derive(Default)]
struct Received {
    events: Vec<Event>,
    /// The indexes of events that continue a revision from an earlier response. Any such event is a server bug, because
    /// the watch doesn't request fragments.
    pieces: BTreeSet<usize>,
    /// Why the stream ended.
    end: Option<String>,
}

impl Received {
    fn take(&mut self, events: Vec<Event>) {
        let first = events.first().and_then(|event| event.kv.as_ref());
        if first.is_some_and(|kv| kv.mod_revision == self.revision()) {
            self.pieces.insert(self.events.len());
        }
        self.events.extend(events);
    }

    /// The latest revision of an event.
    fn revision(&self) -> i64 {
        let last = self.events.last().and_then(|event| event.kv.as_ref());
        last.map_or(0, |kv| kv.mod_revision)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Watch {
    /// Opens the watch, and waits until the member has created it.
    async fn open(mut client: MemberClient, create: WatchCreateRequest) -> Result<Self> {
        let (requests, queue) = mpsc::channel(1);
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        requests.send(request).await.context("ask for the watch")?;
        let opening = client.watch.watch(ReceiverStream::new(queue));
        let opened = timeout(TIMEOUT, opening).await.context("no answer")?;
        let mut responses = opened.context("open the watch")?.into_inner();
        let first = timeout(TIMEOUT, responses.message()).await;
        let first = first.context("no answer")?.context("the stream")?;
        let first = first.context("the stream ended")?;
        ensure!(first.created, "the first response creates nothing");
        let received = Arc::new(Mutex::new(Received::default()));
        Ok(Self {
            received: Arc::clone(&received),
            printed: 0,
            task: tokio::spawn(receive(responses, received)),
            _requests: requests,
        })
    }

    /// Whether the stream has ended or has events that the script hasn't printed.
    pub fn has_news(&self) -> bool {
        let received = self.received.lock();
        received.events.len() > self.printed || received.end.is_some()
    }

    async fn wait(
        &self,
        what: &str,
        limit: Duration,
        ready: impl Fn(&Received) -> bool,
    ) -> Result<()> {
        until(what, limit, async || {
            let received = self.received.lock();
            if ready(&received) {
                return Attempt::Ready(());
            }
            let (count, revision) = (received.events.len(), received.revision());
            Attempt::NotYet(format!(
                "{count} events, up to revision {revision}; end: {:?}",
                received.end
            ))
        })
        .await
    }
}

async fn receive(mut responses: Streaming<WatchResponse>, received: Arc<Mutex<Received>>) {
    loop {
        let end = match responses.message().await {
            Ok(Some(response)) if response.canceled => Some(cancelled(&response)),
            Ok(Some(response)) => {
                received.lock().take(response.events);
                None
            }
            Ok(None) | Err(_) => Some("the stream broke".to_owned()),
        };
        if end.is_some() {
            received.lock().end = end;
            return;
        }
    }
}

fn cancelled(response: &WatchResponse) -> String {
    let mut text = "cancelled".to_owned();
    if !response.cancel_reason.is_empty() {
        text = format!("{text}: {}", response.cancel_reason);
    }
    if response.compact_revision != 0 {
        text = format!("{text}; compact_revision {}", response.compact_revision);
    }
    text
}

/// Formats an event, such as "put a=1 @2, was a=0 @1".
fn in_words(event: &Event) -> String {
    let kv = event.kv.clone().map(pair).unwrap_or_default();
    let mut text = match event.r#type() {
        EventType::Put => format!("put {kv}"),
        EventType::Delete => format!("delete {} @{}", kv.key, kv.mod_revision),
    };
    if let Some(previous) = event.prev_kv.clone().map(pair) {
        text = format!("{text}, was {previous}");
    }
    text
}

impl ScriptState {
    /// `f1: watch NAME KEY [prefix] [previous] [from=REVISION]`
    pub(super) async fn watch(&mut self, line: &mut ScriptLine) -> Result<String> {
        let name = line.next("the watch's name")?;
        let range = range(line)?;
        let end = range.end.unwrap_or_default();
        let create = WatchCreateRequest {
            key: Bytes::from(range.key.into_bytes()),
            range_end: Bytes::from(end.into_bytes()),
            prev_kv: line.flag("previous"),
            start_revision: line.number("from")?.unwrap_or(0),
            ..WatchCreateRequest::default()
        };
        let at = line.at()?;
        line.finish()?;
        // The client's deadline applies to the whole stream.
        let client = self.client(&at, Duration::from_secs(3600))?;
        let watch = Watch::open(client, create).await?;
        ensure!(
            !self.watches.contains_key(&name),
            "there is a {name} already"
        );
        self.watches.insert(name, watch);
        Ok("watching".to_owned())
    }

    /// `told NAME to=REVISION` or `told NAME end`: prints the events received since the last such command.
    pub(super) async fn told(&mut self, line: &mut ScriptLine) -> Result<String> {
        let name = line.next("the watch")?;
        let limit = self.within(line)?.unwrap_or(TIMEOUT);
        let end = line.flag("end");
        let to: Option<i64> = line.number("to")?;
        line.finish()?;
        let Some(watch) = self.watches.get_mut(&name) else {
            return unknown("watch", &name);
        };
        match (to, end) {
            (Some(to), false) => {
                let what = format!("{name} to be told of revision {to}");
                watch
                    .wait(&what, limit, |received| received.revision() >= to)
                    .await?;
            }
            (None, true) => {
                let what = format!("the end of {name}");
                watch
                    .wait(&what, limit, |received| received.end.is_some())
                    .await?;
            }
            _ => bail!("told NAME to=REVISION, or told NAME end"),
        }
        let received = watch.received.lock();
        let mut lines = Vec::new();
        for (at, event) in received.events.iter().enumerate().skip(watch.printed) {
            let piece = received.pieces.contains(&at);
            let note = if piece { ", in another response" } else { "" };
            lines.push(format!("{}{note}", in_words(event)));
        }
        watch.printed = received.events.len();
        lines.extend(received.end.clone().filter(|_| end));
        let lines = lines.iter().map(|line| format!("{name}: {line}"));
        Ok(lines.collect::<Vec<_>>().join("\n"))
    }

    /// `f1: complete NAME from=REVISION`: checks that the watch received every revision up to the latest, once and in
    /// order. Every revision in the store must change exactly one watched key.
    pub(super) async fn complete(&mut self, line: &mut ScriptLine) -> Result<String> {
        let name = line.next("the watch")?;
        let from: i64 = line.number("from")?.context("complete NAME from=N")?;
        let limit = self.within(line)?.unwrap_or(TIMEOUT);
        let at = line.at()?;
        line.finish()?;
        let read = self.client(&at, TIMEOUT)?.get("complete").await;
        let (latest, _) = read.context("the latest revision")?;
        let Some(watch) = self.watches.get_mut(&name) else {
            return unknown("watch", &name);
        };
        let what = format!("{name} to be told of revision {latest}");
        watch
            .wait(&what, limit, |received| received.revision() >= latest)
            .await?;
        let received = watch.received.lock();
        let told = received.events.iter().filter_map(|event| event.kv.as_ref());
        let told: Vec<i64> = told.map(|kv| kv.mod_revision).collect();
        watch.printed = received.events.len();
        let expected: Vec<i64> = (from..=latest).collect();
        if told == expected {
            return Ok(format!(
                "{name} was told every revision from {from} on, once and in order"
            ));
        }
        let mut pairs = told.iter().zip(&expected);
        let wrong = pairs.position(|(told, expected)| told != expected);
        let wrong = wrong.unwrap_or(told.len().min(expected.len()));
        bail!(
            "{name} was told {} revisions of {}; at place {wrong} it was told {:?} instead of {:?}",
            told.len(),
            expected.len(),
            told.get(wrong),
            expected.get(wrong)
        )
    }
}
