//! Gives the new cluster the old one's quotas at the cutover.
//!
//! They can't come earlier. The new cluster compacts later than the old one, so it would reject writes that the old one has
//! accepted.

use super::side::Side;
use crate::outcome::{Failure, complain};
use crate::past::is_unimplemented;
use crate::session::retry::retry;
use crate::terminal::word;
use quorate_proto::quorate::{Quota, QuotaListRequest, QuotaRemoveRequest, QuotaSetRequest};

/// Returns the quotas that the new cluster cannot have, because it runs etcd. If the old one does, the new one keeps its own.
pub(super) async fn copy(old: &Side, new: &Side) -> Result<Vec<Quota>, Failure> {
    let Some(wanted) = list(old).await? else {
        return Ok(Vec::new());
    };
    let Some(present) = list(new).await? else {
        return Ok(wanted);
    };
    for Quota { prefix, .. } in present {
        if !wanted.iter().any(|it| it.prefix == prefix) {
            let shown = word(&prefix);
            let request = QuotaRemoveRequest { prefix };
            retry(|| new.client.quota_remove(request.clone())).await?;
            complain(&format!(
                "removed the quota of {shown}, which the old cluster doesn't have"
            ));
        }
    }
    for quota in wanted {
        let request = QuotaSetRequest {
            prefix: quota.prefix,
            limit_bytes: quota.limit_bytes,
        };
        retry(|| new.scanner.quota_set(request.clone())).await?;
    }
    Ok(Vec::new())
}

/// The lines that name the quotas that [`copy`] has left behind.
pub(super) fn left_behind_text(quotas: &[Quota]) -> String {
    if quotas.is_empty() {
        return String::new();
    }
    let line = |it: &Quota| format!("  {} {} bytes\n", word(&it.prefix), it.limit_bytes);
    let lines = String::from_iter(quotas.iter().map(line));
    format!("The new cluster has no quotas for prefixes, so these limits no longer apply:\n{lines}")
}

/// Returns `None` for etcd.
async fn list(cluster: &Side) -> Result<Option<Vec<Quota>>, Failure> {
    match retry(|| cluster.client.quota_list(QuotaListRequest {})).await {
        Ok(answer) => Ok(Some(answer.quotas)),
        Err(error) if is_unimplemented(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
