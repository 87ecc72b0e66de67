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
    stream: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    name: &str,
) -> Result<T> {
    let page = page_over(stream, address, "/metrics").await?;
    let mut lines = page.lines().filter_map(|line| line.split_once(' '));
    let (_, count) = lines
        .find(|(found, _)| *found == name)
        .with_context(|| format!("no {name} in the metrics"))?;
    count
        .parse()
        .ok()
        .with_context(|| format!("{name} is {count}"))
}

/// The whole response to a GET request, with its headers.
pub async fn page_over(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    path: &str,
) -> Result<String> {
    // With HTTP/1.0 there is no chunking, and the server closes the connection after the page.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    let sent = stream.write_all(request.as_bytes()).await;
    sent.with_context(|| format!("ask for {path}"))?;
    let mut page = String::new();
    let read = stream.read_to_string(&mut page).await;
    read.with_context(|| format!("read {path}"))?;
    Ok(page)
}
