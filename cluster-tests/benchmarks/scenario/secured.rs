//! Rows 20 and 21 in `goals.rs`: what TLS and auth add to a put and a get on a persistent connection.
//!
//! One cluster serves all measurements. It accepts plain connections and starts without auth, which gives the baseline.

use crate::connection::Connection;
use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, closed_loop};
use crate::setup::{Running, Setup};
use anyhow::Result;
use lab_runs::cluster::program::AUTO_TLS;
use lab_runs::workload::users::{CHEAP_PASSWORDS, enable_auth};

const KEYS: Keys = Keys::new(10_000);
const CLIENTS: usize = 64;
const CONNECTIONS: usize = 8;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup.start(3, &[AUTO_TLS, CHEAP_PASSWORDS]).await?;
    servers.fill(KEYS, 0).await?;
    let plain = costs(setup, &mut servers, false, None).await?;
    let tls = costs(setup, &mut servers, true, None).await?;
    let leader = servers.address(servers.leader)?;
    let token = enable_auth(&format!("http://{leader}")).await?;
    let users = costs(setup, &mut servers, true, Some(&token)).await?;
    for (at, call) in CALLS.iter().enumerate() {
        let ways = [
            ("plain", plain),
            ("by TLS", tls),
            ("by TLS, of a user", users),
        ];
        for (way, costs) in ways {
            let name = format!("{} {way}, servers", call.name());
            figures.add(name, Unit::Micros, costs[at]);
        }
        let name = format!("{}, TLS and a user to plain", call.name());
        figures.add(name, Unit::Ratio, users[at] / plain[at]);
    }
    Ok(figures)
}

const CALLS: [Call; 2] = [Call::Put, Call::Get];

/// Processor time of all members for each call, in microseconds.
async fn costs(
    setup: &Setup,
    servers: &mut Running,
    secured: bool,
    token: Option<&str>,
) -> Result<[f64; 2]> {
    let mut costs = [0.0; 2];
    for (call, cost) in CALLS.into_iter().zip(&mut costs) {
        let mut connections = Vec::new();
        for node in servers.leader_first().into_iter().cycle().take(CONNECTIONS) {
            let address = servers.address(node)?;
            let connection = match secured {
                true => Connection::dial_secured(&address).await?,
                false => Connection::dial(&address).await?,
            };
            connections.push(match token {
                Some(token) => connection.with_token(token)?,
                None => connection,
            });
        }
        let callers = KvCaller::many(&connections, call, KEYS, CLIENTS);
        let (callers, _) = closed_loop(callers, Setup::WARM_UP).await?;
        let (_, measured) = servers.measured(callers, setup.duration).await?;
        *cost = measured.servers_us;
    }
    Ok(costs)
}
