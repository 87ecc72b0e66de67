//! The changes of a range, newest first: when, what, and by which user.
//!
//! On a terminal, puts show their values, and a mass deletion takes one line. Scripts get one line for each key.
//! Notes about changes that are not listed go to stderr. Scripts that pass no `--limit` find the undo commands on stdout.

use super::times::Times;
use super::{counted, is_unimplemented, json, shown, warn_unless_text, watched};
use crate::options::{Global, History};
use crate::outcome::{Done, Failure};
use crate::print::Format;
use crate::session::Session;
use crate::{go, terminal};
use quorate_base::telemetry::time_text;
use quorate_base::types::Revision;
use quorate_client::Client;
use quorate_proto::quorate::{
    Change, ChangesRequest, ChangesResponse, Deletion, DeletionsRequest, DeletionsResponse,
};
use std::io::{IsTerminal, stdout};
use std::os::unix::ffi::OsStrExt;

/// Counting the changes beyond `--limit` stops after this many changes, or after `HIDDEN_PAGES_MAX` pages.
const HIDDEN_MAX: u32 = 10_000;
const HIDDEN_PAGES_MAX: usize = 20;
/// The maximum number of mass deletions beyond `--limit` that the notes mention.
const MENTIONED_MAX: usize = 5;
/// Longer values are truncated.
const VALUE_CHARS_MAX: usize = 48;
const HEADINGS: &str = "  REVISION  TIME                  CHANGE   KEY\n";

pub(crate) async fn history(session: &Session, options: &History) -> Result<Done, Failure> {
    let (key, range_end) = options.range.of()?;
    let client = session.client().await?;
    let times = match client.times().await {
        Ok(known) => Times::known(known),
        Err(error) if is_unimplemented(&error) => {
            Times::of(client, [&options.from, &options.to]).await?
        }
        Err(error) => return Err(error.into()),
    };
    let ((from, caveat), to) = (times.since(&options.from)?, times.at(&options.to)?);
    let request = ChangesRequest {
        key,
        range_end,
        before: if to > 0 { to.saturating_add(1) } else { 0 },
        before_part: 0,
        limit: u32::try_from(options.changes_max()).unwrap_or(u32::MAX),
        keys_only: false,
        deletes_only: options.deleted,
    };
    let mut done = if session.format == Format::Json {
        as_json(client, options, &times, request, from).await?
    } else {
        warn_unless_text(session, "history");
        as_text(session, options, times, request, (from, to)).await?
    };
    done.stderr.insert_str(0, &caveat);
    Ok(done)
}

async fn as_json(
    client: &Client,
    options: &History,
    times: &Times,
    mut request: ChangesRequest,
    from: Revision,
) -> Result<Done, Failure> {
    // Request one extra change, to find out whether the limit left any out.
    request.limit = request.limit.saturating_add(1);
    let mut found = Vec::new();
    loop {
        let answer = changes(client, options, &request, from).await?;
        for change in newer(&answer, from) {
            found.push(json::change(
                change,
                time_of(times, change.revision).as_deref(),
            ));
        }
        let more = found.len() > options.changes_max();
        if more || answer.next <= from.max(0) {
            found.truncate(options.changes_max());
            let oldest = Some(answer.compact_revision).filter(|oldest| *oldest > from);
            return Ok(Done::text(json::history(&found, more, oldest.unwrap_or(0))));
        }
        (request.before, request.before_part) = (answer.next, answer.next_part);
    }
}

async fn as_text(
    session: &Session,
    options: &History,
    times: Times,
    mut request: ChangesRequest,
    (from, to): (Revision, Revision),
) -> Result<Done, Failure> {
    let client = session.client().await?;
    let search = DeletionsRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        after: from,
        until: to,
        limit: u32::MAX,
        ..DeletionsRequest::default()
    };
    let search = mass_deletions(client, search).await?;
    // Stop at the revision that the search for mass deletions reached. Newer changes could belong to a mass deletion
    // that the search didn't see.
    if search.revision > 0 {
        request.before = search.revision.saturating_add(1);
    }
    request.limit = request.limit.saturating_add(HIDDEN_MAX);
    request.keys_only = !terminal::is_stdout();
    let mut listing = Listing {
        options,
        global: &session.global,
        times,
        folds_deletions: stdout().is_terminal(),
        oldest: 0,
        deletions: &search.deletions,
        listed: Vec::new(),
        lines: Vec::new(),
        hidden: 0,
    };
    let mut hidden_pages = 0;
    let is_complete = loop {
        let answer = changes(client, options, &request, from).await?;
        listing.oldest = answer.compact_revision;
        for change in newer(&answer, from) {
            listing.add(change);
        }
        if answer.next <= from.max(0) {
            break true;
        }
        // Don't count a page toward `HIDDEN_PAGES_MAX` while paging through the keys of a mass deletion that is already
        // listed.
        let is_skipping = listing.listed.iter().any(|it| answer.next >= it.revision);
        hidden_pages += usize::from(listing.is_full() && !is_skipping);
        if listing.hidden >= HIDDEN_MAX.into() || hidden_pages > HIDDEN_PAGES_MAX {
            break false;
        }
        // The remaining changes are only counted.
        request.keys_only |= listing.is_full();
        (request.before, request.before_part) = (answer.next, answer.next_part);
    };
    if terminal::is_stdout() && !listing.lines.is_empty() {
        listing.lines.insert(0, HEADINGS.to_owned());
    }
    let mut done = Done::text(listing.lines.concat());
    if is_complete && listing.hidden == 0 && listing.oldest > from {
        let text = format!(
            "history before revision {} has been compacted\n",
            listing.oldest
        );
        done.stdout.extend(text.bytes());
    }
    if listing.appends_deletions() {
        done.stdout.extend(listing.deletion_lines().bytes());
    }
    done.stderr = listing.notes(is_complete, &search);
    Ok(done)
}

fn newer(page: &ChangesResponse, from: Revision) -> impl Iterator<Item = &Change> {
    page.changes.iter().filter(move |it| it.revision > from)
}

/// Formats a revision's time in whole seconds, because members don't record times more precisely.
fn time_of(times: &Times, revision: Revision) -> Option<String> {
    let text = time_text(times.when(revision)?);
    Some(format!("{}Z", text.get(..19)?))
}

/// Asks the member for mass deletions. The result is empty for a single key, or if the member doesn't support the
/// search.
async fn mass_deletions(
    client: &Client,
    request: DeletionsRequest,
) -> Result<DeletionsResponse, Failure> {
    if request.range_end.is_empty() {
        return Ok(DeletionsResponse::default());
    }
    match client.deletions(request).await {
        Err(error) if is_unimplemented(&error) => Ok(DeletionsResponse::default()),
        answer => Ok(answer?),
    }
}

async fn changes(
    client: &Client,
    options: &History,
    request: &ChangesRequest,
    from: Revision,
) -> Result<ChangesResponse, Failure> {
    match client.changes(request.clone()).await {
        Err(error) if is_unimplemented(&error) => {
            watched::changes(client, request, from, options.changes_max()).await
        }
        answer => Ok(answer?),
    }
}

struct Listing<'a> {
    options: &'a History,
    global: &'a Global,
    times: Times,
    /// Whether a mass deletion takes one line.
    folds_deletions: bool,
    /// The oldest revision that is still available.
    oldest: Revision,
    /// The mass deletions that have not been listed yet, newest first.
    deletions: &'a [Deletion],
    /// The mass deletions that are already listed, and whose remaining changes must be skipped. There can be several,
    /// because a mass deletion can span many revisions and overlap another.
    listed: Vec<&'a Deletion>,
    lines: Vec<String>,
    /// The number of changes that the limit left out.
    hidden: u64,
}

impl Listing<'_> {
    fn is_full(&self) -> bool {
        self.lines.len() >= self.options.changes_max()
    }

    /// Whether the mass deletions are printed on stdout, after the changes. That is the case for a script that passes
    /// no `--limit`.
    ///
    /// The default limit is too low to list a deletion's keys, so such a script must be looking for the undo command.
    /// With `--limit`, a script gets only one line for each change.
    fn appends_deletions(&self) -> bool {
        !self.folds_deletions && self.options.limit.is_none()
    }

    /// The newest of the mass deletions that have not been listed.
    fn deletion_lines(&self) -> String {
        let newest = self.deletions.iter().take(MENTIONED_MAX);
        newest.map(|it| self.deletion_line(it)).collect()
    }

    /// Takes the next older change.
    fn add(&mut self, change: &Change) {
        let is_part_of = |deletion: &Deletion| {
            change.deleted
                && (deletion.revision..=deletion.last_revision).contains(&change.revision)
                && change.key.starts_with(&deletion.prefix)
                && change.user == deletion.user
        };
        self.listed.retain(|it| it.revision <= change.revision);
        if self.listed.iter().any(|it| is_part_of(it)) {
            return;
        }
        if self.is_full() {
            self.hidden += 1;
        } else if self.folds_deletions
            && let [deletion, older @ ..] = self.deletions
            && is_part_of(deletion)
        {
            self.lines.push(self.deletion_line(deletion));
            self.listed.push(deletion);
            self.deletions = older;
        } else {
            self.lines.push(self.change_line(change));
        }
    }

    /// The notes about changes that were not listed. `search` has all mass deletions, including the listed ones.
    fn notes(&self, is_complete: bool, search: &DeletionsResponse) -> String {
        let hidden = counted(self.hidden, "older change");
        let advice = "Use --limit or --to to see more.";
        let mut text = match (self.hidden, is_complete) {
            (0, true) => String::new(),
            (0, false) => format!("There may be older changes. {advice}\n"),
            (_, true) => format!("{hidden} not shown. {advice}\n"),
            (_, false) => format!("At least {hidden} not shown. {advice}\n"),
        };
        text.push_str(&self.join_lines(&search.deletions));
        if !self.deletions.is_empty() {
            let older = counted(self.deletions.len() as u64, "mass deletion");
            let (place, rest) = match self.folds_deletions {
                true => (" further back", "Use --deleted"),
                false => ("", "Use --deleted on a terminal"),
            };
            text.push_str(&match self.appends_deletions() {
                true => format!("Found {older}.\n"),
                false => format!("Found {older}{place}:\n{}", self.deletion_lines()),
            });
            if self.deletions.len() > MENTIONED_MAX {
                text.push_str(&format!("{rest} to see the rest.\n"));
            }
        }
        let unsearched = search.next;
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
        let value = match terminal::is_stdout() && !change.deleted {
            true => format!(" = {}", preview(&change.value)),
            false => String::new(),
        };
        format!(
            "{start}  {what:<7}  {key}{value}{}\n",
            by("  ", &change.user)
        )
    }

    fn deletion_line(&self, deletion: &Deletion) -> String {
        let undo = match self.undo_command(deletion) {
            Some(command) => format!("To undo: {command}"),
            None => "The old values have been compacted.".to_owned(),
        };
        let start = self.line_start(deletion.last_revision);
        format!("{start}  {}. {undo}\n", self.describe(deletion))
    }

    /// Offers to join mass deletions with their neighboring requests, in one line for each burst.
    fn join_lines(&self, deletions: &[Deletion]) -> String {
        let mut bursts: Vec<&Deletion> = Vec::new();
        for burst in deletions.iter().filter_map(|it| it.burst.as_deref()) {
            if bursts.len() < MENTIONED_MAX && !bursts.contains(&burst) {
                bursts.push(burst);
            }
        }
        let line = |burst: &Deletion| {
            Some(format!(
                "Revisions {} to {}: {}. If they belong together, run: {}\n",
                burst.revision,
                burst.last_revision,
                self.describe(burst),
                self.undo_command(burst)?
            ))
        };
        bursts.into_iter().filter_map(line).collect()
    }

    fn describe(&self, deletion: &Deletion) -> String {
        let under = match self.prefix_of(deletion) {
            [] => String::new(),
            prefix => format!(" under {}", shown(prefix)),
        };
        let requests = match deletion.requests {
            _ if deletion.revision == deletion.last_revision => String::new(),
            0 => " in several requests".to_owned(),
            requests => format!(" in {}", counted(requests, "request")),
        };
        let (keys, user) = (counted(deletion.keys, "key"), by(" ", &deletion.user));
        format!("{keys}{under} deleted{user}{requests}")
    }

    /// `None` if the old values have been compacted.
    fn undo_command(&self, deletion: &Deletion) -> Option<String> {
        let (prefix, before) = (self.prefix_of(deletion), deletion.revision - 1);
        let last = deletion.last_revision;
        (before >= self.oldest).then(|| self.global.restore_command(prefix, before, last))
    }

    /// The deleted keys start with both the prefix that the user asked for and the mass deletion's prefix. Returns the
    /// longer one, so that the undo command stays within the listed range.
    fn prefix_of<'d>(&'d self, deletion: &'d Deletion) -> &'d [u8] {
        let asked = self.options.range.arguments.first();
        let asked = asked.map_or(&[][..], |prefix| prefix.as_bytes());
        std::cmp::max_by_key(asked, &deletion.prefix[..], |prefix| prefix.len())
    }

    fn line_start(&self, revision: Revision) -> String {
        let time = time_of(&self.times, revision).unwrap_or_else(|| "-".to_owned());
        format!("{revision:>10}  {time:<20}")
    }
}

/// The start of a value, on one line.
fn preview(value: &[u8]) -> String {
    let text = terminal::word(value);
    match text.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!(
            "{}... ({})",
            &text[..end],
            go::size(value.len().try_into().unwrap_or(i64::MAX))
        ),
        None => text,
    }
}

fn by(space: &str, user: &str) -> String {
    match user {
        "" => String::new(),
        user => format!("{space}by {}", shown(user.as_bytes())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
