//! The line: a connection without HTTP/2 that carries a leader's heartbeats while the link is healthy.
//!
//! On the control connection, a heartbeat and its response pass through six tasks and both ends' HTTP/2, which is about
//! half of an idle cluster's work. On the line, each is one write and one read.
//!
//! The line is only a shortcut, so it needs no watchdog. The leader opens it once the follower responds quickly, and
//! closes it at the first late response. That heartbeat is repeated on the control connection, like all that follow
//! until the link is healthy again. Reads and renewals never use the line.
//!
//! The leader sends [`GREETING`] and its [credentials](Credentials::new), and the follower repeats the greeting. Each
//! message after that is a `Call` or a `CallResult`, with its length in two bytes. A call with the number 0 gets no result.

use super::repeats::Repeats;
use crate::peer::append::heartbeat::Route;
use crate::peer::dialler::GREETING_TIMEOUT;
use crate::peer::identity::Credentials;
use crate::peer::link_times::LinkTimes;
use crate::peer::links::PeerLinks;
use crate::peer::service::PeerService;
use prost::Message;
use quorate_base::env::Stream;
use quorate_base::env::tasks::TaskSet;
use quorate_proto::peer::{
    AppendRequest, AppendResponse, Call, CallResult, ChangingHeaders, call, call_result,
};
use std::io::{self, ErrorKind::InvalidData};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout};
use tonic::transport::server::Connected;

pub(crate) const GREETING: [u8; 8] = *b"\0BEATS 1";
/// The line opens after this many quick responses in a row.
const QUICK_RESPONSES: u32 = 10;
/// A minute's worth, if the last line couldn't be opened. A proxy that allows only HTTP/2 never lets one through.
const QUICK_RESPONSES_AFTER_REFUSAL: u32 = 1200;
/// After this long, a heartbeat takes the control connection again. It tests that connection, and stands in for a probe.
const CONTROL_GAP: Duration = Duration::from_millis(925);

/// The leader's end.
#[derive(Default)]
pub(crate) struct Line {
    open: Option<Open>,
    opening: TaskSet<io::Result<Open>>,
    /// How many more quick responses it takes to open the line.
    awaited: u32,
    /// When a heartbeat last took the control connection.
    bypassed: Option<Instant>,
}

struct Open {
    stream: BufReader<Stream>,
    repeats: Repeats,
    changes: Box<dyn FnMut() -> Option<ChangingHeaders> + Send>,
}

impl Line {
    /// Sends a heartbeat that needs no response. Returns false if the line isn't open.
    pub(crate) async fn tell(&mut self, request: AppendRequest, limit: Duration) -> bool {
        let Some(open) = &mut self.open else {
            return false;
        };
        let is_sent = matches!(timeout(limit, open.send(request, 0)).await, Ok(Ok(())));
        if !is_sent {
            self.close();
        }
        is_sent
    }

    /// Exchanges a heartbeat. Returns `None` if it must take the control connection.
    pub(crate) async fn ask(
        &mut self,
        request: &AppendRequest,
        limit: Duration,
    ) -> Option<AppendResponse> {
        let is_allowed = self.bypassed.is_some_and(|at| at.elapsed() < CONTROL_GAP);
        if let Some(open) = self.open.as_mut().filter(|_| is_allowed) {
            match timeout(limit, open.ask(request.clone())).await {
                Ok(Ok(response)) => return Some(response),
                Ok(Err(_)) | Err(_) => self.close(),
            }
        }
        self.bypassed = Some(Instant::now());
        None
    }

    fn close(&mut self) {
        (self.open, self.awaited) = (None, self.awaited.max(QUICK_RESPONSES));
    }

    /// Call this after each exchange. Only a follower that has just `stood_in` for a probe is known to accept a line.
    pub(crate) fn note_response(&mut self, links: &PeerLinks, is_quick: bool, stood_in: bool) {
        self.awaited = match is_quick {
            true => self.awaited.saturating_sub(1),
            false => self.awaited.max(QUICK_RESPONSES),
        };
        match self.opening.try_join_next() {
            Some(Ok(Ok(open))) => self.open = Some(open),
            Some(_) => self.awaited = QUICK_RESPONSES_AFTER_REFUSAL,
            None => {}
        }
        if !is_quick && self.open.is_some() {
            self.close();
        }
        if stood_in && self.awaited == 0 && self.open.is_none() && self.opening.is_empty() {
            let opened = timeout(GREETING_TIMEOUT, Open::dial(links.clone()));
            self.opening.spawn(async { opened.await? });
        }
    }
}

impl Open {
    async fn dial(links: PeerLinks) -> io::Result<Self> {
        let (mut stream, identity) = (links.dialler.dial().await?, links.identity().clone());
        let numbers = identity.numbers().map(u64::to_be_bytes).concat();
        stream
            .write_all(&[&GREETING[..], &numbers].concat())
            .await?;
        stream.flush().await?;
        if stream.read_u64().await?.to_be_bytes() != GREETING {
            return Err(InvalidData.into());
        }
        Ok(Self {
            stream: BufReader::new(stream),
            repeats: Repeats::default(),
            changes: Box::new(identity.into_changes()),
        })
    }

    async fn send(&mut self, request: AppendRequest, number: u64) -> io::Result<()> {
        let mut call = Call {
            number,
            headers: (self.changes)(),
            request: Some(call::Request::Heartbeat(request)),
            ..Call::default()
        };
        self.repeats.shorten_call(&mut call);
        write(&mut self.stream, call).await
    }

    async fn ask(&mut self, request: AppendRequest) -> io::Result<AppendResponse> {
        self.send(request, 1).await?;
        let mut result: CallResult = read(&mut self.stream).await?;
        self.repeats.restore_result(&mut result);
        match result.response {
            Some(call_result::Response::Heartbeat(response)) => Ok(response),
            _ => Err(InvalidData.into()),
        }
    }
}

impl PeerService {
    /// The follower's end. It closes the line at any error, which the leader then gets on the control connection.
    pub async fn serve_line(self, stream: Stream) -> io::Result<()> {
        let (traffic, mut stream) = (stream.connect_info(), BufReader::new(stream));
        let mut numbers = [0; 6];
        for number in &mut numbers {
            *number = timeout(GREETING_TIMEOUT, stream.read_u64()).await??;
        }
        let mut credentials = Credentials::new(numbers).map_err(io::Error::other)?;
        stream.write_all(&GREETING).await?;
        stream.flush().await?;
        let (mut repeats, mut previous) = (Repeats::default(), None);
        loop {
            let mut call: Call = timeout(LinkTimes::PING_TIMEOUT, read(&mut stream)).await??;
            repeats.restore_call(&mut call);
            if let Some(headers) = &call.headers {
                credentials.update(headers);
            }
            let Some(call::Request::Heartbeat(request)) = call.request else {
                return Err(InvalidData.into());
            };
            let route = match call.number {
                0 => Route::Unanswered,
                _ => Route::Line(previous.replace(Instant::now())),
            };
            let caller = self.check(&credentials, traffic.as_ref()).await;
            let answer = self.answer_heartbeat(caller.map_err(io::Error::other)?, request, route);
            let response = answer.await.map_err(io::Error::other)?;
            if route != Route::Unanswered {
                let mut result = CallResult {
                    response: Some(call_result::Response::Heartbeat(response)),
                    ..CallResult::default()
                };
                repeats.shorten_result(&mut result);
                write(&mut stream, result).await?;
            }
        }
    }
}

async fn write(stream: &mut BufReader<Stream>, message: impl Message) -> io::Result<()> {
    let length = u16::try_from(message.encoded_len()).map_err(io::Error::other)?;
    let mut bytes = Vec::with_capacity(usize::from(length) + 2);
    bytes.extend(length.to_be_bytes());
    message.encode(&mut bytes)?;
    stream.write_all(&bytes).await?;
    stream.flush().await
}

async fn read<M: Message + Default>(stream: &mut BufReader<Stream>) -> io::Result<M> {
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    Ok(M::decode(&bytes[..])?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::duplex;
    use tokio::time::advance;

    const LIMIT: Duration = Duration::from_millis(100);

    /// Whether the line carries a heartbeat. `far` has a response ready if `responds` is set.
    async fn carries(line: &mut Line, far: &mut BufReader<Stream>, responds: bool) -> bool {
        if responds {
            let result = CallResult {
                response: Some(call_result::Response::Heartbeat(AppendResponse::default())),
                ..CallResult::default()
            };
            write(far, result).await.unwrap();
        }
        line.ask(&AppendRequest::default(), LIMIT).await.is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn control_connection_takes_over_once_a_second_and_after_a_late_response() {
        let (near, far) = duplex(1024);
        let [stream, mut far] =
            [near, far].map(|it| BufReader::new(Stream::new(it, String::new())));
        let mut line = Line {
            open: Some(Open {
                stream,
                repeats: Repeats::default(),
                changes: Box::new(|| None),
            }),
            bypassed: Some(Instant::now()),
            ..Line::default()
        };
        assert!(carries(&mut line, &mut far, true).await);
        advance(CONTROL_GAP).await;
        assert!(!carries(&mut line, &mut far, false).await);
        assert!(line.tell(AppendRequest::default(), LIMIT).await);
        assert!(carries(&mut line, &mut far, true).await);

        assert!(!carries(&mut line, &mut far, false).await);
        assert!(
            !line.tell(AppendRequest::default(), LIMIT).await,
            "the line is closed"
        );
        let mut numbers = Vec::new();
        while let Ok(call) = read::<Call>(&mut far).await {
            numbers.push(call.number);
        }
        assert_eq!(numbers, [1, 0, 1, 1]);
    }
}
