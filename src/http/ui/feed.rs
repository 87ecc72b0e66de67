//! Frames and events on their way to pages, as server-sent events.
//!
//! Each is encoded once, and the same bytes go to every page. There is no queue: a page that reads slowly gets the newest
//! frame when it is ready for one, and lacks those between. Events are few, and it gets them all.

use super::super::answer;
use super::events::Event;
use super::frames::{Frame, id_text};
use super::guard::refusal;
use crate::api::HttpBody;
use crate::node::Member;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CACHE_CONTROL, HeaderValue};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::sleep;

/// More are told to ask from time to time instead.
const STREAMS_MAX: usize = 1000;
/// More than so many have turns: written to all at once, they would hold up whoever writes a key just then.
const AT_ONCE: usize = 64;
const TURNS: u32 = 64;
/// All of them together take less than a second.
const TURN: Duration = Duration::from_millis(12);
/// What happened longer ago is in the log.
const EVENTS_MAX: usize = 256;

/// What a page is told first. The rest of it is the feed's.
#[derive(Clone, Debug, Serialize)]
pub struct Hello {
    /// Of Quorate, and the etcd that it claims to be.
    pub version: &'static str,
    pub etcd: &'static str,
    /// `read` or `write`.
    pub mode: &'static str,
    /// Whether members can be killed and cut off here.
    pub dev: bool,
    /// Whether it matters who asks.
    pub auth: bool,
    /// Its name.
    pub cluster: String,
    /// Whom the page is asking.
    pub me: String,
    /// Milliseconds between two frames.
    pub tick: u64,
}

pub struct Feed {
    shown: Mutex<Shown>,
    /// Wakes the readers.
    news: watch::Sender<()>,
    /// For pages.
    places: Arc<Semaphore>,
    first_page: Notify,
    frames_max: usize,
}

#[derive(Default)]
struct Shown {
    frames: VecDeque<Message>,
    events: VecDeque<Message>,
    members: Option<Message>,
    /// How many there were so far.
    told: Told,
    is_over: bool,
}

/// How far a page is.
#[derive(Clone, Copy, Default)]
struct Told {
    frames: u64,
    events: u64,
    members: u64,
}

/// One event of the stream, as it goes over the wire.
#[derive(Clone, Debug)]
struct Message {
    bytes: Bytes,
    /// Where its JSON is.
    json: Range<usize>,
}

impl Message {
    fn new(kind: &str, content: &impl Serialize) -> Self {
        // Plain data, which can always be written.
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
struct Line {
    id: String,
    name: String,
    learner: bool,
    peer: Vec<String>,
    client: Vec<String>,
}

impl Feed {
    /// Keeps so many frames for pages that are opened later.
    pub fn new(frames_max: usize) -> Arc<Self> {
        Arc::new(Self {
            shown: Mutex::default(),
            news: watch::Sender::new(()),
            places: Arc::new(Semaphore::new(STREAMS_MAX)),
            first_page: Notify::new(),
            frames_max,
        })
    }

    /// Whether a page is open.
    pub fn is_read(&self) -> bool {
        self.pages() > 0
    }

    /// Returns when a page is opened and no other one is open, so that it need not wait for the next frame.
    pub async fn opened(&self) {
        self.first_page.notified().await;
    }

    fn pages(&self) -> usize {
        STREAMS_MAX - self.places.available_permits()
    }

    pub fn show(&self, frame: &Frame) {
        let message = Message::new("frame", frame);
        let mut shown = self.shown.lock();
        if shown.frames.len() >= self.frames_max {
            shown.frames.pop_front();
        }
        shown.frames.push_back(message);
        shown.told.frames += 1;
        drop(shown);
        self.news.send_replace(());
    }

    pub fn tell(&self, event: &Event) {
        let message = Message::new("happened", event);
        let mut shown = self.shown.lock();
        if shown.events.len() >= EVENTS_MAX {
            shown.events.pop_front();
        }
        shown.events.push_back(message);
        shown.told.events += 1;
        drop(shown);
        self.news.send_replace(());
    }

    /// Tells pages who the members are, if that is new.
    pub fn know(&self, members: &[Member]) {
        let line = |member: &Member| Line {
            id: id_text(member.id),
            name: member.name.clone(),
            learner: member.is_learner,
            peer: member.peer_urls.clone(),
            client: member.client_urls.clone(),
        };
        let lines: Vec<_> = members.iter().map(line).collect();
        let message = Message::new("members", &lines);
        let mut shown = self.shown.lock();
        let known = shown.members.as_ref();
        if known.is_some_and(|known| known.bytes == message.bytes) {
            return;
        }
        shown.members = Some(message);
        shown.told.members += 1;
        drop(shown);
        self.news.send_replace(());
    }

    /// Ends all streams: nothing will come any more.
    pub fn end(&self) {
        self.shown.lock().is_over = true;
        self.news.send_replace(());
    }

    /// The answer for a page: what there is, and then what comes.
    pub fn stream(self: &Arc<Self>, hello: &Hello) -> Response<HttpBody> {
        self.stream_while(hello, usize::MAX, || true)
    }

    /// Like [`Self::stream`], but starts with at most `history` old frames, and ends when `is_allowed` returns false.
    pub fn stream_while(
        self: &Arc<Self>,
        hello: &Hello,
        history: usize,
        is_allowed: impl Fn() -> bool + Send + 'static,
    ) -> Response<HttpBody> {
        let Ok(place) = self.places.clone().try_acquire_owned() else {
            return refusal(
                StatusCode::SERVICE_UNAVAILABLE,
                &format!(
                    "this member is already serving {STREAMS_MAX} browser tabs: open the page on another member"
                ),
            );
        };
        if self.pages() == 1 {
            self.first_page.notify_one();
        }
        let (first, told) = self.begin(hello, history);
        let reader = Reader {
            feed: self.clone(),
            news: self.news.subscribe(),
            told,
            first: Some(first),
            turn: TURN * (u32::try_from(self.pages()).unwrap_or(0) % TURNS),
            _place: place,
        };
        let messages = stream::unfold(reader, |mut reader| async move {
            let next = reader.next().await?;
            Some((next, reader))
        });
        let messages = messages.take_while(move |_| std::future::ready(is_allowed()));
        let kind = HeaderValue::from_static("text/event-stream");
        let mut response = answer::streamed(kind, messages);
        let headers = response.headers_mut();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    fn begin(&self, hello: &Hello, history: usize) -> (Bytes, Told) {
        let mut json = serde_json::to_string(hello).unwrap_or_default();
        let shown = self.shown.lock();
        let list = |messages: &VecDeque<Message>, count: usize| {
            let newest = messages.iter().skip(messages.len().saturating_sub(count));
            let texts: Vec<_> = newest.map(Message::json).collect();
            texts.join(",")
        };
        // Into the object that is there.
        json.pop();
        let members = shown.members.as_ref().map_or("[]", Message::json);
        json.push_str(&format!(
            ",\"members\":{members},\"frames\":[{}],\"events\":[{}]}}",
            list(&shown.frames, history),
            list(&shown.events, EVENTS_MAX)
        ));
        (Message::of("hello", &json).bytes, shown.told)
    }

    /// What is new to somebody who is so far; none if nothing is, and an error at the end.
    fn news(&self, told: &mut Told) -> Result<Option<Bytes>, Over> {
        let shown = self.shown.lock();
        if shown.is_over {
            return Err(Over);
        }
        let before = std::mem::replace(told, shown.told);
        let mut news: Vec<&Bytes> = Vec::new();
        if before.members < told.members {
            news.extend(shown.members.iter().map(|message| &message.bytes));
        }
        let events = usize::try_from(told.events - before.events).unwrap_or(EVENTS_MAX);
        let known = shown.events.len().saturating_sub(events);
        news.extend(shown.events.iter().skip(known).map(|event| &event.bytes));
        if before.frames < told.frames {
            news.extend(shown.frames.back().map(|frame| &frame.bytes));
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

/// A page.
struct Reader {
    feed: Arc<Feed>,
    news: watch::Receiver<()>,
    told: Told,
    first: Option<Bytes>,
    /// How long it lets others go first where there are many.
    turn: Duration,
    _place: OwnedSemaphorePermit,
}

impl Reader {
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        loop {
            self.news.borrow_and_update();
            match self.feed.news(&mut self.told) {
                Err(Over) => return None,
                Ok(Some(news)) => return Some(news),
                // Its sender lives as long as the feed.
                Ok(None) => self.news.changed().await.ok()?,
            }
            if self.feed.pages() > AT_ONCE {
                sleep(self.turn).await;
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
    async fn a_slow_page_lacks_frames_and_no_event() {
        let feed = Feed::new(2);
        (1..=3).for_each(|t| feed.show(&frame(t)));
        let mut page = feed.stream(&hello()).into_body();
        let first = next(&mut page).await;
        let json = first.strip_prefix("event: hello\ndata: ").unwrap();
        let json: serde_json::Value = serde_json::from_str(json.trim()).unwrap();
        assert_eq!(json["frames"][0]["t"], 2);
        assert_eq!(json["frames"].as_array().unwrap().len(), 2);
        assert_eq!(json["me"], "0000000000000001");
        for t in 4..=9 {
            feed.show(&frame(t));
            feed.tell(&Event {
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
    async fn one_page_more_than_there_is_room_for_is_refused() {
        let feed = Feed::new(1);
        assert!(!feed.is_read());
        let mut pages: Vec<_> = (0..STREAMS_MAX).map(|_| feed.stream(&hello())).collect();
        assert!(feed.is_read());
        let refused = feed.stream(&hello());
        assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
        pages.pop();
        assert_eq!(feed.stream(&hello()).status(), StatusCode::OK);
    }
}
