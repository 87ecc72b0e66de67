//! Tests proxies against an echo server: which bytes pass, which are dropped, and which connections are reset.

use super::*;
use crate::links::link_state::{LinkState, LinkStates};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait before concluding that nothing arrives. This is many times the latency of a healthy loopback link.
const SILENCE: Duration = Duration::from_millis(150);

/// The dialing node and the dialed node.
const FROM: usize = 1;
const TO: usize = 2;

/// A proxy, and the state of its link.
struct Fixture {
    conditions: Arc<NetworkConditions>,
    proxy: Proxy,
}

impl Fixture {
    async fn open(listen: &str, address: String) -> Self {
        let conditions = NetworkConditions::new(1);
        let target = Target { node: TO, address };
        let proxy = Proxy::open(listen, Source::Node(FROM), target, &conditions);
        let proxy = proxy.await.unwrap();
        Self { conditions, proxy }
    }

    /// Replaces the state of both directions.
    fn set(&self, forward: &LinkState, back: &LinkState) {
        let mut links = LinkStates::clear();
        links.worsen(FROM, TO, forward);
        links.worsen(TO, FROM, back);
        self.conditions.set(&links);
    }

    fn heal(&self) {
        self.conditions.set(&LinkStates::clear());
    }

    async fn dial(&self) -> TcpStream {
        TcpStream::connect(self.proxy.address()).await.unwrap()
    }
}

/// Starts an echo server behind a proxy.
async fn echo_behind_a_link() -> Fixture {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = server.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = server.accept().await.unwrap();
            tokio::spawn(async move {
                let (mut read, mut write) = stream.split();
                drop(tokio::io::copy(&mut read, &mut write).await);
            });
        }
    });
    Fixture::open("127.0.0.1:0", target).await
}

async fn echoes(stream: &mut TcpStream, word: &[u8]) -> bool {
    stream.write_all(word).await.unwrap();
    let mut received = vec![0; word.len()];
    timeout(READ_TIMEOUT, stream.read_exact(&mut received))
        .await
        .unwrap()
        .unwrap();
    received == word
}

async fn is_silent(stream: &mut TcpStream) -> bool {
    timeout(SILENCE, stream.read(&mut [0; 16])).await.is_err()
}

async fn is_reset(stream: &mut TcpStream) -> bool {
    let read = timeout(READ_TIMEOUT, stream.read(&mut [0; 16]))
        .await
        .unwrap();
    read.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
}

/// The two one-way partitions: forward only, then reverse only.
fn one_way_cuts(how: Cut) -> [(LinkState, LinkState); 2] {
    let (cut, clear) = (LinkState::cut(how), LinkState::default());
    [(cut.clone(), clear.clone()), (clear, cut)]
}

#[tokio::test]
async fn healthy_link_forwards_bytes_and_eof() {
    let fixture = echo_behind_a_link().await;
    let mut stream = fixture.dial().await;
    assert!(echoes(&mut stream, b"hello").await);
    stream.shutdown().await.unwrap();
    let end = timeout(READ_TIMEOUT, stream.read(&mut [0; 16]))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(end, 0);
}

#[tokio::test]
async fn connection_that_lost_bytes_in_either_direction_is_reset_after_healing() {
    for (forward, back) in one_way_cuts(Cut::Drop) {
        let fixture = echo_behind_a_link().await;
        let mut stream = fixture.dial().await;
        assert!(echoes(&mut stream, b"before").await);
        fixture.set(&forward, &back);
        stream.write_all(b"lost").await.unwrap();
        assert!(is_silent(&mut stream).await);
        fixture.heal();
        assert!(is_reset(&mut stream).await);
        let mut again = fixture.dial().await;
        assert!(echoes(&mut again, b"after").await);
    }
}

#[tokio::test]
async fn connection_that_lost_no_bytes_survives_a_partition() {
    let fixture = echo_behind_a_link().await;
    let mut stream = fixture.dial().await;
    assert!(echoes(&mut stream, b"before").await);
    fixture.set(&LinkState::cut(Cut::Drop), &LinkState::default());
    assert!(is_silent(&mut stream).await);
    fixture.heal();
    assert!(echoes(&mut stream, b"after").await);
}

#[tokio::test]
async fn connection_opened_during_a_partition_hangs_until_healing_resets_it() {
    for (forward, back) in one_way_cuts(Cut::Drop) {
        let fixture = echo_behind_a_link().await;
        fixture.set(&forward, &back);
        let mut stream = fixture.dial().await;
        stream.write_all(b"anybody?").await.unwrap();
        assert!(is_silent(&mut stream).await);
        fixture.heal();
        assert!(is_reset(&mut stream).await);
    }
}

#[tokio::test]
async fn eof_does_not_cross_a_partition() {
    let fixture = echo_behind_a_link().await;
    let mut stream = fixture.dial().await;
    assert!(echoes(&mut stream, b"before").await);
    fixture.set(&LinkState::cut(Cut::Drop), &LinkState::default());
    stream.shutdown().await.unwrap();
    // If the echo server had seen the EOF, it would have closed its side too.
    assert!(is_silent(&mut stream).await);
    fixture.heal();
    assert!(is_reset(&mut stream).await);
}

#[tokio::test]
async fn reset_from_a_closed_receiver_does_not_cross_a_partition() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = server.local_addr().unwrap().to_string();
    let fixture = Fixture::open("127.0.0.1:0", target).await;
    let mut dialler = fixture.dial().await;
    let (mut dialled, _) = server.accept().await.unwrap();
    dialler.write_all(b"before").await.unwrap();
    dialled.read_exact(&mut [0; 6]).await.unwrap();
    fixture.set(&LinkState::cut(Cut::Drop), &LinkState::default());
    drop(dialler);
    // The first write reaches a closed socket, and the later ones a reset connection.
    for _ in 0..3 {
        dialled.write_all(b"anybody?").await.unwrap();
        assert!(is_silent(&mut dialled).await);
    }
    fixture.heal();
    assert!(is_reset(&mut dialled).await);
}

#[tokio::test]
async fn latency_delays_bytes_without_reordering_them() {
    let fixture = echo_behind_a_link().await;
    let delay = Duration::from_millis(40);
    let slow = LinkState {
        delay_ms: 40,
        ..LinkState::default()
    };
    fixture.set(&slow, &slow);
    let mut stream = fixture.dial().await;
    let start = Instant::now();
    for word in [b"one", b"two"] {
        stream.write_all(word).await.unwrap();
    }
    let mut received = [0; 6];
    timeout(READ_TIMEOUT, stream.read_exact(&mut received))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(&received, b"onetwo");
    assert!(start.elapsed() >= 2 * delay);
}

#[tokio::test]
async fn proxy_resets_the_connection_if_the_target_is_not_listening() {
    let probe = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dead = probe.local_addr().unwrap().to_string();
    let listen = TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string();
    drop(probe);
    let fixture = Fixture::open(&listen, dead).await;
    let mut stream = fixture.dial().await;
    assert!(is_reset(&mut stream).await);
}

#[tokio::test]
async fn reset_fault_resets_both_open_and_new_connections() {
    for (forward, back) in one_way_cuts(Cut::Reset) {
        let fixture = echo_behind_a_link().await;
        let mut stream = fixture.dial().await;
        assert!(echoes(&mut stream, b"before").await);
        fixture.set(&forward, &back);
        assert!(is_reset(&mut stream).await);
        let mut refused = fixture.dial().await;
        assert!(is_reset(&mut refused).await);
        fixture.heal();
        let mut again = fixture.dial().await;
        assert!(echoes(&mut again, b"after").await);
    }
}

#[tokio::test]
async fn blocking_new_connections_keeps_open_ones_working() {
    for (forward, back) in one_way_cuts(Cut::NewOnly) {
        let fixture = echo_behind_a_link().await;
        let mut stream = fixture.dial().await;
        assert!(echoes(&mut stream, b"before").await);
        fixture.set(&forward, &back);
        assert!(echoes(&mut stream, b"during").await);
        let mut new = fixture.dial().await;
        new.write_all(b"anybody?").await.unwrap();
        assert!(is_silent(&mut new).await);
        fixture.heal();
        assert!(is_reset(&mut new).await);
        assert!(echoes(&mut stream, b"after").await);
    }
}

#[tokio::test]
async fn a_closed_port_silences_only_connections_that_are_dialed_to_it() {
    let (closed, clear) = (LinkState::cut(Cut::Closed), LinkState::default());
    let fixture = echo_behind_a_link().await;
    let mut stream = fixture.dial().await;
    fixture.set(&clear, &closed);
    assert!(echoes(&mut stream, b"the dialer's own port is closed").await);
    assert!(echoes(&mut fixture.dial().await, b"new").await);
    fixture.set(&closed, &clear);
    for mut stream in [stream, fixture.dial().await] {
        stream.write_all(b"lost").await.unwrap();
        assert!(is_silent(&mut stream).await);
    }
    fixture.heal();
    assert!(echoes(&mut fixture.dial().await, b"after").await);
}

#[tokio::test]
async fn refusing_new_connections_leaves_open_ones_alone() {
    for (forward, back) in one_way_cuts(Cut::NewRefused) {
        let fixture = echo_behind_a_link().await;
        let mut stream = fixture.dial().await;
        assert!(echoes(&mut stream, b"before").await);
        fixture.set(&forward, &back);
        assert!(is_reset(&mut fixture.dial().await).await);
        assert!(echoes(&mut stream, b"during").await);
    }
}

#[tokio::test]
async fn oversized_chunk_blocks_its_connection_but_not_new_ones() {
    let fixture = echo_behind_a_link().await;
    let mut stream = fixture.dial().await;
    let short = LinkState {
        largest: Some(100),
        ..LinkState::default()
    };
    fixture.set(&short, &LinkState::default());
    assert!(echoes(&mut stream, b"a heartbeat").await);
    stream.write_all(&[7; 101]).await.unwrap();
    assert!(is_silent(&mut stream).await);
    stream.write_all(b"a heartbeat").await.unwrap();
    assert!(is_silent(&mut stream).await);
    let mut new = fixture.dial().await;
    assert!(echoes(&mut new, b"a heartbeat").await);
    fixture.heal();
    assert!(is_reset(&mut stream).await);
    assert!(echoes(&mut new, &[7; 101]).await);
}

#[tokio::test]
async fn connections_share_the_rate_limit() {
    let fixture = echo_behind_a_link().await;
    let narrow = LinkState {
        rate: Some(10_000),
        ..LinkState::default()
    };
    fixture.set(&narrow, &LinkState::default());
    let (mut one, mut two) = (fixture.dial().await, fixture.dial().await);
    let start = Instant::now();
    let (first, second) = tokio::join!(echoes(&mut one, &[1; 2000]), echoes(&mut two, &[2; 2000]));
    assert!(first && second);
    assert!(start.elapsed() >= Duration::from_millis(400));
}

#[tokio::test]
async fn lossy_link_stalls_without_losing_data_until_healed() {
    let fixture = echo_behind_a_link().await;
    let lossy = LinkState {
        loss_per_mille: 1000,
        ..LinkState::default()
    };
    let mut stream = fixture.dial().await;
    fixture.set(&lossy, &LinkState::default());
    stream.write_all(b"word").await.unwrap();
    assert!(is_silent(&mut stream).await);
    fixture.heal();
    let mut received = [0; 4];
    let read = timeout(READ_TIMEOUT, stream.read_exact(&mut received)).await;
    read.unwrap().unwrap();
    assert_eq!(&received, b"word");
}
