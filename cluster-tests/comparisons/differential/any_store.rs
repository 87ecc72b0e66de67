//! Compares a third-party store with etcd. It runs one member, and reports one finding for each part of the API.

use super::generate::{Area, Generator};
use crate::exceptions::ETCD;
use crate::lockstep::Lockstep;
use crate::members::Members;
use crate::subject::Subject;
use anyhow::{Context as _, Result, ensure};
use lab_judges::feature::Feature;
use lab_judges::judge::finding::{Finding, NotApplicableError, Verdict};
use lab_runs::cluster::store::Store;
use std::time::Duration;

const REQUESTS: usize = 1_000;
const LIMIT: Duration = Duration::from_secs(120);

const AREAS: [(Area, &str, &[Feature]); 4] = [
    (
        Area::Kv,
        "key-value requests",
        &[Feature::Put, Feature::Delete, Feature::Transactions],
    ),
    (Area::Lease, "requests with leases", &[Feature::Leases]),
    (Area::Watch, "requests with watches", &[Feature::Watch]),
    (
        Area::Lock,
        "requests with locks and elections",
        &[Feature::Leases, Feature::Locks],
    ),
];

pub async fn findings(subject: &Subject, etcd: Option<&Store>, mut show: impl FnMut(Finding)) {
    let mut is_kv_equal = true;
    for (area, what, needs) in AREAS {
        let name = format!("compare-{area:?}").to_lowercase();
        let promise = format!("Random {what} get the same responses");
        // Every area includes key-value requests. If those already differ, the other areas would only report the same
        // difference again.
        let excuse = (!is_kv_equal).then(|| "needs equal key-value responses".to_owned());
        let finding = match (etcd, Feature::excuse(needs, &subject.lacks).or(excuse)) {
            (None, _) => Finding::not_applicable(&name, &promise, "needs --control etcd"),
            _ if subject.store.ignores_host() => {
                Finding::not_applicable(&name, &promise, "needs {host}, to run next to etcd")
            }
            (_, Some(why)) => Finding::not_applicable(&name, &promise, why),
            (Some(etcd), None) => {
                match tokio::time::timeout(LIMIT, Box::pin(compare(subject, etcd, area))).await {
                    Ok(outcome) => Finding::of_check(&name, &promise, outcome),
                    Err(_) => Finding::unknown(
                        &name,
                        &promise,
                        0,
                        format!("not finished within {LIMIT:?}"),
                    ),
                }
            }
        };
        is_kv_equal &= area != Area::Kv || finding.verdict == Verdict::Passed;
        show(finding);
    }
}

async fn compare(subject: &Subject, etcd: &Store, area: Area) -> Result<()> {
    let dir = subject.dir.join(format!("compare-{area:?}").to_lowercase());
    let reference = Box::pin(Members::start(etcd, 1, dir.join("etcd"), &[])).await;
    let reference =
        reference.context(NotApplicableError("the control did not start".to_owned()))?;
    let version = reference.target(1)?.client.status().await?.version;
    ensure!(
        version.starts_with(ETCD),
        NotApplicableError(format!("the control must be etcd {ETCD}"))
    );
    let store = Box::pin(Members::start(&subject.store, 1, dir.join("store"), &[])).await;
    let store = store.context(NotApplicableError(
        "the store did not start next to etcd".to_owned(),
    ))?;
    let (revision, _) = store.target(1)?.client.get("s").await?;
    ensure!(
        revision == 1,
        NotApplicableError(format!(
            "a new store is at revision {revision}, and a new etcd at 1"
        ))
    );
    let mut lockstep = Lockstep::between(store, reference, &dir).await?;
    let mut generator = Generator::new(subject.seed, &[area]);
    for number in 1..=REQUESTS {
        let step = generator.next_step();
        let outcome = lockstep.execute(&step, 1).await;
        let outcome = outcome.with_context(|| format!("request {number}"))?;
        generator.learn(&step, &outcome, lockstep.stores());
    }
    lockstep.finish_streams().await?;
    lockstep.close()
}
