//! Keeps a run from filling its user's cluster. Exceeding the quota raises an alarm that stops every client's puts, and the
//! laboratory can neither compact nor disarm there.

use crate::member_client::MemberClient;
use lab_judges::report::text::grouped;
use quorate_proto::etcdserverpb::StatusResponse;
use std::time::Duration;
use tokio::time::sleep;

/// A run leaves this much of a large quota unused. It is far more than clients write while the run heals and stops.
const MARGIN_BYTES: i64 = 16 << 20;
const PERIOD: Duration = Duration::from_millis(250);

/// Returns the reason if this member has too little room for the laboratory to write. Before version 3.6, etcd doesn't
/// report its quota, so only its alarm is checked.
pub(super) fn shortage(status: &StatusResponse) -> Option<String> {
    if status.errors.iter().any(|it| it.contains("alarm:NOSPACE")) {
        return Some("has a NOSPACE alarm; make room, and run `alarm disarm`".to_owned());
    }
    let quota = status.db_size_quota;
    (quota > 0 && status.db_size > quota - MARGIN_BYTES.min(quota / 4)).then(|| {
        format!(
            "uses {} bytes of its quota of {}; raise the quota, or compact and defragment, which makes earlier deletions permanent",
            grouped(status.db_size.unsigned_abs()),
            grouped(quota.unsigned_abs())
        )
    })
}

/// Waits until the member reports a [`shortage`].
pub(super) async fn wait_for_shortage(mut client: MemberClient) -> String {
    loop {
        if let Some(shortage) = client.status().await.ok().and_then(|it| shortage(&it)) {
            return shortage;
        }
        sleep(PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_stops_short_of_a_known_quota() {
        let is_short = |db_size, db_size_quota| {
            let status = StatusResponse {
                db_size,
                db_size_quota,
                ..StatusResponse::default()
            };
            shortage(&status).is_some()
        };
        assert!(!is_short(60_000, 80_000) && is_short(60_001, 80_000));
        assert!(!is_short(2000 << 20, 2048 << 20) && is_short(2040 << 20, 2048 << 20));
        assert!(!is_short(1 << 40, 0) && !is_short(1 << 40, -1));
    }

    #[test]
    fn nospace_alarm_is_a_shortage_but_a_missing_leader_is_not() {
        let with = |error: &str| StatusResponse {
            errors: vec![error.to_owned()],
            ..StatusResponse::default()
        };
        assert!(shortage(&with("memberID:1 alarm:NOSPACE ")).is_some());
        assert_eq!(shortage(&with("etcdserver: no leader")), None);
    }
}
