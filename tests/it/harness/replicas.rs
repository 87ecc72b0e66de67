//! Test clusters with replicas.

use super::{Cluster, client_address, eventually};
use quorate::proto::etcdserverpb::MemberListRequest;
use quorate::proto::quorate::members_client::MembersClient;
use quorate::proto::quorate::{AddReplicaRequest, RolesResponse};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::transport::Channel;

impl Cluster {
    /// Members 0 to 2 vote, and the rest are replicas that serve.
    pub async fn with_replicas(replicas: usize, replace_after: Duration) -> Self {
        let mut cluster = Self::new(3 + replicas);
        (cluster.initial_members, cluster.replace_after) = (3, replace_after);
        (0..3).for_each(|number| cluster.start(number));
        cluster.put(0, "first", "1").await;
        for number in 3..3 + replicas {
            cluster.add_replica(number).await;
            cluster.start_joining(number, &Vec::from_iter(0..number));
            cluster.put(number, "first", "1").await;
        }
        cluster
    }

    pub fn members_api(&self, number: usize) -> MembersClient<Channel> {
        MembersClient::new(self.channel(client_address(number)))
    }

    /// Adds member `number` through member 0, without starting it.
    pub async fn add_replica(&self, number: usize) {
        let peer_urls = vec![self.peer_url(number)];
        eventually("an added replica", async || {
            let request = AddReplicaRequest {
                peer_urls: peer_urls.clone(),
            };
            match self.members_api(0).add_replica(request).await {
                // An election has hidden the outcome of an earlier attempt.
                Err(status) => status.message().contains("already exists").then_some(()),
                Ok(_) => Some(()),
            }
        })
        .await;
    }

    pub async fn roles(&self, asked: usize) -> RolesResponse {
        let request = MemberListRequest { linearizable: true };
        let roles = async || self.members_api(asked).roles(request).await.ok();
        eventually("the roles", roles).await.into_inner()
    }

    /// Waits until each of these members knows that they, and no others, vote in Raft.
    pub async fn voters_become(&self, numbers: &[usize]) {
        eventually(&format!("the voters {numbers:?}"), async || {
            let mut seen = Vec::new();
            for number in numbers {
                seen.push(self.glance(*number).await?);
            }
            let ids = BTreeSet::from_iter(seen.iter().map(|it| it.member_id));
            seen.iter()
                .all(|it| it.voters.iter().eq(&ids))
                .then_some(())
        })
        .await;
    }

    /// Stops a member so that the others don't hear of it. It stays cut off.
    pub fn kill(&mut self, number: usize) {
        self.cuts.cut_off(number);
        self.stop(number);
    }
}
