//! The clients of one of the two clusters.

use crate::outcome::{Failure, complain};
use crate::session::Session;
use crate::session::retry::retry;
use quorate_client::Client;
use std::time::Duration;
use tokio::time::sleep;

/// The timeout for hashes and new quotas. It is long, because they can read the whole store.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1800);
/// A member that takes longer to respond is skipped.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Side {
    pub(super) client: Client,
    /// The client for writes. It prefers the member that [`writer`](super::writer) has chosen.
    pub(super) writer: Client,
    /// A client with a long timeout, for calls that read the whole store.
    pub(super) scanner: Client,
    /// One client per member.
    pub(super) members: Vec<Client>,
}

impl Side {
    pub(super) fn new(session: &Session, endpoints: &[String]) -> Result<Self, Failure> {
        let member = |endpoint: &String| {
            session.client_with_timeout(std::slice::from_ref(endpoint), MEMBER_TIMEOUT)
        };
        Ok(Self {
            client: session.client_of_all(endpoints)?,
            writer: session.client_of_all(endpoints)?,
            scanner: session.client_with_timeout(endpoints, SCAN_TIMEOUT)?,
            members: endpoints.iter().map(member).collect::<Result<_, _>>()?,
        })
    }

    /// Waits until the cluster responds, because it may still be starting.
    pub(super) async fn wait_until_up(&self) -> Result<(), Failure> {
        let known = match self.client.authenticate().await {
            Err(error) if error.is_passing() => {
                complain(&format!("waiting for the new cluster to respond ({error})"));
                retry(|| self.client.authenticate()).await
            }
            known => known,
        };
        Ok(known?)
    }

    /// Returns once no member responds.
    pub(super) async fn wait_until_stopped(&self) -> Result<(), Failure> {
        while self.client.lease_leases().await.is_ok() {
            sleep(STOP_CHECK_INTERVAL).await;
        }
        Ok(())
    }
}
