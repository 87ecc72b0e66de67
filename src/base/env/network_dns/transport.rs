//! One query to one name server.
//!
//! The client in the `domain` crate doesn't notice a closed UDP port, so a stopped name server would
//! cost a full timeout for every search domain.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of real sockets"
)]

use bytes::Bytes;
use domain::base::{Message, MessageBuilder, Name, Rtype};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// The standard allows 512 bytes, but some servers send more.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// Asks over UDP, and over TCP if the answer doesn't fit. The caller sets the deadline.
pub(super) async fn exchange(
    server: SocketAddr,
    name: &Name<Vec<u8>>,
    kind: Rtype,
    tcp_only: bool,
) -> io::Result<Message<Bytes>> {
    let mut query = MessageBuilder::new_vec().question();
    query.header_mut().set_random_id();
    query.header_mut().set_rd(true);
    query.push((name, kind)).map_err(io::Error::other)?;
    let query = query.into_message();
    if !tcp_only {
        let answer = over_udp(server, &query).await?;
        if !answer.header().tc() {
            return Ok(answer);
        }
    }
    over_tcp(server, &query).await
}

async fn over_udp(server: SocketAddr, query: &Message<Vec<u8>>) -> io::Result<Message<Bytes>> {
    let local: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(local).await?;
    socket.connect(server).await?;
    socket.send(query.as_slice()).await?;
    loop {
        let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
        let length = socket.recv(&mut bytes).await?;
        bytes.truncate(length);
        if let Some(answer) = answer_to(query, bytes) {
            return Ok(answer);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &Message<Vec<u8>>) -> io::Result<Message<Bytes>> {
    let length = u16::try_from(query.as_slice().len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream
        .write_all(&[&length.to_be_bytes()[..], query.as_slice()].concat())
        .await?;
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    answer_to(query, bytes).ok_or_else(|| io::Error::other("invalid response"))
}

fn answer_to(query: &Message<Vec<u8>>, bytes: Vec<u8>) -> Option<Message<Bytes>> {
    let message = Message::from_octets(Bytes::from(bytes)).ok()?;
    message.is_answer(query).then_some(message)
}
