//! Names the deletions that a compaction would make permanent, wherever a finding advises one. Members can't put them into
//! the finding, because every user can read that.

use crate::options::Global;
use crate::past::Remote;
use crate::print::counted;
use crate::terminal::word;
use bytes::Bytes;
use quorate_base::types::KeyRange;
use quorate_client::{Client, ClientError, Reason};
use quorate_diagnosis::report::Report;
use quorate_diagnosis::verdict::Kind;
use quorate_proto::quorate::{Deletion, DeletionsRequest};
use quorate_undo::Plan;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

const ADVISE_COMPACTION: [Kind; 4] = [
    Kind::QuotaExceeded,
    Kind::QuotaHistory,
    Kind::QuotaLow,
    Kind::PrefixQuotaLow,
];
/// Each size is searched on its own, so that many small deletions can't hide a large one, nor a large one the next smaller.
/// The pairs are the fewest keys, and how many of the latest such deletions are examined.
const SIZES: [(u64, u32); 3] = [(100, 10), (10, 10), (1, 3)];
const REST: &str = "A compaction makes these deletions permanent, and any others that `history --deleted --prefix ''` lists.";
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// If the search fails, the findings keep their general warning.
pub(super) async fn describe(global: &Global, client: &Client, report: &mut Report) {
    let advises = |kind: &str| ADVISE_COMPACTION.iter().any(|it| it.name() == kind);
    let findings = report.verdict.findings.iter_mut();
    let findings = Vec::from_iter(findings.filter(|it| advises(&it.kind)));
    if findings.is_empty() {
        return;
    }
    let Ok(Ok(deletions)) = timeout(SEARCH_TIMEOUT, not_undone(client)).await else {
        return;
    };
    let step = |it: &Deletion| {
        let place = match it.prefix.is_empty() {
            true => String::new(),
            false => format!(" under {}", word(&it.prefix)),
        };
        format!(
            "Revision {} deleted {}{place}. To undo that before you compact: {}",
            it.last_revision,
            counted(it.keys, "key"),
            global.restore_command(&it.prefix, it.revision - 1, it.last_revision)
        )
    };
    let rest = (!deletions.is_empty()).then(|| REST.to_owned());
    for finding in findings {
        (finding.steps).splice(..0, deletions.iter().map(step).chain(rest.clone()));
    }
}

/// The latest deletions whose keys are still missing, large ones first.
async fn not_undone(client: &Client) -> Result<Vec<Deletion>, ClientError> {
    let (all, mut open) = (KeyRange::prefix(Bytes::new()), Vec::new());
    let mut seen = BTreeSet::new();
    for (keys_min, limit) in SIZES {
        let search = DeletionsRequest {
            key: all.start.clone(),
            range_end: all.wire_end(),
            keys_min,
            limit,
            ..DeletionsRequest::default()
        };
        for found in client.deletions(search).await?.deletions {
            if seen.insert(found.last_revision) && is_open(client, &found).await? {
                open.push(found);
            }
        }
    }
    Ok(open)
}

async fn is_open(client: &Client, found: &Deletion) -> Result<bool, ClientError> {
    let range = KeyRange::prefix(found.prefix.clone());
    let plan = Plan {
        range_end: range.wire_end(),
        key: range.start,
        target: found.revision - 1,
        ..Plan::default()
    };
    let deletion = quorate_undo::Deletion {
        last_revision: found.last_revision,
        user: found.user.clone(),
        ..quorate_undo::Deletion::default()
    };
    match plan.first_missing(&Remote::of(client), &deletion).await {
        Err(error) if error.reason() == Reason::Compacted => Ok(false),
        missing => Ok(missing?.is_some()),
    }
}
