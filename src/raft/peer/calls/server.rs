//! The receiver's side: runs a stream's calls at the same time, and returns each result as soon as it is ready.

use super::repeats::Repeats;
use crate::peer::identity::Credentials;
use crate::peer::service::PeerService;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt};
use quorate_proto::peer::{Call, CallError, CallResult, call, call_result};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, ready};
use tonic::Status;

type Outcome = Result<call_result::Response, Status>;

pub(in crate::peer) fn results(
    service: PeerService,
    caller: Credentials,
    calls: tonic::Streaming<Call>,
) -> BoxStream<'static, Result<CallResult, Status>> {
    let results = run(caller, calls, move |caller, request| {
        let service = service.clone();
        async move { service.answer(&caller, request).await }.boxed()
    });
    results.map(Ok).boxed()
}

/// Runs each call and yields its result. When `calls` ends, any calls that are still running are canceled.
pub(super) fn run(
    caller: Credentials,
    calls: impl Stream<Item = Result<Call, Status>> + Unpin,
    handle: impl Fn(Arc<Credentials>, call::Request) -> BoxFuture<'static, Outcome>,
) -> impl Stream<Item = CallResult> {
    let (mut caller, mut calls) = (Arc::new(caller), calls);
    let mut repeats = Repeats::default();
    let mut running = FuturesUnordered::new();
    let mut aborts: BTreeMap<u64, AbortHandle> = BTreeMap::new();
    stream::poll_fn(move |context| {
        loop {
            if let Poll::Ready(Some((number, outcome))) = running.poll_next_unpin(context) {
                aborts.remove(&number);
                let Ok(outcome) = outcome else { continue };
                let mut result = result(number, outcome);
                repeats.shorten_result(&mut result);
                return Poll::Ready(Some(result));
            }
            let Some(Ok(mut call)) = ready!(calls.poll_next_unpin(context)) else {
                return Poll::Ready(None);
            };
            repeats.restore_call(&mut call);
            let cancelled = call.cancelled.iter().filter_map(|it| aborts.get(it));
            cancelled.for_each(AbortHandle::abort);
            if let Some(changed) = &call.headers {
                Arc::make_mut(&mut caller).update(changed);
            }
            let Some(request) = call.request else {
                let unknown = Status::unimplemented("unknown call");
                return Poll::Ready(Some(result(call.number, Err(unknown))));
            };
            let ((outcome, abort), number) =
                (abortable(handle(caller.clone(), request)), call.number);
            aborts.insert(number, abort);
            running.push(outcome.map(move |outcome| (number, outcome)));
        }
    })
}

fn result(number: u64, outcome: Outcome) -> CallResult {
    let response = outcome.unwrap_or_else(|status| {
        call_result::Response::Error(CallError {
            code: status.code().into(),
            message: status.message().to_owned(),
        })
    });
    CallResult {
        number,
        response: Some(response),
        repeats: None,
    }
}
