//! Implements the API's actions on etcd members: list, remove, move leadership, disarm alarms,
//! compact and defragment.

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::etcd::cluster::{self, EtcdClient};
use machine_plan::etcd::health::ObservedEtcdCluster;
use machine_plan::etcd::health::disks::DiskMeasurement;
use machine_plan::etcd::membership::{EtcdMember, MemberId};

use super::RealNodeControl;
use crate::api::control::EtcdMemberControl;

impl EtcdMemberControl for RealNodeControl {
    fn list_members(&self) -> BoxFuture<'_, anyhow::Result<Vec<EtcdMember>>> {
        async { self.list_members_at(self.known_member_addresses()?).await }.boxed()
    }

    fn list_members_via_peer(&self) -> BoxFuture<'_, anyhow::Result<Vec<EtcdMember>>> {
        self.list_members_via_others().boxed()
    }

    fn remove_member(&self, id: MemberId, name: String) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let removed = self.remove_member_with_retry((id, &name)).await;
            self.wake.wake();
            removed
        }
        .boxed()
    }

    fn forfeit_leadership(&self) -> BoxFuture<'_, anyhow::Result<Option<String>>> {
        async {
            match self.local_member_ip_and_peer_url() {
                Some((own, own_url)) => EtcdClient::default()
                    .transfer_leadership(own, &own_url, true)
                    .await
                    .map_err(Into::into),
                None => Ok(None),
            }
        }
        .boxed()
    }

    fn replace_leader(&self, member: EtcdMember) -> BoxFuture<'_, anyhow::Result<Option<String>>> {
        async move {
            let ip = cluster::member_address(&member).context(
                "cannot transfer etcd leadership: the etcd leader's IP address is unknown",
            )?;
            let url = member.peer_urls.first().map_or("", String::as_str);
            EtcdClient::default()
                .transfer_leadership(ip, url, false)
                .await
                .map_err(Into::into)
        }
        .boxed()
    }

    fn observe_etcd(&self) -> BoxFuture<'_, anyhow::Result<ObservedEtcdCluster>> {
        self.observe_etcd().boxed()
    }

    fn measure_etcd_disks(&self, members: Vec<EtcdMember>) -> BoxFuture<'_, Vec<DiskMeasurement>> {
        async move { EtcdClient::default().measure_disks(&members).await }.boxed()
    }

    fn disarm_alarm(&self, id: MemberId, alarm: String) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let addresses = self.known_member_addresses()?;
            EtcdClient::default()
                .disarm_alarm(&addresses, id, &alarm)
                .await
                .map_err(Into::into)
        }
        .boxed()
    }

    fn compact(&self) -> BoxFuture<'_, anyhow::Result<i64>> {
        async {
            EtcdClient::default()
                .compact(&self.known_member_addresses()?)
                .await
                .map_err(Into::into)
        }
        .boxed()
    }

    fn defragment(&self, member: EtcdMember) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let ip = cluster::member_address(&member)
                .context("the IP address of the etcd member to defragment is unknown")?;
            Ok(EtcdClient::default().defragment(ip).await?)
        }
        .boxed()
    }
}
