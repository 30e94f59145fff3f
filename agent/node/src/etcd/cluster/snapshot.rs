//! A copy of all that etcd keeps.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_plan::membership::to_copy;
use machine_plan::observed::Probe;

use super::link::{at_member, limited};
use super::{EtcdClient, address};

impl EtcdClient {
    /// All of the data: parts of the file, and how much is still to come.
    pub async fn snapshot(
        &self,
        at: &BTreeSet<IpAddr>,
        own_url: Option<&str>,
    ) -> Result<BoxStream<'static, Result<(Vec<u8>, u64), String>>, String> {
        let members = match self.members(at).await {
            Probe::Seen(members) => members,
            Probe::Unreadable(why) => return Err(format!("no member of etcd answers: {why}")),
            Probe::Absent => return Err("no member of etcd is known".to_owned()),
        };
        let chosen = to_copy(&members, own_url);
        let ip = chosen.and_then(address).ok_or("no voter of etcd answers")?;
        let mut client = self.connect(ip).await?;
        let stream = limited(client.snapshot()).await;
        let stream = stream.map_err(|e| at_member(ip, e))?;
        // The client goes along: its connection ends with it.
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
