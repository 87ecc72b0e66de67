//! The caller's side: numbers the calls, and matches results to them.

use super::Frequent;
use super::repeats::Repeats;
use crate::peer::identity::IdentityHeaders;
use crate::peer::links::Client;
use crate::peer::survey::root_cause;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use quorate_proto::peer::{Call, CallResult, ChangingHeaders, call, call_result};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::task::{Poll, ready};
use tokio::sync::{mpsc, oneshot};
use tonic::{Response, Status};

/// A larger request is sent on its own, so that HTTP/2 lets small ones overtake it.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The most calls that can wait for the stream. Any further call is sent as a separate gRPC call.
const QUEUE_MAX: usize = 1024;

/// Delivers a call's result. It is dropped without a result only if the call was never sent.
type Answer = oneshot::Sender<Result<call_result::Response, Status>>;
type Queued = (call::Request, Answer);
/// The calls that were sent, by number. `None` once the stream has ended.
type Sent = Arc<Mutex<Option<(BTreeMap<u64, Answer>, Repeats)>>>;

/// The queue of one connection's stream, while that is open.
#[derive(Default)]
pub(in crate::peer) struct CallStream(Mutex<Option<mpsc::Sender<Queued>>>);

impl CallStream {
    /// Returns `None` if the request was not sent.
    pub(in crate::peer) async fn call<R: Frequent>(
        &self,
        request: &R,
    ) -> Option<Result<Response<R::Response>, Status>> {
        if request.encoded_len() > REQUEST_BYTES_MAX {
            return None;
        }
        let (answer, answered) = oneshot::channel();
        let call = (request.clone().into_call(), answer);
        self.0.lock().as_ref()?.try_send(call).ok()?;
        Some(answered.await.ok()?.and_then(|response| {
            match response {
                call_result::Response::Error(it) => Err(Status::new(it.code.into(), it.message)),
                other => R::response(other).map(Response::new).ok_or_else(|| {
                    Status::internal("the response belongs to another kind of call")
                }),
            }
        }))
    }
}

/// Opens a stream, and carries the calls of `slot` on it until it ends.
pub(in crate::peer) async fn carry(
    slot: &CallStream,
    mut client: Client,
    identity: IdentityHeaders,
) {
    let (session, calls) = Session::new(slot, identity.into_changes());
    if let Ok(results) = client.calls(calls).await {
        session.run(results.into_inner()).await;
    }
}

struct Session<'a> {
    slot: &'a CallStream,
    queue: mpsc::Sender<Queued>,
    sent: Sent,
    /// Why the stream has ended.
    reason: String,
}

impl<'a> Session<'a> {
    /// Returns the session, and the stream of messages to send.
    fn new<H: FnMut() -> Option<ChangingHeaders>>(
        slot: &'a CallStream,
        mut headers: H,
    ) -> (Self, impl Stream<Item = Call> + use<H>) {
        let (queue, mut queued) = mpsc::channel::<Queued>(QUEUE_MAX);
        let sent: Sent = Arc::new(Mutex::new(Some(Default::default())));
        let session = Self {
            slot,
            queue,
            sent: sent.clone(),
            reason: "the connection was closed".to_owned(),
        };
        let mut number = 0;
        let calls = stream::poll_fn(move |context| {
            while let Some((request, answer)) = ready!(queued.poll_recv(context)) {
                let mut sent = sent.lock();
                let Some((sent, repeats)) = sent.as_mut().filter(|_| !answer.is_closed()) else {
                    continue;
                };
                let abandoned = sent.extract_if(.., |_, answer| answer.is_closed());
                let cancelled = abandoned.map(|(number, _)| number).collect();
                number += 1;
                sent.insert(number, answer);
                let mut call = Call {
                    number,
                    headers: headers(),
                    cancelled,
                    request: Some(request),
                    ..Call::default()
                };
                repeats.shorten_call(&mut call);
                return Poll::Ready(Some(call));
            }
            Poll::Ready(None)
        });
        (session, calls)
    }

    async fn run(mut self, mut results: impl Stream<Item = Result<CallResult, Status>> + Unpin) {
        *self.slot.0.lock() = Some(self.queue.clone());
        while let Some(result) = results.next().await {
            let mut result = match result {
                Ok(result) => result,
                Err(status) => return self.reason = root_cause(&status),
            };
            let answer = self.sent.lock().as_mut().and_then(|(sent, repeats)| {
                repeats.restore_result(&mut result);
                sent.remove(&result.number)
            });
            if let Some(answer) = answer {
                let response = result
                    .response
                    .ok_or_else(|| Status::internal("unknown response"));
                // The caller may have left.
                answer.send(response).ok();
            }
        }
    }
}

impl Drop for Session<'_> {
    /// The calls in flight fail as on a broken connection, and never as if the peer had rejected them: they may have run.
    fn drop(&mut self) {
        *self.slot.0.lock() = None;
        for answer in self.sent.lock().take().unwrap_or_default().0.into_values() {
            let mut status = Status::unavailable(self.reason.clone());
            status.set_source(Arc::new(io::Error::other(self.reason.clone())));
            answer.send(Err(status)).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::calls::server;
    use crate::peer::identity::Credentials;
    use futures_util::future::pending;
    use futures_util::{FutureExt, poll};
    use quorate_proto::peer::{ForwardRequest, ForwardResponse};
    use std::pin::pin;
    use tonic::Code;

    const HANGS: u32 = 0;
    const IS_REJECTED: u32 = 1;

    fn request(timeout_ms: u32) -> ForwardRequest {
        ForwardRequest {
            timeout_ms,
            ..ForwardRequest::default()
        }
    }

    /// Connects `slot` to a receiver that answers with the request's number plus the length of the caller's new URL. Each
    /// running call holds a clone of `running`.
    fn connect<'a>(
        slot: &'a CallStream,
        moved_to: &Arc<Mutex<&'static str>>,
        running: &Arc<()>,
    ) -> impl Future<Output = ()> + use<'a> {
        let (moved_to, running) = (moved_to.clone(), Arc::downgrade(running));
        let (session, calls) = Session::new(slot, move || {
            Some(ChangingHeaders {
                moved_to: Some((*moved_to.lock()).into()),
                ..ChangingHeaders::default()
            })
        });
        let results = server::run(
            Credentials::default(),
            calls.map(Ok),
            move |caller, request| {
                let (call::Request::Forward(request), running) = (request, running.upgrade())
                else {
                    panic!("only batches are sent");
                };
                let length = u32::try_from(caller.source.moved_to[0].len()).unwrap();
                async move {
                    let _running = running;
                    match request.timeout_ms {
                        HANGS => pending().await,
                        IS_REJECTED => Err(Status::failed_precondition("no")),
                        number => Ok(call_result::Response::Forward(ForwardResponse {
                            batch_limit: number + length,
                            ..ForwardResponse::default()
                        })),
                    }
                }
                .boxed()
            },
        );
        session.run(results.map(Ok))
    }

    #[tokio::test]
    async fn calls_overtake_one_that_hangs_and_carry_the_current_headers() {
        let (slot, moved_to, running) = (CallStream::default(), Arc::default(), Arc::new(()));
        let answer = async |number| {
            let outcome = slot.call(&request(number)).await.unwrap();
            outcome.map(|it| it.into_inner().batch_limit)
        };
        let calls = async {
            let mut hung = Box::pin(answer(HANGS));
            assert!(poll!(&mut hung).is_pending());
            let (first, second) = tokio::join!(answer(10), answer(20));
            assert_eq!((first.unwrap(), second.unwrap()), (10, 20));
            let rejected = answer(IS_REJECTED).await.unwrap_err();
            assert_eq!(rejected.code(), Code::FailedPrecondition);
            assert_eq!(Arc::strong_count(&running), 2);

            drop(hung);
            *Arc::<Mutex<_>>::as_ref(&moved_to).lock() = "url";
            assert_eq!(answer(30).await.unwrap(), 33);
            assert_eq!(answer(40).await.unwrap(), 43);
            assert_eq!(Arc::strong_count(&running), 1, "the call is cancelled");
        };
        tokio::select! {
            biased;
            () = connect(&slot, &moved_to, &running) => panic!("the stream has ended"),
            () = calls => {}
        }
    }

    #[tokio::test]
    async fn only_a_call_that_was_never_sent_is_left_to_be_sent_alone() {
        let (slot, hangs) = (CallStream::default(), request(HANGS));
        assert!(slot.call(&hangs).await.is_none(), "no stream is open");
        let running = Arc::new(());
        let mut session = Box::pin(connect(&slot, &Arc::default(), &running));
        assert!(poll!(&mut session).is_pending());
        let large = ForwardRequest {
            batch: vec![0; REQUEST_BYTES_MAX].into(),
            ..request(10)
        };
        assert!(slot.call(&large).await.is_none());

        let (mut sent, mut queued) = (pin!(slot.call(&hangs)), pin!(slot.call(&hangs)));
        assert!(poll!(&mut sent).is_pending());
        assert!(poll!(&mut session).is_pending());
        assert!(poll!(&mut queued).is_pending());
        drop(session);
        assert_eq!(sent.await.unwrap().unwrap_err().code(), Code::Unavailable);
        assert!(queued.await.is_none());
    }
}
