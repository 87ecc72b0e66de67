//! `quorate doctor --bundle`: one JSON file for a bug report, which the user can read before sharing it.

use super::sources::Source;
use super::text::printable;
use crate::outcome::{Done, Failure};
use crate::session::Session;
use quorate_base::commit;
use quorate_base::config::QUORATE_VERSION;
use quorate_proto::quorate::BundleRequest;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Saves the bundle. The outcome counts as partial if a member's report is missing.
pub(super) async fn save(
    session: &Session,
    sources: &[Source],
    diagnosis: &Value,
    path: &Path,
) -> Result<Done, Failure> {
    let failed =
        |why: String| Failure::error(printable(&format!("cannot save {}: {why}", path.display())));
    let members = collect(sources).await.map_err(failed)?;
    let bundle = json!({
        "client": {"version": QUORATE_VERSION, "commit": commit::get()},
        "diagnosis": diagnosis,
        "members": members,
    });
    let disk = &session.env.disk;
    let file = disk
        .create(path)
        .map_err(|error| failed(error.to_string()))?;
    let written = file.write_all_at(format!("{bundle:#}\n").as_bytes(), 0);
    if let Err(error) = written.and_then(|()| file.sync()) {
        disk.remove_file(path).unwrap_or_default();
        return Err(failed(error.to_string()));
    }
    let mut message = format!(
        "Saved {}. It has addresses and file names, but no keys, values, user names or secrets.\n",
        path.display()
    );
    for member in &members {
        if let Some((name, error)) = member["name"].as_str().zip(member["error"].as_str()) {
            message += &printable(&format!("No report from {name}: {error}"));
            message.push('\n');
        }
    }
    let is_partial = !members.iter().all(is_complete);
    let mut done = Done::text("");
    done.stderr = message;
    done.failure = is_partial.then(|| Failure::partial("the bundle is partial"));
    Ok(done)
}

fn is_complete(member: &Value) -> bool {
    member["report"].is_object()
}

/// Collects the members' reports through every endpoint, because in a partition each side has only its own.
async fn collect(sources: &[Source]) -> Result<Vec<Value>, String> {
    let mut members = BTreeMap::<String, Value>::new();
    let mut failure = "no member responded".to_owned();
    for source in sources.iter().filter(|it| it.report.is_ok()) {
        let response = source
            .client
            .bundle(BundleRequest {})
            .await
            .map_err(|error| error.to_string());
        match response.and_then(|it| {
            serde_json::from_str::<Vec<Value>>(&it.json).map_err(|error| error.to_string())
        }) {
            Ok(parts) => {
                for part in parts {
                    let known = members.entry(part["id"].to_string()).or_default();
                    if !is_complete(known) {
                        *known = part;
                    }
                }
                if members.values().all(is_complete) {
                    break;
                }
            }
            Err(error) => failure = error,
        }
    }
    match members.is_empty() {
        true => Err(failure),
        false => Ok(members.into_values().collect()),
    }
}
