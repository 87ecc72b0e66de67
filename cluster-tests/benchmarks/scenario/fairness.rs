//! Row 31 in `goals.rs`: the puts and gets of a quiet client, while another one floods the same members from the same address.

use super::go_client::run;
use crate::figures::{Figures, Unit};
use crate::load::Keys;
use crate::setup::Setup;
use crate::system::System;
use anyhow::Result;
use lab_runs::dial;
use quorate_proto::quorate::QuotaSetRequest;
use quorate_proto::quorate::teams_client::TeamsClient;
use tonic::Code;
use tonic::transport::Endpoint;

/// The quiet client's flags. They omit `-retry`, so any error fails the benchmark.
const QUIET: &str = "-callers=3 -connections=3 -interval=20ms";
/// This prefix has a quota, which the "puts over a quota" flood uses up immediately.
const TEAM: &str = "team/";
const FLOODS: [(&str, &str); 9] = [
    ("small puts", "-callers=5000"),
    ("large puts", "-callers=200 -value-bytes=200000"),
    ("lists", "-callers=50 -call=list"),
    (
        "small puts from 200 connections",
        "-callers=5000 -connections=200",
    ),
    (
        "large puts from 200 connections",
        "-callers=200 -value-bytes=200000 -connections=200",
    ),
    (
        "lists from 50 connections",
        "-callers=50 -call=list -connections=50",
    ),
    ("pages", "-callers=50 -call=page -connections=50"),
    ("transactions with lists", "-callers=50 -call=txn-list"),
    (
        "puts over a quota",
        "-callers=200 -value-bytes=10000 -prefix=team/",
    ),
];

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    // A p99 needs about a thousand calls.
    let duration = 3 * setup.duration;
    // During a flood, etcd rejects the quiet client's calls as well as the flood's. So on etcd the quiet client
    // retries, and its latency is the time until a call succeeds.
    let puts = match setup.system {
        System::Etcd => format!("{QUIET} -retry"),
        System::Quorate | System::Empty => QUIET.to_owned(),
    };
    for (name, flags) in FLOODS {
        let servers = setup
            .start(3, &["--quota-backend-bytes=8589934592"])
            .await?;
        servers
            .fill(
                Keys {
                    count: 10_000,
                    value_bytes: 1000,
                },
                0,
            )
            .await?;
        let (endpoints, flags) = (
            servers.endpoints()?,
            format!("-retry -connections=3 {flags}"),
        );
        if flags.contains(TEAM) && !limit_team(&endpoints[0]).await? {
            continue;
        }
        let flood = run(&flags, duration + 2 * Setup::WARM_UP, &endpoints);
        let quiet = async {
            tokio::time::sleep(Setup::WARM_UP).await;
            let gets = format!("{puts} -call=get");
            tokio::try_join!(
                run(&puts, duration, &endpoints),
                run(&gets, duration, &endpoints)
            )
        };
        let ([calls, seconds, _], ([.., p99], [.., get_p99])) = tokio::try_join!(flood, quiet)?;
        figures.add(
            format!("flood of {name}, rate"),
            Unit::PerSecond,
            calls / seconds,
        );
        figures.add(format!("flood of {name}, quiet p99"), Unit::Millis, p99);
        figures.add(
            format!("flood of {name}, quiet get p99"),
            Unit::Millis,
            get_p99,
        );
    }
    Ok(figures)
}

/// Sets a quota on the `TEAM` prefix. Returns false if the store doesn't support prefix quotas.
async fn limit_team(endpoint: &str) -> Result<bool> {
    let request = QuotaSetRequest {
        prefix: TEAM.into(),
        limit_bytes: 16 << 20,
    };
    let mut teams = TeamsClient::new(dial::lazily(&Endpoint::from_shared(format!(
        "http://{endpoint}"
    ))?));
    match teams.quota_set(request).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(false),
        outcome => Ok(outcome.map(|_| true)?),
    }
}
