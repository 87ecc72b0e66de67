//! Keeps a client's endpoints in step with the cluster's member list.

use super::calls::cluster;
use super::connection::Connection;
use super::endpoint::address;
use super::error::ClientError;
use super::retry::{Client, Repeat};
use futures_util::future::join_all;
use quorate_base::env::network::without_security;
use quorate_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout_at};

/// How often the list is read.
pub(super) const PERIOD: Duration = Duration::from_secs(5);
/// A learner of etcd rejects this request, and a member that is behind can't answer it.
const CURRENT_LIST: MemberListRequest = MemberListRequest { linearizable: true };

impl Client {
    /// Also uses the members that join later, and stops using those that are removed. So the client outlives the machines that
    /// it was configured with. Call this last, and inside a Tokio runtime. The task ends with the client's last clone.
    #[must_use]
    pub fn following_members(self) -> Self {
        let mut client = self.with_dialer(|it| it.has_alternatives = true);
        let mut task = JoinSet::new();
        task.spawn(Box::pin(client.clone().follow()));
        client.follower = Some(Arc::new(task));
        client
    }

    async fn follow(self) {
        let is_secure = |address: &str| without_security(address).is_some();
        let needs_tls = self.connections().iter().any(|it| is_secure(&it.address));
        let mut before = BTreeSet::new();
        loop {
            if let Ok(list) = self.member_list(CURRENT_LIST).await {
                let urls = list.members.iter().flat_map(|it| &it.client_ur_ls);
                let listed = urls.filter_map(|it| address(it).ok());
                let listed = BTreeSet::from_iter(listed.filter(|it| is_secure(it) || !needs_tls));
                self.update_endpoints(&before, &listed, cluster_id(&list))
                    .await;
                before = listed;
            }
            sleep(PERIOD).await;
        }
    }

    /// An endpoint that no list has had stays, because it may be a load balancer or another name for a member.
    async fn update_endpoints(
        &self,
        before: &BTreeSet<String>,
        listed: &BTreeSet<String>,
        cluster: u64,
    ) {
        let current = self.connections();
        let is_new = |address: &&String| current.iter().all(|it| it.address != **address);
        // Members advertise `localhost` by default, and on the client's machine that can be another cluster.
        let added = listed.iter().filter(is_new).map(async |address| {
            let connection = Connection::new(address, &self.dialer);
            let list = self.list_at(&connection).await.ok()?;
            (cluster_id(&list) == cluster).then_some(connection)
        });
        let added = join_all(added).await.into_iter().flatten();
        let stays =
            |it: &&Arc<Connection>| listed.contains(&it.address) || !before.contains(&it.address);
        let next: Arc<[_]> = current.iter().filter(stays).cloned().chain(added).collect();
        if !next.is_empty() {
            *self.connections.lock() = next;
        }
    }

    /// Asks one endpoint. It gets the current token, but never the password.
    async fn list_at(
        &self,
        connection: &Arc<Connection>,
    ) -> Result<MemberListResponse, ClientError> {
        let identity = self.identity().await?;
        if !connection.test().await {
            return Err(ClientError::TimedOut);
        }
        let (alone, deadline) = (self.with_only(connection), self.deadline());
        let send = |channel, request| async move { cluster(channel).member_list(request).await };
        let asked = alone.tries(
            Repeat::UnlessSent,
            &CURRENT_LIST,
            &send,
            &identity,
            deadline,
        );
        timeout_at(deadline, asked)
            .await
            .unwrap_or(Err(ClientError::TimedOut))
    }
}

fn cluster_id(list: &MemberListResponse) -> u64 {
    list.header.as_ref().map_or(0, |it| it.cluster_id)
}
