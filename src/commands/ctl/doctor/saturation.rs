//! Names the clients that use a saturated member the most. These are notes, because a busy cluster is still healthy.

use super::sources::Source;
use futures_util::future::join_all;
use quorate_diagnosis::text::bytes_text;
use quorate_proto::quorate::WritersRequest;
use std::collections::BTreeMap;

/// A line of text, which starts with a user's name if there is one.
#[derive(Clone)]
pub(super) struct Note {
    user: String,
    text: String,
}

impl From<String> for Note {
    fn from(text: String) -> Self {
        let user = String::new();
        Self { user, text }
    }
}

impl Note {
    fn line(&self, user: &str) -> String {
        match self.user.is_empty() {
            true => self.text.clone(),
            false => format!("  {user} at {}", self.text.trim_start()),
        }
    }
}

pub(super) fn with_names(notes: &[Note]) -> impl Iterator<Item = String> {
    notes.iter().map(|it| it.line(&it.user))
}

/// The lines for a bug report, in which users are `user-1`, `user-2` and so on.
pub(super) fn with_aliases(notes: &[Note]) -> impl Iterator<Item = String> {
    let mut numbers = BTreeMap::from([("", 0)]);
    notes.iter().map(move |it| {
        let next = numbers.len();
        it.line(&format!("user-{}", numbers.entry(&it.user).or_insert(next)))
    })
}

pub(super) async fn notes(sources: &[Source]) -> Vec<Note> {
    let asking = Vec::from_iter(sources.iter().map(about));
    join_all(asking).await.concat()
}

async fn about(source: &Source) -> Vec<Note> {
    let member = match &source.report {
        Ok(report) if source.is_saturated => &report.seen_by,
        _ => return Vec::new(),
    };
    // This is a separate call because it needs the root role, and the diagnosis doesn't.
    let usage = match source.client.writers(WritersRequest {}).await {
        Ok(usage) if usage.heaviest.is_empty() => return Vec::new(),
        Ok(usage) => usage,
        Err(error) => {
            return vec![
                format!("{member} is saturated. Cannot list its clients: {error}.").into(),
            ];
        }
    };
    let title = format!(
        "{member} is saturated. Its busiest clients in the last {} s:",
        usage.seconds
    );
    let rows = usage.heaviest.iter().map(|it| Note {
        user: it.user.clone(),
        text: format!(
            "  {}: {} writes ({}), {} lists ({})",
            it.address,
            it.writes,
            bytes_text(it.written_bytes),
            it.lists,
            bytes_text(it.listed_bytes)
        ),
    });
    std::iter::once(title.into()).chain(rows).collect()
}
