//! Malformed input below the gRPC layer: bytes that aren't valid or complete HTTP/2.

use super::messages::noise;
use anyhow::{Context, Result};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// An empty SETTINGS frame: length 0, type 4.
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];
/// The preface of a peer connection for snapshot files. An 8-byte ticket follows it.
const FILES: &[u8] = b"\0FILES 1";

/// A named sample of malformed input.
pub struct Piece {
    pub name: &'static str,
    bytes: Vec<u8>,
    /// Whether the connection stays open and idle afterward.
    held: bool,
}

/// One sample of each kind. Random contents are drawn from `random`.
pub fn pieces(random: &mut StdRng) -> Vec<Piece> {
    let length = random.random_range(1..100_000);
    let noise = noise(random, length);
    let after_handshake = |rest: &[u8]| [PREFACE, SETTINGS, rest].concat();
    let huge = [&[255, 255, 255, 0, 0, 0, 0, 0, 1][..], &[0; 100_000]].concat();
    let half_frame = [0, 0, 50, 1, 4, 0, 0, 0, 1, 1, 2, 3];
    let bad_headers = [0, 0, 4, 1, 4, 0, 0, 0, 1, 255, 255, 255, 255];
    let not_open = [0, 0, 1, 0, 0, 0, 0, 0, 9, 0];
    let client_hello = [&[22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3][..], &[7; 64]].concat();
    let get = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec();
    let endless = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999\r\n\r\n{";
    let half_post = b"POST /v3/kv/put HTTP/1.1\r\nContent-Le";
    let thrown = [
        ("random bytes", noise.clone()),
        ("an HTTP/1.1 GET", get),
        ("an HTTP/1.1 body that never ends", endless.to_vec()),
        ("a TLS client hello", client_hello),
        ("half a frame header", after_handshake(&[0, 0])),
        ("half a frame", after_handshake(&half_frame)),
        ("a frame over the size limit", after_handshake(&huge)),
        ("headers of nonsense", after_handshake(&bad_headers)),
        ("data of a closed stream", after_handshake(&not_open)),
        ("two hundred frames", after_handshake(&frames(random))),
        ("unoffered files", [FILES, &[7; 8], &noise].concat()),
    ];
    let held = [
        ("random bytes, then silence", noise),
        ("nothing at all", Vec::new()),
        ("half an HTTP/1.1 request", half_post.to_vec()),
        ("half a preface", b"PRI * HTTP/".to_vec()),
        ("a preface, then silence", after_handshake(&[])),
        ("half a ticket for files", [FILES, &[7; 4]].concat()),
    ];
    let piece = |held| move |(name, bytes)| Piece { name, bytes, held };
    let thrown = thrown.into_iter().map(piece(false));
    thrown.chain(held.into_iter().map(piece(true))).collect()
}

/// Frames with well-formed headers, but random types, flags, streams and contents.
fn frames(random: &mut StdRng) -> Vec<u8> {
    let mut frames = Vec::new();
    for _ in 0..200 {
        let length: u8 = random.random_range(0..64);
        frames.extend([0, 0, length, random.random_range(0..12), random.random()]);
        frames.extend(random.random_range(0..16_u32).to_be_bytes());
        frames.extend(noise(random, length.into()));
    }
    frames
}

impl Piece {
    /// Sends the sample, and returns the connection if it should stay open. Otherwise reads the response until the
    /// server closes the connection or a short timeout expires.
    pub async fn send_to(&self, address: &str) -> Result<Option<TcpStream>> {
        let stream = TcpStream::connect(address).await;
        let mut stream = stream.context("the port is closed")?;
        // The server is allowed to close the connection before it has read everything.
        drop(stream.write_all(&self.bytes).await);
        if self.held {
            return Ok(Some(stream));
        }
        drop(stream.shutdown().await);
        let mut answer = Vec::new();
        drop(timeout(Duration::from_millis(200), stream.read_to_end(&mut answer)).await);
        Ok(None)
    }
}
