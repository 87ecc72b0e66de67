use super::*;
use crate::peer::address_book::AddressBook;
use crate::peer::identity::{Pins, SelfIdentity};
use crate::peer::link_times::LinkTimes;
use crate::type_config::{MemberNode, vote_of};
use bytes::{BufMut, Bytes, BytesMut};
use http_body::{Body, Frame};
use http_body_util::StreamBody;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use peer::append_response::Answer;
use prost::Message;
use quorate_base::env::network_memory::MemoryNetwork;
use quorate_base::env::{Env, Network, Worker};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A delay before asking the remaining voters that is longer than any test, so a test that relies on it expiring hangs.
const FOREVER: Duration = Duration::from_secs(3600);

#[test]
fn a_quorum_is_a_majority_of_every_configuration() {
    let set = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<_>>();
    let single = [set(&[1, 2, 3])];
    assert!(!is_quorum(&single, &set(&[1])));
    assert!(
        !is_quorum(&single, &set(&[1, 7, 8])),
        "learners do not count"
    );
    assert!(is_quorum(&single, &set(&[1, 3])));
    assert!(is_quorum(&[set(&[1])], &set(&[1])));
    let even = [set(&[1, 2, 3, 4])];
    assert!(!is_quorum(&even, &set(&[1, 2])));
    let joint = [set(&[1, 2, 3]), set(&[3, 4, 5])];
    assert!(!is_quorum(&joint, &set(&[1, 2, 3])), "old voters only");
    assert!(is_quorum(&joint, &set(&[2, 3, 4])));
    let removed_leader = [set(&[2, 3])];
    assert!(!is_quorum(&removed_leader, &set(&[1, 2])));
}

#[test]
fn asks_just_enough_voters_to_complete_a_quorum() {
    let split = |followers: &[NodeId], fastest: &[NodeId]| {
        let followers = followers.iter().copied().collect();
        round_among(5).split(&followers, fastest)
    };
    assert_eq!(split(&[1], &[]), (vec![2, 3, 4, 5], vec![]));
    assert_eq!(split(&[1], &[4]), (vec![2, 3, 4, 5], vec![]), "too few");
    assert_eq!(split(&[1], &[5, 3]), (vec![3, 5], vec![2, 4]));
    // The member that requested the read isn't asked, so one more voter is enough.
    assert_eq!(split(&[1, 2], &[5, 3]), (vec![5], vec![3, 4]));
    assert_eq!(split(&[1, 5], &[5, 3]), (vec![3], vec![2, 4]));
    assert_eq!(split(&[1], &[9, 5, 3]), (vec![3, 5], vec![2, 4]), "9 left");
}

/// A request that has reached a voter. The test decides when and how the voter responds.
type Question = oneshot::Sender<Answer>;

/// A mock voter whose responses the test controls.
async fn voter(network: &MemoryNetwork, node: NodeId) -> mpsc::UnboundedReceiver<Question> {
    let (questions, asked) = mpsc::unbounded_channel();
    let mut listener = network.listen(&address(node)).await.unwrap();
    tokio::spawn(async move {
        while let Ok(stream) = listener.accept().await {
            let questions = questions.clone();
            let service = service_fn(move |_: http::Request<Incoming>| {
                let (decide, decided) = oneshot::channel();
                questions.send(decide).unwrap();
                async move { Ok::<_, Infallible>(answered(decided.await.unwrap())) }
            });
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.max_concurrent_streams(None);
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    asked
}

/// A gRPC response: the framed message, then the trailers.
fn answered(answer: Answer) -> http::Response<impl Body<Data = Bytes, Error = Infallible>> {
    let message = peer::AppendResponse {
        answer: Some(answer),
        ..peer::AppendResponse::default()
    }
    .encode_to_vec();
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(u32::try_from(message.len()).unwrap());
    framed.put_slice(&message);
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", "0".parse().unwrap());
    let frames = [Frame::data(framed.freeze()), Frame::trailers(trailers)];
    let response = http::Response::builder().header("content-type", "application/grpc");
    let frames = futures_util::stream::iter(frames.map(Ok));
    response.body(StreamBody::new(frames)).unwrap()
}

fn address(node: NodeId) -> String {
    format!("voter-{node}:2380")
}

fn links(network: &MemoryNetwork) -> Links {
    let me = SelfIdentity {
        cluster: 1,
        node: 1,
        incarnation: 1,
    };
    let times = LinkTimes::from_election_timeout(TIMEOUT);
    let (disk, nowhere) = (Env::real().disk, "/nonexistent/peers.json".into());
    let pins = Pins::open(me, (0, 0), [].into(), disk, nowhere, Worker::inline()).unwrap();
    Links::new(
        pins,
        Arc::new(network.clone()),
        AddressBook::default(),
        times,
    )
}

/// A round in which member 1 leads members 1, 2 and 3 in term 5.
fn round() -> QuorumRound {
    round_among(3)
}

fn round_among(members: NodeId) -> QuorumRound {
    let nodes: BTreeMap<NodeId, MemberNode> = (1..=members)
        .map(|node| {
            let member = MemberNode {
                name: String::new(),
                peer_urls: vec![format!("http://{}", address(node))],
                votes: true,
                ..MemberNode::default()
            };
            (node, member)
        })
        .collect();
    let voters = nodes.keys().copied().collect();
    QuorumRound {
        vote: vote_of(5, 1, true),
        membership: Membership::new(vec![voters], nodes).unwrap(),
        asker: None,
        head_start: FOREVER,
        deadline: TIMEOUT,
    }
}

fn follows() -> Answer {
    Answer::Matched(peer::Matched { last: None })
}

/// The response of a voter that has since voted for member 3.
fn follows_another() -> Answer {
    Answer::HigherVote(peer::Vote {
        term: 6,
        node: 3,
        committed: false,
    })
}

/// The case that openraft gets wrong: a response that was sent before a read began, but arrives later, must not confirm
/// that read.
#[tokio::test]
async fn response_to_an_earlier_round_does_not_confirm_a_later_read() {
    let network = MemoryNetwork::default();
    let links = links(&network);
    let (mut second, mut third) = (voter(&network, 2).await, voter(&network, 3).await);
    // Each round gets a new `AskingOrder`, so it asks both voters at once.
    let asks = |round| begin(round, &links, &Arc::default());
    let before = asks(round());
    let older = [second.recv().await.unwrap(), third.recv().await.unwrap()];
    // Both voters then follow another leader, and only after that does the read begin.
    let read = asks(round());
    let newer = [second.recv().await.unwrap(), third.recv().await.unwrap()];
    for question in older {
        question.send(follows()).ok().unwrap();
    }
    assert!(
        before.await.unwrap(),
        "the responses confirm the earlier round"
    );
    assert!(!read.is_finished(), "they do not confirm the read");
    for question in newer {
        question.send(follows_another()).ok().unwrap();
    }
    assert!(!read.await.unwrap(), "the voters follow another leader");
}

/// Starts a round in the background.
fn begin(round: QuorumRound, links: &Links, order: &Arc<AskingOrder>) -> JoinHandle<bool> {
    let (links, order) = (links.clone(), order.clone());
    tokio::spawn(async move { round.confirmed(&links, &order).await })
}

#[tokio::test]
async fn round_among_three_members_ends_when_either_follower_responds() {
    let network = MemoryNetwork::default();
    let (mut second, mut third) = (voter(&network, 2).await, voter(&network, 3).await);
    let read = begin(round(), &links(&network), &Arc::default());
    let silent = second.recv().await.unwrap();
    third.recv().await.unwrap().send(follows()).ok().unwrap();
    assert!(read.await.unwrap());
    drop(silent);
}

/// Two voters, and an `AskingOrder` that has learned that member 3 is the faster one.
struct Rounds {
    second: mpsc::UnboundedReceiver<Question>,
    third: mpsc::UnboundedReceiver<Question>,
    links: Links,
    order: Arc<AskingOrder>,
}

impl Rounds {
    async fn after_a_first_one() -> Self {
        let network = MemoryNetwork::default();
        let mut rounds = Self {
            second: voter(&network, 2).await,
            third: voter(&network, 3).await,
            links: links(&network),
            order: Arc::default(),
        };
        let first = rounds.begin(FOREVER);
        let slower = rounds.second.recv().await.unwrap();
        rounds.third.recv().await.unwrap().send(follows()).ok();
        assert!(first.await.unwrap());
        drop(slower);
        rounds
    }

    fn begin(&self, head_start: Duration) -> JoinHandle<bool> {
        let round = QuorumRound {
            head_start,
            ..round()
        };
        begin(round, &self.links, &self.order)
    }
}

#[tokio::test]
async fn only_the_faster_voter_is_asked() {
    let mut rounds = Rounds::after_a_first_one().await;
    for _ in 1..ROUNDS_PER_TRIAL {
        let round = rounds.begin(FOREVER);
        let third = rounds.third.recv().await.unwrap();
        third.send(follows()).ok().unwrap();
        assert!(round.await.unwrap());
    }
    assert!(rounds.second.is_empty(), "the other voter was not asked");
    // An occasional round asks both, because the other voter may have become faster.
    let round = rounds.begin(FOREVER);
    let slower = rounds.third.recv().await.unwrap();
    rounds.second.recv().await.unwrap().send(follows()).ok();
    assert!(round.await.unwrap());
    drop(slower);
    let round = rounds.begin(FOREVER);
    rounds.second.recv().await.unwrap().send(follows()).ok();
    assert!(round.await.unwrap());
    assert!(rounds.third.is_empty());
}

#[tokio::test]
async fn a_silent_voter_delays_one_round_only() {
    let mut rounds = Rounds::after_a_first_one().await;
    let round = rounds.begin(Duration::from_millis(1));
    let silent = rounds.third.recv().await.unwrap();
    rounds.second.recv().await.unwrap().send(follows()).ok();
    assert!(round.await.unwrap());
    drop(silent);
    let next = rounds.begin(FOREVER);
    rounds.second.recv().await.unwrap().send(follows()).ok();
    assert!(next.await.unwrap());
    assert!(rounds.third.is_empty(), "the silent voter is skipped");
}

#[tokio::test]
async fn a_voter_that_follows_another_leader_is_not_waited_for() {
    let mut rounds = Rounds::after_a_first_one().await;
    let round = rounds.begin(FOREVER);
    let third = rounds.third.recv().await.unwrap();
    third.send(follows_another()).ok().unwrap();
    rounds.second.recv().await.unwrap().send(follows()).ok();
    assert!(round.await.unwrap());
}

#[tokio::test]
async fn follower_that_requested_the_read_is_not_asked() {
    let rounds = Rounds::after_a_first_one().await;
    let asked_by = |asker| QuorumRound {
        asker: Some(asker),
        ..round()
    };
    let confirmed = asked_by(2).confirmed(&rounds.links, &rounds.order);
    assert!(confirmed.await);
    assert!(rounds.second.is_empty() && rounds.third.is_empty());
    // A learner does not count.
    let round = begin(asked_by(7), &rounds.links, &rounds.order);
    let Rounds { mut third, .. } = rounds;
    third.recv().await.unwrap().send(follows()).ok();
    assert!(round.await.unwrap());
}

#[tokio::test]
async fn request_to_a_slower_voter_is_not_canceled() {
    let network = MemoryNetwork::default();
    let links = links(&network);
    let (mut second, mut third) = (voter(&network, 2).await, voter(&network, 3).await);
    let order = Arc::new(AskingOrder::default());
    let mut slow = Vec::new();
    // Every round asks all voters, as happens when all of them are slow.
    for _ in 0..1100 {
        order.inner.lock().rounds = 0;
        let read = begin(round(), &links, &order);
        slow.push(second.recv().await.unwrap());
        third.recv().await.unwrap().send(follows()).ok().unwrap();
        assert!(read.await.unwrap());
        if slow.len() == OUTSTANDING_MAX {
            for question in slow.drain(..) {
                question.send(follows()).expect("the call is still open");
            }
            eventually_free(&order).await;
        }
    }
}

/// Waits until member 2 has no outstanding requests.
async fn eventually_free(order: &AskingOrder) {
    let permits = order.inner.lock().permits[&2].clone();
    let all = u32::try_from(OUTSTANDING_MAX).unwrap();
    let free = timeout(TIMEOUT, permits.acquire_many(all)).await;
    drop(free.unwrap().unwrap());
}

#[tokio::test]
async fn requests_to_an_unresponsive_voter_are_capped() {
    let network = MemoryNetwork::default();
    let links = links(&network);
    let (mut second, mut third) = (voter(&network, 2).await, voter(&network, 3).await);
    let order = Arc::new(AskingOrder::default());
    let mut silent = Vec::new();
    for _ in 0..=OUTSTANDING_MAX {
        order.inner.lock().rounds = 0;
        let read = begin(round(), &links, &order);
        third.recv().await.unwrap().send(follows()).ok().unwrap();
        assert!(read.await.unwrap());
        while let Ok(question) = second.try_recv() {
            silent.push(question);
        }
    }
    let permits = order.inner.lock().permits[&2].clone();
    assert_eq!(permits.available_permits(), 0);
    assert!(silent.len() <= OUTSTANDING_MAX);
}
