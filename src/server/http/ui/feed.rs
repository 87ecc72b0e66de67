//! Streams frames and events to open pages, as server-sent events. A frame is the cluster's state at one moment.
//!
//! Each is encoded once, and every page gets the same bytes. There is no queue per page: a slow page gets the newest
//! frame when it is ready, and skips those in between. Events are rare, so it gets all of them.

use super::super::query::Query;
use super::super::response;
use super::guard::refusal;
use crate::api::HttpBody;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CACHE_CONTROL, HeaderValue};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use quorate_diagnosis::events::Event;
use quorate_diagnosis::frame::{Frame, id_text};
use quorate_node::Member;
use serde::Serialize;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::sleep;

/// The maximum number of open pages. Further pages get an error.
const STREAMS_MAX: usize = 1000;
/// With more open pages than this, updates are staggered. Sending to all at once would delay clients' writes.
const UNSTAGGERED_PAGES_MAX: usize = 64;
const STAGGER_SLOTS: u32 = 64;
/// The length of one time slot. All slots together take less than a second.
const STAGGER_STEP: Duration = Duration::from_millis(12);
/// The minimum time between the frames that are kept for pages that open later. Only a fixed number is kept, so without
/// this gap, fast polling would shorten the period that they cover.
const KEPT_FRAME_GAP_MS: u64 = 200;
/// The number of events that are kept. Older events can be found only in the member's log output.
const EVENTS_MAX: usize = 256;

/// The first message to a page. The feed adds the members and the recent frames and events.
#[derive(Clone, Debug, Serialize)]
pub struct Hello {
    /// Quorate's version. The next field is the etcd version that it reports.
    pub version: &'static str,
    pub etcd: &'static str,
    /// `read` or `write`.
    pub mode: &'static str,
    /// Whether the page can kill and partition members, as in `quorate dev`.
    pub dev: bool,
    /// In `quorate dev`, the flags that a member needs to have the same settings as the others.
    pub flags: Vec<String>,
    /// Whether authentication is enabled.
    pub auth: bool,
    /// The cluster's ID, or a name for it. Never its token, because any user can read this.
    pub cluster: String,
    /// The ID of the member that serves the page.
    pub me: String,
    /// Milliseconds between two frames.
    pub tick: u64,
}

pub struct Feed {
    published: Mutex<Published>,
    /// Wakes the readers.
    news: watch::Sender<()>,
    /// One permit for each page that can still be opened.
    page_slots: Arc<Semaphore>,
    frames_max: usize,
}

#[derive(Default)]
struct Published {
    /// The recent frames. The last one is always the newest, even if it won't be kept.
    frames: VecDeque<Message>,
    /// The time of the last frame in `frames` that isn't temporary.
    kept_at: u64,
    /// Whether the next frame replaces the newest.
    is_newest_temporary: bool,
    events: VecDeque<Message>,
    members: Option<Message>,
    /// The number of messages published so far.
    cursor: Cursor,
    is_over: bool,
}

/// A position in the feed: the number of messages of each kind.
#[derive(Clone, Copy, Default)]
struct Cursor {
    frames: u64,
    events: u64,
    members: u64,
}

/// One encoded server-sent event.
#[derive(Clone, Debug)]
struct Message {
    bytes: Bytes,
    /// The position of the JSON in `bytes`.
    json: Range<usize>,
}

impl Message {
    fn new(kind: &str, content: &impl Serialize) -> Self {
        // Serializing plain data cannot fail.
        let json = serde_json::to_string(content).unwrap_or_default();
        Self::of(kind, &json)
    }

    fn of(kind: &str, json: &str) -> Self {
        let head = format!("event: {kind}\ndata: ");
        let range = head.len()..head.len() + json.len();
        Self {
            bytes: format!("{head}{json}\n\n").into(),
            json: range,
        }
    }

    fn json(&self) -> &str {
        std::str::from_utf8(&self.bytes[self.json.clone()]).unwrap_or_default()
    }
}

#[derive(Serialize)]
struct MemberRow {
    id: String,
    name: String,
    /// Only etcd's learners, which don't serve clients.
    learner: bool,
    replica: bool,
    /// The member that its vote has moved to, and when.
    moved: Option<(String, u64)>,
    peer: Vec<String>,
    client: Vec<String>,
}

impl Feed {
    /// Keeps up to `frames_max` frames for pages that are opened later.
    pub fn new(frames_max: usize) -> Arc<Self> {
        Arc::new(Self {
            published: Mutex::default(),
            news: watch::Sender::new(()),
            page_slots: Arc::new(Semaphore::new(STREAMS_MAX)),
            frames_max,
        })
    }

    /// Whether a page is open.
    pub fn has_readers(&self) -> bool {
        self.pages() > 0
    }

    fn pages(&self) -> usize {
        STREAMS_MAX - self.page_slots.available_permits()
    }

    pub fn publish_frame(&self, frame: &Frame) {
        let message = Message::new("frame", frame);
        let mut published = self.published.lock();
        if published.is_newest_temporary {
            published.frames.pop_back();
        }
        published.is_newest_temporary = frame.t.abs_diff(published.kept_at) < KEPT_FRAME_GAP_MS;
        if !published.is_newest_temporary {
            published.kept_at = frame.t;
        }
        if published.frames.len() >= self.frames_max {
            published.frames.pop_front();
        }
        published.frames.push_back(message);
        published.cursor.frames += 1;
        drop(published);
        self.news.send_replace(());
    }

    pub fn publish_event(&self, event: &Event) {
        let message = Message::new("happened", event);
        let mut published = self.published.lock();
        if published.events.len() >= EVENTS_MAX {
            published.events.pop_front();
        }
        published.events.push_back(message);
        published.cursor.events += 1;
        drop(published);
        self.news.send_replace(());
    }

    /// Publishes the member list if it has changed.
    pub fn publish_members(&self, members: &[Member]) {
        let line = |member: &Member| MemberRow {
            id: id_text(member.id),
            name: member.name.clone(),
            learner: member.is_learner && !member.is_replica,
            replica: member.is_replica,
            moved: member
                .lost_vote
                .as_ref()
                .map(|it| (id_text(it.to), it.at_ms)),
            peer: member.peer_urls.clone(),
            client: member.client_urls.clone(),
        };
        let lines: Vec<_> = members.iter().map(line).collect();
        let message = Message::new("members", &lines);
        let mut published = self.published.lock();
        let known = published.members.as_ref();
        if known.is_some_and(|known| known.bytes == message.bytes) {
            return;
        }
        published.members = Some(message);
        published.cursor.members += 1;
        drop(published);
        self.news.send_replace(());
    }

    /// Ends all streams permanently.
    pub fn end(&self) {
        self.published.lock().is_over = true;
        self.news.send_replace(());
    }

    /// The response for a page: the current state, followed by updates until `is_allowed` returns false. `query` is the
    /// request's.
    pub fn stream(
        self: &Arc<Self>,
        hello: &Hello,
        query: Option<&str>,
        is_allowed: impl Fn() -> bool + Send + 'static,
    ) -> Response<HttpBody> {
        // A hidden browser tab sends `brief`. It needs only the newest frame, to keep its title up to date.
        let history = match Query::of(query).is_true("brief") {
            true => 1,
            false => usize::MAX,
        };
        let Ok(slot) = self.page_slots.clone().try_acquire_owned() else {
            return refusal(
                StatusCode::SERVICE_UNAVAILABLE,
                &format!(
                    "this member is already serving {STREAMS_MAX} browser tabs: open the page on another member"
                ),
            );
        };
        let (first, cursor) = self.begin(hello, history);
        let reader = Reader {
            feed: self.clone(),
            news: self.news.subscribe(),
            cursor,
            first: Some(first),
            delay: STAGGER_STEP * (u32::try_from(self.pages()).unwrap_or(0) % STAGGER_SLOTS),
            _slot: slot,
        };
        let messages = stream::unfold(reader, |mut reader| async move {
            let next = reader.next().await?;
            Some((next, reader))
        });
        let messages = messages.take_while(move |_| std::future::ready(is_allowed()));
        let kind = HeaderValue::from_static("text/event-stream");
        let mut response = response::streamed(kind, messages);
        let headers = response.headers_mut();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    fn begin(&self, hello: &Hello, history: usize) -> (Bytes, Cursor) {
        let mut json = serde_json::to_string(hello).unwrap_or_default();
        let published = self.published.lock();
        let list = |messages: &VecDeque<Message>, count: usize| {
            let newest = messages.iter().skip(messages.len().saturating_sub(count));
            let texts: Vec<_> = newest.map(Message::json).collect();
            texts.join(",")
        };
        // Remove the closing brace to append more fields.
        json.pop();
        let members = published.members.as_ref().map_or("[]", Message::json);
        json.push_str(&format!(
            ",\"members\":{members},\"frames\":[{}],\"events\":[{}]}}",
            list(&published.frames, history),
            list(&published.events, EVENTS_MAX)
        ));
        (Message::of("hello", &json).bytes, published.cursor)
    }

    /// Returns the messages after the given position, if any, and advances it. Fails once the feed has ended.
    fn news(&self, cursor: &mut Cursor) -> Result<Option<Bytes>, Over> {
        let published = self.published.lock();
        if published.is_over {
            return Err(Over);
        }
        let before = std::mem::replace(cursor, published.cursor);
        let mut news: Vec<&Bytes> = Vec::new();
        if before.members < cursor.members {
            news.extend(published.members.iter().map(|message| &message.bytes));
        }
        let events = usize::try_from(cursor.events - before.events).unwrap_or(EVENTS_MAX);
        let known = published.events.len().saturating_sub(events);
        news.extend(
            published
                .events
                .iter()
                .skip(known)
                .map(|event| &event.bytes),
        );
        if before.frames < cursor.frames {
            news.extend(published.frames.back().map(|frame| &frame.bytes));
        }
        Ok(match news.as_slice() {
            [] => None,
            [one] => Some((*one).clone()),
            several => Some(
                several
                    .iter()
                    .flat_map(|bytes| bytes.iter().copied())
                    .collect(),
            ),
        })
    }
}

struct Over;

/// The stream of one open page.
struct Reader {
    feed: Arc<Feed>,
    news: watch::Receiver<()>,
    cursor: Cursor,
    first: Option<Bytes>,
    /// This page's delay when updates are staggered.
    delay: Duration,
    _slot: OwnedSemaphorePermit,
}

impl Reader {
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        loop {
            self.news.borrow_and_update();
            match self.feed.news(&mut self.cursor) {
                Err(Over) => return None,
                Ok(Some(news)) => return Some(news),
                // This can't fail, because the sender lives as long as the feed.
                Ok(None) => self.news.changed().await.ok()?,
            }
            if self.feed.pages() > UNSTAGGERED_PAGES_MAX {
                sleep(self.delay).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    fn hello() -> Hello {
        Hello {
            version: "1",
            etcd: "3",
            mode: "read",
            dev: false,
            flags: Vec::new(),
            auth: false,
            cluster: "c".to_owned(),
            me: id_text(1),
            tick: 1000,
        }
    }

    fn frame(t: u64) -> Frame {
        Frame {
            t,
            ..Frame::default()
        }
    }

    async fn next(body: &mut HttpBody) -> String {
        let frame = body.frame().await.unwrap().unwrap();
        String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn slow_page_skips_frames_but_gets_every_event() {
        let feed = Feed::new(2);
        for t in [1000, 2000, 2050, 2100] {
            feed.publish_frame(&frame(t));
        }
        let mut page = feed.stream(&hello(), None, || true).into_body();
        let first = next(&mut page).await;
        let json = first.strip_prefix("event: hello\ndata: ").unwrap();
        let json: serde_json::Value = serde_json::from_str(json.trim()).unwrap();
        assert_eq!(json["frames"][0]["t"], 2000);
        assert_eq!(json["frames"][1]["t"], 2100);
        assert_eq!(json["frames"].as_array().unwrap().len(), 2);
        assert_eq!(json["me"], "0000000000000001");
        for t in 4..=9 {
            feed.publish_frame(&frame(t));
            feed.publish_event(&Event {
                t,
                kind: "fault",
                text: "<img src=x>\n\nevent: frame".to_owned(),
                detail: String::new(),
                mark: String::new(),
            });
        }
        let news = next(&mut page).await;
        assert_eq!(news.matches("\nevent: happened\n").count() + 1, 6, "{news}");
        assert_eq!(news.matches("event: frame\ndata:").count(), 1);
        assert!(news.contains("\"t\":9,\"leader\""), "{news}");
        feed.end();
        assert!(page.frame().await.is_none());
    }

    #[tokio::test]
    async fn page_beyond_the_limit_is_rejected() {
        let feed = Feed::new(1);
        assert!(!feed.has_readers());
        let mut pages: Vec<_> = (0..STREAMS_MAX)
            .map(|_| feed.stream(&hello(), None, || true))
            .collect();
        assert!(feed.has_readers());
        let refused = feed.stream(&hello(), None, || true);
        assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
        pages.pop();
        assert_eq!(
            feed.stream(&hello(), None, || true).status(),
            StatusCode::OK
        );
    }
}
