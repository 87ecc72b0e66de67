//! What a server counts.

use anyhow::{Context, Result};
use std::str::FromStr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// From a server's metrics page, by the smallest HTTP client there is.
///
/// # Errors
/// The server does not answer, or does not count that.
pub async fn metric(address: &str, name: &str) -> Result<u64> {
    let stream = TcpStream::connect(address)
        .await
        .context("dial for metrics")?;
    metric_over(stream, address, name).await
}

/// As [`metric`], over a connection that is already open.
///
/// # Errors
/// The server does not answer, or does not count that.
pub async fn metric_over<T: FromStr>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    name: &str,
) -> Result<T> {
    // HTTP/1.0: no chunks, and the connection ends with the page.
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
