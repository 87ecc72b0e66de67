//! Names the clients that use a saturated member the most. These are notes, because a busy cluster is still healthy.

use super::sources::Source;
use futures_util::future::join_all;
use quorate_proto::quorate::WritersRequest;
use quorate_server::diagnosis::text::bytes_text;

pub(super) async fn notes(sources: &[Source]) -> Vec<String> {
    let asking = Vec::from_iter(sources.iter().map(about));
    join_all(asking).await.concat()
}

async fn about(source: &Source) -> Vec<String> {
    let member = match &source.report {
        Ok(report) if source.is_saturated => &report.seen_by,
        _ => return Vec::new(),
    };
    // This is a separate call because it needs the root role, and the diagnosis doesn't.
    let usage = match source.client.writers(WritersRequest {}).await {
        Ok(usage) if usage.heaviest.is_empty() => return Vec::new(),
        Ok(usage) => usage,
        Err(error) => {
            return vec![format!(
                "{member} is saturated. Cannot list its clients: {error}."
            )];
        }
    };
    let title = format!(
        "{member} is saturated. Its busiest clients in the last {} s:",
        usage.seconds
    );
    let rows = usage.heaviest.iter().map(|it| {
        let at = if it.user.is_empty() { "" } else { " at " };
        format!(
            "  {}{at}{}: {} writes ({}), {} lists ({})",
            it.user,
            it.address,
            it.writes,
            bytes_text(it.written_bytes),
            it.lists,
            bytes_text(it.listed_bytes)
        )
    });
    std::iter::once(title).chain(rows).collect()
}
