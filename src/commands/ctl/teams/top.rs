//! `top`: who is using the cluster, and which prefixes take its space.

use super::output::{check_format, prefix_json};
use super::prefixes;
use crate::extension::explain;
use crate::options::Top;
use crate::outcome::{Done, Failure, write_out, write_unescaped};
use crate::print::{Format, counted};
use crate::session::Session;
use crate::terminal::{self, columns, one_line, word};
use bytes::Bytes;
use quorate_diagnosis::text::bytes_text;
use quorate_proto::quorate::{TopClient, TopRequest, WritersRequest};
use rustix::stdio::stdout;
use rustix::termios::tcgetwinsize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const REFRESH: Duration = Duration::from_secs(2);
/// The pause after a refresh is at least this multiple of the time that the refresh took, because counting the prefixes
/// reads all of their keys.
const PAUSE_PER_WORK: u32 = 10;
const PREFIXES_MAX: u32 = 1000;
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

/// One view at one moment.
struct Screen {
    title: String,
    table: String,
    json: Value,
    /// What the figures lack.
    gap: Option<String>,
}

pub(crate) async fn run(session: &Session, options: &Top) -> Result<Done, Failure> {
    check_format(session, "top")?;
    let look = async || match &options.prefixes {
        Some(prefix) => of_prefixes(session, prefix.as_encoded_bytes()).await,
        None => of_clients(session).await,
    };
    let mut begun = Instant::now();
    let mut screen = look().await?;
    if options.once || session.format == Format::Json || !terminal::is_stdout() {
        let mut done = Done::text(match session.format {
            Format::Json => format!("{}\n", screen.json),
            _ => format!("{}\n{}", screen.title, screen.table),
        });
        done.failure = screen.gap.map(Failure::partial);
        return Ok(done);
    }
    loop {
        draw(&screen)?;
        sleep(REFRESH.max(begun.elapsed() * PAUSE_PER_WORK)).await;
        begun = Instant::now();
        match look().await {
            Ok(next) => screen = next,
            // Keep the last screen instead of exiting, because people watch it during outages.
            Err(failure) => screen.gap = Some(format!("not up to date: {}", failure.text)),
        }
    }
}

fn draw(screen: &Screen) -> Result<(), Failure> {
    let height = tcgetwinsize(stdout()).map_or(0, |it| usize::from(it.ws_row));
    let gap = screen.gap.as_deref().unwrap_or("Ctrl-C ends this.");
    let lines = [screen.title.as_str(), gap].into_iter();
    let lines = lines.chain(screen.table.lines());
    let shown = lines.take(height.checked_sub(2).unwrap_or(usize::MAX));
    write_unescaped(CLEAR_SCREEN)?;
    write_out(String::from_iter(shown.map(|it| format!("{it}\n"))).as_bytes())
}

/// A user, or else an address.
pub(crate) fn name(client: &TopClient) -> String {
    match (&*client.user, &*client.address) {
        ("", "") => "(local)".to_owned(),
        ("", address) => one_line(address.as_bytes()),
        (user, _) => word(user.as_bytes()),
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the conversion saturates"
)]
pub(crate) fn rate_text(bytes: f64) -> String {
    bytes_text(bytes.round() as u64)
}

async fn of_clients(session: &Session) -> Result<Screen, Failure> {
    let client = session.client().await?;
    let top = client.top(TopRequest {}).await;
    let top = top.map_err(|it| explain(session, "top", it))?;
    let row = |it: &TopClient| {
        [
            name(it),
            format!("{:.*}", usize::from(it.calls < 10.0), it.calls),
            rate_text(it.written_bytes),
            rate_text(it.returned_bytes),
            it.watchers.to_string(),
            it.leases.to_string(),
        ]
    };
    let titles = [
        "CLIENT",
        "CALLS/S",
        "WRITTEN/S",
        "RETURNED/S",
        "WATCHERS",
        "LEASES",
    ];
    let mut table = columns(titles, top.clients.iter().map(row));
    if top.unclaimed_leases > 0 {
        let leases = counted(top.unclaimed_leases, "more lease");
        table += &format!("No holder is known for {leases}.\n");
    }
    let clients = top.clients.iter().map(|it| {
        json!({
            "user": it.user,
            "address": it.address,
            "calls_per_second": it.calls,
            "written_bytes_per_second": it.written_bytes,
            "returned_bytes_per_second": it.returned_bytes,
            "watchers": it.watchers,
            "leases": it.leases,
        })
    });
    let missing = one_line(top.missing.join("; ").as_bytes());
    Ok(Screen {
        title: format!(
            "The clients of all members, over the last {} s",
            top.seconds
        ),
        table,
        json: json!({
            "seconds": top.seconds,
            "clients": Vec::from_iter(clients),
            "unclaimed_leases": top.unclaimed_leases,
            "missing": top.missing,
        }),
        gap: (!missing.is_empty()).then(|| format!("the sums lack {missing}")),
    })
}

async fn of_prefixes(session: &Session, prefix: &[u8]) -> Result<Screen, Failure> {
    let client = session.client().await?;
    // Make this cheap call only to check for the root role, which the view of clients requires too.
    let checked = client.writers(WritersRequest {}).await;
    checked.map_err(|it| explain(session, "top", it))?;
    let sizes = prefixes::measure(client, Bytes::copy_from_slice(prefix), PREFIXES_MAX).await?;
    let rows = sizes.rows.iter();
    let table = rows
        .clone()
        .map(|it| [word(&it.key), it.keys.to_string(), bytes_text(it.bytes)]);
    let prefixes = rows.map(|it| {
        let mut row = prefix_json(&it.key);
        (row["keys"], row["bytes"]) = (json!(it.keys), json!(it.bytes));
        row
    });
    let keys = counted(sizes.keys, "key");
    Ok(Screen {
        title: format!(
            "{keys} with {}, without old versions",
            bytes_text(sizes.bytes)
        ),
        table: columns(["PREFIX", "KEYS", "BYTES"], table),
        json: json!({
            "keys": sizes.keys,
            "bytes": sizes.bytes,
            "complete": sizes.is_complete,
            "prefixes": Vec::from_iter(prefixes),
        }),
        gap: (!sizes.is_complete).then(|| {
            format!("the member has counted only the first {keys}: give --prefixes a longer prefix")
        }),
    })
}
