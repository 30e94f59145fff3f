//! Streams a snapshot of the etcd database from a voting member.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_plan::membership::to_copy;
use machine_plan::observed::Probe;

use super::link::{at_member, limited};
use super::{EtcdClient, address};

impl EtcdClient {
    /// Streams a snapshot from a voter. Each item is a chunk of the file and the number of bytes
    /// that remain.
    pub async fn snapshot(
        &self,
        at: &BTreeSet<IpAddr>,
        own_url: Option<&str>,
    ) -> Result<BoxStream<'static, Result<(Vec<u8>, u64), String>>, String> {
        let members = match self.members(at).await {
            Probe::Seen(members) => members,
            Probe::Unreadable(why) => return Err(format!("no etcd member responds: {why}")),
            Probe::Absent => return Err("no etcd member is known".to_owned()),
        };
        let chosen = to_copy(&members, own_url);
        let ip = chosen.and_then(address).ok_or("no voting etcd member responds")?;
        let mut client = self.connect(ip).await?;
        let stream = limited(client.snapshot()).await;
        let stream = stream.map_err(|e| at_member(ip, e))?;
        // The stream owns the client, because dropping the client closes the connection.
        Ok(futures_util::stream::try_unfold(
            (client, stream),
            move |(client, mut stream)| async move {
                let part = limited(stream.message()).await;
                let part = part.map_err(|e| at_member(ip, e))?;
                Ok(part.map(|part| {
                    let parts = (part.blob().to_vec(), part.remaining_bytes());
                    (parts, (client, stream))
                }))
            },
        )
        .boxed())
    }
}
