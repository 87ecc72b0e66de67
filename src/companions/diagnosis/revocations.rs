//! Reports a member's revocation lists, and saves their entries in its data directory.

use quorate_base::env::Worker;
use quorate_base::tls::LiveTrust;
use quorate_proto::peer::{PortRevocations, RevocationList};
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn message(port: &str, trust: &LiveTrust) -> Option<PortRevocations> {
    let (revocations, record) = (trust.revocations()?, trust.record());
    // Reports are sent every second, and should fit in one packet, so paths are left out unless a finding needs them.
    let has_finding = revocations.kept > 0 || !revocations.unknown_issuers.is_empty();
    let text = |path: Option<&Path>| {
        let path = path.filter(|_| has_finding);
        path.map(|it| it.display().to_string()).unwrap_or_default()
    };
    let lists = revocations.lists.into_iter().map(|it| RevocationList {
        authority: it.authority,
        entries: it.entries as u64,
        digest: it.digest,
    });
    Some(PortRevocations {
        port: port.to_owned(),
        file: text(trust.crl_file()),
        lists: lists.collect(),
        unknown_issuers: revocations.unknown_issuers,
        kept: revocations.kept as u64,
        record: text(record.path()),
        record_error: record.error().unwrap_or_default(),
    })
}

/// Runs until it is dropped. New entries are in force before they are saved, so a hung disk delays no revocation.
pub(super) async fn keep_saved(trust: &LiveTrust, worker: &Worker) {
    trust.record().mark_unsaved();
    loop {
        trust.has_unsaved_revocations().await;
        let record = trust.record().clone();
        worker.run(move || record.save()).await.ok();
        if !trust.record().is_saved() {
            sleep(RETRY_PAUSE).await;
        }
    }
}
