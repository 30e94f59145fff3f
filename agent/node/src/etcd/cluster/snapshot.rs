//! Streams a snapshot of the etcd database from a voting member.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_plan::etcd::membership::choose_snapshot_source;
use machine_plan::health::probe::Probe;

use super::connection::with_timeout;
use super::{EtcdClient, member_address};
use crate::etcd::EtcdError;

impl EtcdClient {
    /// Streams a snapshot from a voter. Each item is a chunk of the file and the number of bytes
    /// that remain.
    pub async fn stream_snapshot(
        &self,
        addresses: &BTreeSet<IpAddr>,
        own_url: Option<&str>,
    ) -> Result<BoxStream<'static, Result<(Vec<u8>, u64), EtcdError>>, EtcdError> {
        let members = match self.members(addresses).await {
            Probe::Seen(members) => members,
            Probe::Unreadable(why) => return Err(EtcdError::NoMemberResponds { why }),
            Probe::Absent => {
                return Err(EtcdError::NoSnapshotSource);
            }
        };
        let chosen = choose_snapshot_source(&members, own_url);
        let ip = chosen
            .and_then(member_address)
            .ok_or(EtcdError::NoVoterForSnapshot)?;
        let mut client = self.connect(ip).await?;
        let stream = with_timeout(client.snapshot()).await;
        let stream = stream.map_err(|e| EtcdError::at_member(ip, e))?;
        // The stream owns the client, because dropping the client closes the connection.
        Ok(futures_util::stream::try_unfold(
            (client, stream),
            move |(client, mut stream)| async move {
                let chunk = with_timeout(stream.message()).await;
                let chunk = chunk.map_err(|e| EtcdError::at_member(ip, e))?;
                Ok(chunk.map(|chunk| {
                    let parts = (chunk.blob().to_vec(), chunk.remaining_bytes());
                    (parts, (client, stream))
                }))
            },
        )
        .boxed())
    }
}
