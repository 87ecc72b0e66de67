//! `quota set|list|remove`.

use super::output::{check_format, prefix_json};
use crate::extension::explain;
use crate::options::QuotaCommand;
use crate::outcome::{Done, Failure};
use crate::print::Format;
use crate::session::Session;
use crate::terminal::{columns, word};
use bytes::Bytes;
use quorate_diagnosis::text::bytes_text;
use quorate_proto::quorate::{
    Quota, QuotaListRequest, QuotaRemoveRequest, QuotaSetRequest, QuotaSetResponse,
};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::time::Duration;

/// The timeout for setting a quota. It is long, because the member first reads all keys under the prefix to count them.
const COUNT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

pub(crate) async fn run(session: &Session, command: &QuotaCommand) -> Result<Done, Failure> {
    check_format(session, "quota")?;
    let bytes = |prefix: &OsStr| Bytes::copy_from_slice(prefix.as_encoded_bytes());
    match command {
        QuotaCommand::Set { prefix, size } => set(session, bytes(prefix), *size as u64).await,
        QuotaCommand::Remove { prefix } => remove(session, bytes(prefix)).await,
        QuotaCommand::List => {
            let quotas = list(session).await?;
            Ok(Done::text(match session.format {
                Format::Json => format!(
                    "{}\n",
                    json!({"quotas": Vec::from_iter(quotas.iter().map(as_json))})
                ),
                _ => table(&quotas),
            }))
        }
    }
}

async fn list(session: &Session) -> Result<Vec<Quota>, Failure> {
    let client = session.client().await?;
    let listed = client.quota_list(QuotaListRequest {}).await;
    Ok(listed.map_err(|it| explain(session, "quota", it))?.quotas)
}

pub(crate) fn percent(quota: &Quota) -> u128 {
    let used = u128::from(quota.live_bytes) + u128::from(quota.old_bytes);
    used * 100 / u128::from(quota.limit_bytes.max(1))
}

fn table(quotas: &[Quota]) -> String {
    let row = |it: &Quota| {
        let [limit, live, old] = [it.limit_bytes, it.live_bytes, it.old_bytes].map(bytes_text);
        [
            word(&it.prefix),
            limit,
            live,
            old,
            format!("{}%", percent(it)),
        ]
    };
    columns(
        ["PREFIX", "LIMIT", "LIVE", "OLD", "USED"],
        quotas.iter().map(row),
    )
}

fn as_json(quota: &Quota) -> Value {
    let mut row = prefix_json(&quota.prefix);
    row["limit_bytes"] = json!(quota.limit_bytes);
    row["live_bytes"] = json!(quota.live_bytes);
    row["old_bytes"] = json!(quota.old_bytes);
    row["reserved_bytes"] = json!(quota.reserved_bytes);
    row
}

async fn set(session: &Session, prefix: Bytes, limit_bytes: u64) -> Result<Done, Failure> {
    // Check that the cluster responds before using the long timeout.
    list(session).await?;
    let timeout = session.global.command_timeout.unwrap_or(COUNT_TIMEOUT);
    let client = session.client_with_timeout(&session.global.endpoints, timeout)?;
    let request = QuotaSetRequest {
        prefix,
        limit_bytes,
    };
    let response = client.quota_set(request).await;
    let response = response.map_err(|it| explain(session, "quota", it))?;
    let quota = response.quota.clone().unwrap_or_default();
    let mut done = Done::text(match session.format {
        Format::Json => format!("{}\n", as_json(&quota)),
        _ => table(std::slice::from_ref(&quota)),
    });
    done.stderr =
        String::from_iter(warnings(&quota, &response).map(|it| format!("Warning: {it}\n")));
    Ok(done)
}

fn warnings(quota: &Quota, response: &QuotaSetResponse) -> impl Iterator<Item = String> {
    let flag = "start the members with --auto-compaction-retention, such as 1h. Deletions that are older than that become permanent";
    let uncompacted = (!response.compacts).then(|| match response.compact_revision {
        0 => format!(
            "nothing compacts this cluster, so overwritten and deleted values will count against the quota forever. To \
             free them, {flag}."
        ),
        revision => format!(
            "the members don't compact on a schedule, and the last compaction was to revision {revision}. Old values count \
             until the next one. Unless a client such as Kubernetes compacts, {flag}."
        ),
    });
    let is_full = percent(quota) >= 100;
    let full = is_full
        .then(|| "the prefix has already used up this quota, so its puts are rejected.".to_owned());
    let sum = response
        .other_limits_bytes
        .saturating_add(quota.limit_bytes);
    let oversold = (1..=sum).contains(&response.cluster_quota_bytes).then(|| {
        format!(
            "the quotas add up to {}, and --quota-backend-bytes is {}. Together, the prefixes can still fill the cluster, \
             which stops everybody's writes.",
            bytes_text(sum),
            bytes_text(response.cluster_quota_bytes)
        )
    });
    [full, uncompacted, oversold].into_iter().flatten()
}

async fn remove(session: &Session, prefix: Bytes) -> Result<Done, Failure> {
    let shown = word(&prefix);
    let request = QuotaRemoveRequest { prefix };
    let client = session.client().await?;
    let response = client.quota_remove(request.clone()).await;
    let response = response.map_err(|it| explain(session, "quota", it))?;
    if !response.existed {
        session.advise(format!(
            "`{}` shows the quotas.",
            session.global.command(["quota", "list"])
        ));
        return Err(Failure::error(format!("{shown} has no quota")));
    }
    Ok(Done::text(match session.format {
        Format::Json => format!("{}\n", prefix_json(&request.prefix)),
        _ => format!("Removed the quota of {shown}\n"),
    }))
}
