//! Reads a metric from a member's `/metrics` page.

use super::reach::connect_http1;
use crate::options::Global;
use anyhow::Context;
use quorate_base::env::Env;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const PAGE_BYTES_MAX: u64 = 16 << 20;
/// With HTTP/1.0, the response isn't split into chunks.
const REQUEST: &[u8] = b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n";

/// The first endpoint's value of a metric that has no labels.
pub(crate) async fn read(env: &Env, global: &Global, name: &str) -> anyhow::Result<f64> {
    let reading = Box::pin(async {
        let mut stream = connect_http1(env, global, &global.endpoints[0]).await?;
        stream.write_all(REQUEST).await?;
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
