//! Implements the API's actions on etcd members: list, remove, move leadership, disarm alarms,
//! compact and defragment.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::etcd::cluster::{self, EtcdClient};
use machine_plan::etcd_health::EtcdSeen;
use machine_plan::membership::{Member, MemberId};

use super::NodeControl;
use crate::api::control::Members;

impl Members for NodeControl {
    fn members(&self) -> BoxFuture<'_, Result<Vec<Member>, String>> {
        async { self.listed(self.voters()?).await }.boxed()
    }

    fn members_elsewhere(&self) -> BoxFuture<'_, Result<Vec<Member>, String>> {
        self.listed_elsewhere().boxed()
    }

    fn remove_member(&self, id: MemberId, name: String) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let removed = self.take_out((id, &name)).await;
            self.wake.wake();
            removed
        }
        .boxed()
    }

    fn forfeit(&self) -> BoxFuture<'_, Result<Option<String>, String>> {
        async {
            match self.own_member() {
                Some((own, own_url)) => EtcdClient::default().forfeit(own, &own_url, true).await,
                None => Ok(None),
            }
        }
        .boxed()
    }

    fn replace_leader(&self, member: Member) -> BoxFuture<'_, Result<Option<String>, String>> {
        async move {
            let ip = cluster::address(&member).ok_or("the etcd leader's IP address is unknown")?;
            let url = member.peer_urls.first().map_or("", String::as_str);
            EtcdClient::default().forfeit(ip, url, false).await
        }
        .boxed()
    }

    fn etcd(&self) -> BoxFuture<'_, Result<EtcdSeen, String>> {
        self.etcd_seen().boxed()
    }

    fn disarm(&self, id: MemberId, alarm: String) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let at = self.voters()?;
            EtcdClient::default().disarm(&at, id, &alarm).await
        }
        .boxed()
    }

    fn compact(&self) -> BoxFuture<'_, Result<i64, String>> {
        async { EtcdClient::default().compact(&self.voters()?).await }.boxed()
    }

    fn defragment(&self, member: Member) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let ip = cluster::address(&member).ok_or("the etcd member's IP address is unknown")?;
            EtcdClient::default().defragment(ip).await
        }
        .boxed()
    }
}
