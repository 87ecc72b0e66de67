//! Sets, fills and removes quotas on key prefixes. A member's hash includes how much of each quota is used, so the
//! hashes differ if any member counts differently.
//!
//! Only this client's own prefixes can fill up. The other judges treat its writes as those of an unknown client.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use lab_judges::workload::DEADLINE;
use lab_runs::caller::Caller;
use lab_runs::dial;
use lab_runs::member_client::MemberClient;
use lab_runs::workload::client::ClientContext;
use quorate_base::types::prefix_end;
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use quorate_proto::quorate::teams_client::TeamsClient;
use quorate_proto::quorate::{QuotaRemoveRequest, QuotaSetRequest};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;

const PAUSE: Duration = Duration::from_millis(300);
/// The first letters of the other clients' keys.
const OTHERS: &[u8] = b"/abcklprsuw";

/// Acts until the run is over.
pub(super) async fn work(mut context: ClientContext) {
    let mut random = context.random("quota-client");
    while context.sleep(Instant::now() + PAUSE).await {
        // Faults and full quotas make these calls fail.
        drop(timeout(2 * DEADLINE, act(&context, &mut random)).await);
    }
}

async fn act(context: &ClientContext, random: &mut StdRng) -> Result<()> {
    let members = context.members.all();
    let (_, url) = members.choose(random).context("no members")?;
    let channel = dial::lazily(&Endpoint::from_shared(url.clone())?.timeout(DEADLINE));
    let mut teams = TeamsClient::with_interceptor(channel, Caller::default());
    let mut client = MemberClient::open(url, DEADLINE)?;
    let own = format!("quota/{}/", random.random_range(0..2));
    let (prefix, limit_bytes) = match OTHERS.choose(random).filter(|_| random.random()) {
        Some(letter) => (Bytes::from(vec![*letter]), u64::MAX),
        None => (own.clone().into(), random.random_range(1..20_000)),
    };
    match random.random_range(0..10) {
        0..3 => {
            let request = QuotaSetRequest {
                prefix,
                limit_bytes,
            };
            teams.quota_set(request).await?;
        }
        3 => drop(teams.quota_remove(QuotaRemoveRequest { prefix }).await?),
        4 => {
            let request = DeleteRangeRequest {
                range_end: prefix_end(own.as_bytes()),
                key: own.into(),
                prev_kv: false,
            };
            client.kv.delete_range(request).await?;
        }
        _ => {
            let pairs = (0..random.random_range(1..4)).map(|number| {
                let value = vec![b'q'; random.random_range(0..5000)];
                (format!("{own}{number}").into(), value.into())
            });
            client.put_all(pairs.collect()).await?;
        }
    }
    Ok(())
}
