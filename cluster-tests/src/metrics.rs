//! Reads a server's metrics.

use anyhow::{Context, Result};
use std::str::FromStr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// Reads one metric from a server's `/metrics` page, with a minimal HTTP client.
pub async fn metric(address: &str, name: &str) -> Result<u64> {
    let stream = TcpStream::connect(address)
        .await
        .context("dial for metrics")?;
    metric_over(stream, address, name).await
}

/// As [`metric`], over a connection that is already open.
pub async fn metric_over<T: FromStr>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    name: &str,
) -> Result<T> {
    // With HTTP/1.0 there is no chunking, and the server closes the connection after the page.
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream
        .write_all(request.as_bytes())
        .await
        .context("ask for metrics")?;
    let mut page = String::new();
    stream
        .read_to_string(&mut page)
        .await
        .context("read metrics")?;
    let mut lines = page.lines().filter_map(|line| line.split_once(' '));
    let (_, count) = lines
        .find(|(found, _)| *found == name)
        .with_context(|| format!("no {name} in the metrics"))?;
    count
        .parse()
        .ok()
        .with_context(|| format!("{name} is {count}"))
}
