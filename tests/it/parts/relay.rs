//! A gRPC proxy in front of a member. It counts calls, and can lose or delay transactions.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use prost::Message;
use quorate::client::{Client, Options};
use quorate::proto::etcdserverpb::{RangeResponse, TxnRequest};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::net::TcpListener;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt;

/// What happens to a transaction. After a fault, the client can't know the outcome.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Pass,
    LoseResponse,
    /// The request goes to [`Traffic::held`] instead of the member.
    HoldRequest,
    /// The request goes to [`Traffic::held`], and the client gets no response.
    Hang,
}

#[derive(Default)]
pub struct Traffic {
    /// For the next transactions, in order.
    pub faults: VecDeque<Fault>,
    pub held: Vec<TxnRequest>,
    /// Calls of the KV service, and the transactions among them.
    pub calls: usize,
    pub transactions: usize,
    pub watches: usize,
    /// The keys that the member had to count for range requests.
    pub counted: i64,
}

pub struct Relay {
    pub client: Client,
    pub traffic: Arc<Mutex<Traffic>>,
}

impl Relay {
    pub async fn to(endpoint: &str) -> Self {
        let member = Endpoint::from_shared(format!("http://{endpoint}")).unwrap();
        let (member, traffic) = (member.connect_lazy(), Arc::<Mutex<Traffic>>::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, shared) = (listener.local_addr().unwrap(), traffic.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let (member, traffic) = (member.clone(), shared.clone());
                let service = service_fn(move |it| relay(member.clone(), traffic.clone(), it));
                let builder = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
            }
        });
        let client = connect(&address.to_string()).await;
        Self { client, traffic }
    }

    pub fn inject(&self, faults: &[Fault]) {
        self.traffic.lock().faults.extend(faults);
    }

    /// Delivers the requests that were held back. Returns whether any of them succeeded.
    pub async fn deliver_late(&self, direct: &Client) -> bool {
        let held = std::mem::take(&mut self.traffic.lock().held);
        let mut succeeded = false;
        for request in held {
            succeeded |= direct.txn(request).await.is_ok_and(|it| it.succeeded);
        }
        succeeded
    }
}

pub async fn connect(endpoint: &str) -> Client {
    let timeout = crate::harness::TIMEOUT;
    let options = Options::new(endpoint)
        .timeout(timeout)
        .dial_timeout(timeout);
    Box::pin(options.connect()).await.unwrap()
}

/// A message starts after gRPC's flag and length.
fn message<M: Message + Default>(body: &Bytes) -> M {
    M::decode(body.get(5..).unwrap_or_default()).unwrap()
}

async fn relay(
    member: Channel,
    traffic: Arc<Mutex<Traffic>>,
    request: http::Request<Incoming>,
) -> anyhow::Result<http::Response<Body>> {
    let path = request.uri().path().to_owned();
    let Some(call) = path.strip_prefix("/etcdserverpb.KV/") else {
        traffic.lock().watches += usize::from(path.ends_with("/Watch"));
        return Ok(member.oneshot(request.map(Body::new)).await?);
    };
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let fault = {
        let mut traffic = traffic.lock();
        traffic.calls += 1;
        traffic.transactions += usize::from(call == "Txn");
        let fault = traffic.faults.pop_front_if(|_| call == "Txn");
        fault.filter(|it| !matches!(it, Fault::Pass))
    };
    let unknown = Status::unavailable("etcdserver: request timed out").into_http();
    if let Some(fault @ (Fault::HoldRequest | Fault::Hang)) = fault {
        traffic.lock().held.push(message(&body));
        if matches!(fault, Fault::Hang) {
            std::future::pending::<()>().await;
        }
        return Ok(unknown);
    }
    let request = http::Request::from_parts(head, Body::new(Full::new(body)));
    let (head, body) = member.oneshot(request).await?.into_parts();
    if head.headers.contains_key("grpc-status") && fault.is_none() {
        return Ok(http::Response::from_parts(head, Body::empty()));
    }
    let body = body.collect().await?;
    let (trailers, body) = (body.trailers().cloned(), body.to_bytes());
    if call == "Range" {
        traffic.lock().counted += message::<RangeResponse>(&body).count;
    }
    let body = Full::new(body).with_trailers(std::future::ready(trailers.map(Ok)));
    Ok(match fault {
        Some(_) => unknown,
        None => http::Response::from_parts(head, Body::new(body)),
    })
}
