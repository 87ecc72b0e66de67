//! Checks how a client writes its hello, over a socket that keeps the writes apart.

use super::{ClientTls, ClientTlsSettings};
use crate::env::{Stream, Worker};
use socket2::{Domain, Socket, Type};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// Lets a handshake fail after this time. Returns whether a single read got the whole hello.
async fn is_whole(tls: &ClientTls, address: &str, failure_after: Duration) -> bool {
    let pair = Socket::pair(Domain::UNIX, Type::SEQPACKET.nonblocking(), None).unwrap();
    let [client, mut proxy] = [pair.0, pair.1].map(|it| TcpStream::from_std(it.into()).unwrap());
    let mut first = vec![0; 16 << 10];
    let read = async {
        let read = proxy.read(&mut first).await.unwrap();
        tokio::time::advance(failure_after).await;
        read
    };
    let read = tokio::select! {
        read = read => read,
        _ = tls.secure(Stream::tcp(client, String::new()), address) => panic!("the handshake ended"),
    };
    read == 5 + usize::from(u16::from_be_bytes([first[3], first[4]]))
}

#[tokio::test(start_paused = true)]
async fn hello_is_split_only_after_a_handshake_has_stalled() {
    let settings = ClientTlsSettings {
        skips_verification: true,
        ..ClientTlsSettings::default()
    };
    let tls = ClientTls::new(settings, Worker::inline());
    let (at_once, stalled) = (Duration::ZERO, Duration::from_secs(1));
    assert!(is_whole(&tls, "a:1", at_once).await);
    assert!(is_whole(&tls, "a:1", stalled).await);
    assert!(is_whole(&tls, "b:1", at_once).await);
    assert!(!is_whole(&tls, "a:1", stalled).await);
    assert!(
        is_whole(&tls, "a:1", at_once).await,
        "splitting didn't help"
    );
}
