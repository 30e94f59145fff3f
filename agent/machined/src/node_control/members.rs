//! Implements the API's actions on etcd members: list, remove, move leadership, disarm alarms,
//! compact and defragment.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::etcd::cluster::{self, EtcdClient};
use machine_plan::etcd_health::ObservedEtcdCluster;
use machine_plan::membership::{EtcdMember, MemberId};

use super::RealNodeControl;
use crate::api::control::EtcdMemberControl;

impl EtcdMemberControl for RealNodeControl {
    fn list_members(&self) -> BoxFuture<'_, Result<Vec<EtcdMember>, String>> {
        async { self.list_members_at(self.known_member_addresses()?).await }.boxed()
    }

    fn list_members_via_peer(&self) -> BoxFuture<'_, Result<Vec<EtcdMember>, String>> {
        self.list_members_via_others().boxed()
    }

    fn remove_member(&self, id: MemberId, name: String) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let removed = self.remove_member_with_retry((id, &name)).await;
            self.wake.wake();
            removed
        }
        .boxed()
    }

    fn forfeit_leadership(&self) -> BoxFuture<'_, Result<Option<String>, String>> {
        async {
            match self.local_member_ip_and_peer_url() {
                Some((own, own_url)) => {
                    EtcdClient::default()
                        .transfer_leadership(own, &own_url, true)
                        .await
                }
                None => Ok(None),
            }
        }
        .boxed()
    }

    fn replace_leader(&self, member: EtcdMember) -> BoxFuture<'_, Result<Option<String>, String>> {
        async move {
            let ip = cluster::member_address(&member).ok_or(
                "cannot transfer etcd leadership: the etcd leader's IP address is unknown",
            )?;
            let url = member.peer_urls.first().map_or("", String::as_str);
            EtcdClient::default()
                .transfer_leadership(ip, url, false)
                .await
        }
        .boxed()
    }

    fn observe_etcd(&self) -> BoxFuture<'_, Result<ObservedEtcdCluster, String>> {
        self.observe_etcd().boxed()
    }

    fn disarm_alarm(&self, id: MemberId, alarm: String) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let addresses = self.known_member_addresses()?;
            EtcdClient::default()
                .disarm_alarm(&addresses, id, &alarm)
                .await
        }
        .boxed()
    }

    fn compact(&self) -> BoxFuture<'_, Result<i64, String>> {
        async {
            EtcdClient::default()
                .compact(&self.known_member_addresses()?)
                .await
        }
        .boxed()
    }

    fn defragment(&self, member: EtcdMember) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let ip = cluster::member_address(&member)
                .ok_or("the IP address of the etcd member to defragment is unknown")?;
            EtcdClient::default().defragment(ip).await
        }
        .boxed()
    }
}
