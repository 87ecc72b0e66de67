//! The changes of a range, newest first: when, what, and by which user.
//!
//! On a terminal, a mass deletion takes one line. Scripts get one line for each key.
//! Notes about changes that are not listed go to stderr.

use super::times::Times;
use super::{counted, is_foreign, json, shown, warn_unless_text, watched};
use crate::client::Client;
use crate::ctl::options::History;
use crate::ctl::outcome::{Done, Failure};
use crate::ctl::print::Format;
use crate::ctl::session::Session;
use crate::proto::quorate::{
    Change, ChangesRequest, ChangesResponse, Deletion, DeletionsRequest, DeletionsResponse,
};
use crate::telemetry::time_text;
use crate::types::Revision;
use std::io::{IsTerminal, stdout};
use std::os::unix::ffi::OsStrExt;

/// Counting the changes beyond `--limit` stops after this many changes or pages.
const HIDDEN_MAX: u32 = 10_000;
const HIDDEN_PAGES_MAX: usize = 20;
/// Mass deletions that are mentioned although they are beyond `--limit`.
const MENTIONED_MAX: usize = 5;

pub(in crate::ctl) async fn history(session: &Session, options: &History) -> Result<Done, Failure> {
    let (key, range_end) = options.range.of()?;
    let client = session.client().await?;
    let times = match client.times().await {
        Ok(known) => Times::known(known),
        Err(error) if is_foreign(&error) => Times::of(client, [&options.from, &options.to]).await?,
        Err(error) => return Err(error.into()),
    };
    let (from, to) = (times.at(&options.from)?, times.at(&options.to)?);
    let request = ChangesRequest {
        key,
        range_end,
        before: if to > 0 { to.saturating_add(1) } else { 0 },
        before_part: 0,
        limit: u32::try_from(options.limit).unwrap_or(u32::MAX),
        keys_only: false,
        deletes_only: options.deleted,
    };
    if session.format == Format::Json {
        return as_json(client, options, &times, request, from).await;
    }
    warn_unless_text(session, "history");
    as_text(client, options, times, request, (from, to)).await
}

async fn as_json(
    client: &Client,
    options: &History,
    times: &Times,
    mut request: ChangesRequest,
    from: Revision,
) -> Result<Done, Failure> {
    // One more change shows whether the limit left anything out.
    request.limit = request.limit.saturating_add(1);
    let mut found = Vec::new();
    loop {
        let answer = changes(client, &request, from).await?;
        for change in wanted(&answer, options, from) {
            found.push(json::change(
                change,
                time_of(times, change.revision).as_deref(),
            ));
        }
        let more = found.len() > options.limit;
        if more || answer.next <= from.max(0) {
            found.truncate(options.limit);
            let oldest = Some(answer.compact_revision).filter(|oldest| *oldest > from);
            return Ok(Done::text(json::history(&found, more, oldest.unwrap_or(0))));
        }
        (request.before, request.before_part) = (answer.next, answer.next_part);
    }
}

async fn as_text(
    client: &Client,
    options: &History,
    times: Times,
    mut request: ChangesRequest,
    (from, to): (Revision, Revision),
) -> Result<Done, Failure> {
    let search = DeletionsRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        after: from,
        until: to,
        limit: u32::MAX,
        ..DeletionsRequest::default()
    };
    let search = mass_deletions(client, search).await?;
    // Newer changes could belong to a mass deletion that the search didn't see.
    if search.revision > 0 {
        request.before = search.revision.saturating_add(1);
    }
    request.limit = request.limit.saturating_add(HIDDEN_MAX);
    request.keys_only = true;
    let mut listing = Listing {
        options,
        times,
        folds_deletions: stdout().is_terminal(),
        oldest: 0,
        deletions: &search.deletions,
        last_listed: None,
        lines: Vec::new(),
        hidden: 0,
    };
    let mut hidden_pages = 0;
    let is_complete = loop {
        let answer = changes(client, &request, from).await?;
        listing.oldest = answer.compact_revision;
        for change in wanted(&answer, options, from) {
            listing.add(change);
        }
        if answer.next <= from.max(0) {
            break true;
        }
        // The rest of a mass deletion that is already listed doesn't count as a page.
        let is_skipping = listing
            .last_listed
            .is_some_and(|it| answer.next >= it.revision);
        hidden_pages += usize::from(listing.is_full() && !is_skipping);
        if listing.hidden >= HIDDEN_MAX.into() || hidden_pages > HIDDEN_PAGES_MAX {
            break false;
        }
        (request.before, request.before_part) = (answer.next, answer.next_part);
    };
    let mut done = Done::text(listing.lines.concat());
    if is_complete && listing.hidden == 0 && listing.oldest > from {
        let text = format!(
            "history before revision {} has been compacted\n",
            listing.oldest
        );
        done.stdout.extend(text.bytes());
    }
    done.stderr = listing.notes(is_complete, search.next);
    Ok(done)
}

fn wanted<'a>(
    page: &'a ChangesResponse,
    options: &'a History,
    from: Revision,
) -> impl Iterator<Item = &'a Change> {
    let newer = page.changes.iter().filter(move |it| it.revision > from);
    // Older members ignore `deletes_only`.
    newer.filter(|it| it.deleted || !options.deleted)
}

/// In whole seconds, because members record nothing finer.
fn time_of(times: &Times, revision: Revision) -> Option<String> {
    let text = time_text(times.when(revision)?);
    Some(format!("{}Z", text.get(..19)?))
}

/// Finds nothing for a single key, or if the member can't search.
async fn mass_deletions(
    client: &Client,
    request: DeletionsRequest,
) -> Result<DeletionsResponse, Failure> {
    if request.range_end.is_empty() {
        return Ok(DeletionsResponse::default());
    }
    match client.deletions(request).await {
        Err(error) if is_foreign(&error) => Ok(DeletionsResponse::default()),
        answer => Ok(answer?),
    }
}

async fn changes(
    client: &Client,
    request: &ChangesRequest,
    from: Revision,
) -> Result<ChangesResponse, Failure> {
    match client.changes(request.clone()).await {
        Err(error) if is_foreign(&error) => watched::changes(client, request, from).await,
        answer => Ok(answer?),
    }
}

struct Listing<'a> {
    options: &'a History,
    times: Times,
    /// Whether a mass deletion takes one line.
    folds_deletions: bool,
    /// The oldest revision that is still available.
    oldest: Revision,
    /// The mass deletions that are not listed yet, newest first, and the last one that is.
    deletions: &'a [Deletion],
    last_listed: Option<&'a Deletion>,
    lines: Vec<String>,
    /// Changes beyond the limit.
    hidden: u64,
}

impl Listing<'_> {
    fn is_full(&self) -> bool {
        self.lines.len() >= self.options.limit
    }

    /// Takes the next older change.
    fn add(&mut self, change: &Change) {
        let is_part_of = |deletion: &Deletion| {
            change.deleted
                && (deletion.revision..=deletion.last_revision).contains(&change.revision)
        };
        if self.last_listed.is_some_and(is_part_of) {
            return;
        }
        if self.is_full() {
            self.hidden += 1;
        } else if self.folds_deletions
            && let [deletion, older @ ..] = self.deletions
            && is_part_of(deletion)
        {
            self.lines.push(self.deletion_line(deletion));
            (self.last_listed, self.deletions) = (Some(deletion), older);
        } else {
            self.lines.push(self.change_line(change));
        }
    }

    /// What was left out. `unsearched` is the newest revision that was not searched for mass deletions, or 0.
    fn notes(&self, is_complete: bool, unsearched: Revision) -> String {
        let hidden = counted(self.hidden, "older change");
        let advice = "Use --limit or --to to see more.";
        let mut text = match (self.hidden, is_complete) {
            (0, true) => String::new(),
            (0, false) => format!("There may be older changes. {advice}\n"),
            (_, true) => format!("{hidden} not shown. {advice}\n"),
            (_, false) => format!("At least {hidden} not shown. {advice}\n"),
        };
        if !self.deletions.is_empty() {
            let older = counted(self.deletions.len() as u64, "mass deletion");
            let (place, rest) = match self.folds_deletions {
                true => (" further back", "Use --deleted"),
                false => ("", "Use --deleted on a terminal"),
            };
            text.push_str(&format!("Found {older}{place}:\n"));
            let newest = self.deletions.iter().take(MENTIONED_MAX);
            text.extend(newest.map(|deletion| self.deletion_line(deletion)));
            if self.deletions.len() > MENTIONED_MAX {
                text.push_str(&format!("{rest} to see the rest.\n"));
            }
        }
        if unsearched > 0 {
            text.push_str(&format!(
                "The search for mass deletions stopped at revision {unsearched}. Use --to {unsearched} to continue.\n"
            ));
        }
        text
    }

    fn change_line(&self, change: &Change) -> String {
        let what = match change {
            _ if change.deleted => "deleted",
            _ if change.version == 1 => "created",
            _ => "put",
        };
        let (start, key) = (self.line_start(change.revision), shown(&change.key));
        format!("{start}  {what:<7}  {key}{}\n", by("  ", &change.user))
    }

    fn deletion_line(&self, deletion: &Deletion) -> String {
        // The deleted keys start with both. The longer one keeps the undo within the range that was listed.
        let asked = self.options.range.arguments.first();
        let asked = asked.map_or(&[][..], |prefix| prefix.as_bytes());
        let prefix = std::cmp::max_by_key(asked, &deletion.prefix[..], |prefix| prefix.len());
        let under = match prefix {
            [] => String::new(),
            prefix => format!(" under {}", shown(prefix)),
        };
        let before = deletion.revision - 1;
        let undo = match before >= self.oldest {
            true => format!(
                "To undo: quorate revert --missing --to {before} --prefix {}",
                shell_argument(prefix)
            ),
            false => "The old values have been compacted.".to_owned(),
        };
        format!(
            "{}  {}{under} deleted{}. {undo}\n",
            self.line_start(deletion.last_revision),
            counted(deletion.keys, "key"),
            by(" ", &deletion.user),
        )
    }

    fn line_start(&self, revision: Revision) -> String {
        let time = time_of(&self.times, revision).unwrap_or_else(|| "-".to_owned());
        format!("{revision:>10}  {time:<20}")
    }
}

fn by(space: &str, user: &str) -> String {
    match user {
        "" => String::new(),
        user => format!("{space}by {}", shown(user.as_bytes())),
    }
}

/// A key as the last argument of a command that is safe to paste into a shell.
fn shell_argument(key: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-:".contains(byte);
    let separator = if key.starts_with(b"-") { "-- " } else { "" };
    match std::str::from_utf8(key) {
        Ok(text) if !key.is_empty() && key.iter().all(is_plain) => format!("{separator}{text}"),
        Ok(text) if !text.contains(char::is_control) => {
            format!("{separator}'{}'", text.replace('\'', r"'\''"))
        }
        _ => format!("{separator}$'{}'", key.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_quoted_for_the_shell() {
        let cases: [(&[u8], &str); 6] = [
            (b"shop/", "shop/"),
            (b"", "''"),
            (b"-x/", "-- -x/"),
            (b"$(a) b/", "'$(a) b/'"),
            (b"it's/", r"'it'\''s/'"),
            (b"\xff'\n/", r"$'\xff\'\n/'"),
        ];
        for (key, expected) in cases {
            assert_eq!(shell_argument(key), expected);
        }
    }

    #[test]
    fn numbers_are_grouped_by_thousands() {
        assert_eq!(
            [0, 1, 999, 1000, 20_000, 1_234_567].map(|number| counted(number, "key")),
            [
                "0 keys",
                "1 key",
                "999 keys",
                "1,000 keys",
                "20,000 keys",
                "1,234,567 keys"
            ]
        );
    }
}
