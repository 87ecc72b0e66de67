//! A watcher stays with its member or that member's replacement. It reopens its watch whenever the stream ends, and
//! records every response.

use super::client::ClientContext;
use super::wire::{end, pair, wire_key};
use crate::member_client::MemberClient;
use anyhow::{Context as _, Result};
use lab_judges::feature::Feature;
use lab_judges::namespace;
use lab_judges::record::call::Range;
use lab_judges::record::watch::{
    Event, Kind, ReceivedResponse, ResponseBody, WatchRequest, WatchStream,
};
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest as WireRequest, WatchResponse,
};
use quorate_proto::mvccpb;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, timeout};
use tokio_stream::wrappers::ReceiverStream;

/// The time allowed for opening a stream. A paused member never accepts one.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);
/// The interval between progress requests, for runs with few watchers.
pub const PROGRESS_PERIOD: Duration = Duration::from_millis(250);
/// A stream is abandoned after this long without a response, despite progress requests. A paused process keeps its
/// sockets open, so the stream would never fail.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// A watcher's configuration.
#[derive(Clone, Debug)]
pub struct Watch {
    pub name: String,
    pub workload: &'static str,
    pub node: usize,
    /// The request for the first stream. Later streams start after the last event received.
    pub request: WatchRequest,
    /// Closes each stream after this long, and opens the next.
    pub reopens_after: Option<Duration>,
    /// Stops when the first stream ends, instead of opening another.
    pub once: bool,
    /// The interval between progress requests.
    pub progress_period: Duration,
}

impl Watch {
    /// The range of all keys.
    pub fn everything() -> Range {
        Range {
            key: "\0".to_owned(),
            end: Some("\0".to_owned()),
            ..Range::default()
        }
    }
}

/// Watches until the run is over.
pub async fn watch(mut context: ClientContext, watch: Watch) {
    let mut next = namespace::start_revision(watch.request.start_revision);
    while !context.is_over() {
        let node = context.members.replacement(watch.node);
        let Some(url) = context.members.url(node) else {
            return;
        };
        let mut stream = WatchStream {
            watcher: watch.name.clone(),
            workload: watch.workload.to_owned(),
            node,
            opened: context.recorder.now(),
            request: WatchRequest {
                start_revision: next,
                ..watch.request.clone()
            },
            told: Vec::new(),
            ended: None,
        };
        let outcome = one_stream(&mut context, &url, &watch, &mut stream).await;
        let why = match outcome {
            Ok(why) => why.to_owned(),
            Err(error) => format!("{error:#}"),
        };
        let compacted = stream.told.iter().rev().find_map(|told| match &told.what {
            ResponseBody::Canceled {
                compact_revision, ..
            } => Some(*compact_revision),
            _ => None,
        });
        let last = stream
            .events()
            .map(|(_, event)| event.kv.mod_revision)
            .max();
        next = next.max(last.map_or(0, |last| last + 1));
        // Compacted events can't be delivered, so resume at the compaction revision.
        next = next.max(compacted.unwrap_or(0));
        // If the stream ended in the middle of a fragmented response, request its last revision again.
        if let Some(ReceivedResponse {
            what: ResponseBody::Events { fragment: true, .. },
            ..
        }) = stream.told.last()
        {
            next = last.unwrap_or(next);
        }
        if !context.is_over() {
            stream.ended = Some((context.recorder.now(), why));
        }
        // Don't record streams that never got a response.
        if !stream.told.is_empty() {
            context.recorder.watch(stream);
        }
        if watch.once {
            return;
        }
        let pause = Instant::now() + PAUSE;
        context.sleep(pause).await;
    }
}

/// Runs one stream until it ends, and returns the reason.
async fn one_stream(
    context: &mut ClientContext,
    url: &str,
    watch: &Watch,
    stream: &mut WatchStream,
) -> Result<&'static str> {
    // The deadline applies to the whole stream, so make it long.
    let mut member_client = MemberClient::open(url, Duration::from_secs(3600))?;
    let (requests, queue) = mpsc::channel(1);
    let say = |request| WireRequest {
        request_union: Some(request),
    };
    let create = RequestUnion::CreateRequest(create_request(&stream.request));
    requests.send(say(create)).await.context("ask")?;
    let opening = member_client.watch.watch(ReceiverStream::new(queue));
    let mut responses = timeout(OPEN_TIMEOUT, opening)
        .await
        .context("no answer")?
        .context("open the stream")?
        .into_inner();
    let begun = Instant::now();
    let mut last_response = Instant::now();
    let mut progress_ticks = interval(watch.progress_period);
    let mut over = context.stop.clone();
    loop {
        tokio::select! {
            response = responses.message() => {
                let Some(response) = response.context("the stream")? else {
                    return Ok("the stream ended");
                };
                last_response = Instant::now();
                let told = told(context.recorder.now(), response);
                let canceled = matches!(told.what, ResponseBody::Canceled { .. });
                let known = match &told.what {
                    ResponseBody::Events { events, .. } => {
                        events.last().map_or(0, |event| event.kv.mod_revision)
                    }
                    ResponseBody::Progress => told.revision,
                    ResponseBody::Created | ResponseBody::Canceled { .. } => 0,
                };
                context.recorder.record_progress(&watch.name, known);
                stream.told.push(told);
                if canceled {
                    return Ok("cancelled");
                }
            }
            _ = progress_ticks.tick() => {
                if watch.reopens_after.is_some_and(|after| begun.elapsed() >= after) {
                    return Ok("given up to begin anew");
                }
                if last_response.elapsed() > SILENCE_MAX {
                    return Ok("silent");
                }
                if context.lacks.contains(&Feature::Progress) {
                    continue;
                }
                let progress_request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                // If the previous progress request is still queued, skip this one.
                requests.try_send(say(progress_request)).unwrap_or_default();
            }
            _ = over.wait_for(|over| *over) => return Ok("the run is over"),
        }
    }
}

fn create_request(request: &WatchRequest) -> WatchCreateRequest {
    let mut filters = Vec::new();
    if request.no_put {
        filters.push(FilterType::Noput.into());
    }
    if request.no_delete {
        filters.push(FilterType::Nodelete.into());
    }
    WatchCreateRequest {
        key: wire_key(&request.range.key),
        range_end: end(&request.range),
        start_revision: request.start_revision,
        progress_notify: request.progress_notify,
        filters,
        prev_kv: request.prev_kv,
        fragment: request.fragment,
        ..WatchCreateRequest::default()
    }
}

fn told(at: u64, response: WatchResponse) -> ReceivedResponse {
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    let what = if response.canceled {
        ResponseBody::Canceled {
            compact_revision: response.compact_revision,
            reason: response.cancel_reason,
        }
    } else if response.created {
        ResponseBody::Created
    } else if response.events.is_empty() {
        ResponseBody::Progress
    } else {
        ResponseBody::Events {
            events: response.events.into_iter().map(event).collect(),
            fragment: response.fragment,
        }
    };
    ReceivedResponse { at, revision, what }
}

fn event(event: mvccpb::Event) -> Event {
    let kind = match event.r#type() {
        mvccpb::event::EventType::Put => Kind::Put,
        mvccpb::event::EventType::Delete => Kind::Delete,
    };
    Event {
        kind,
        kv: event.kv.map(pair).unwrap_or_default(),
        previous: event.prev_kv.map(pair),
    }
}
