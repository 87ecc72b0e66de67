//! Reads a metric from a member's `/metrics` page.

use super::reach::connect_http1;
use crate::options::Global;
use anyhow::Context;
use quorate_base::env::Env;
use quorate_base::env::network::without_security;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const PAGE_BYTES_MAX: u64 = 16 << 20;

/// The first endpoint's value of a metric that has no labels.
pub(crate) async fn read(env: &Env, global: &Global, name: &str) -> anyhow::Result<f64> {
    let endpoint = &global.endpoints[0];
    let address = quorate_client::address(endpoint).map_err(anyhow::Error::msg)?;
    let host = match without_security(&address).unwrap_or(&address) {
        place if place.starts_with("unix:") => "localhost",
        place => place,
    };
    // With HTTP/1.0, the response isn't split into chunks.
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {host}\r\n\r\n");
    let reading = Box::pin(async {
        let mut stream = connect_http1(env, global, endpoint).await?;
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut lines = BufReader::new(stream.take(PAGE_BYTES_MAX)).lines();
        loop {
            let line = lines
                .next_line()
                .await?
                .context("/metrics does not list it")?;
            if let Some((_, value)) = line.split_once(' ').filter(|it| it.0 == name) {
                return anyhow::Ok(value.parse::<f64>()?);
            }
        }
    });
    tokio::time::timeout(global.timeout(), reading).await?
}
