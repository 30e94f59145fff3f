//! Reads from the temporary etcd that verifies a backup, over a Unix socket.

use std::path::Path;

use etcd_client::{Client, GetOptions};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::Endpoint;

use super::connection::with_timeout;
use crate::etcd::EtcdError;

/// Returns the number of keys at `revision`, and whether `key` is among them.
pub async fn count_keys_and_check_key_exists(
    socket: &Path,
    revision: i64,
    key: &str,
) -> Result<(i64, bool), EtcdError> {
    let socket = socket.to_owned();
    let connector = tower::service_fn(move |_: http::Uri| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    let channel = Endpoint::from_static("http://etcd")
        .connect_with_connector(connector)
        .await
        .map_err(EtcdError::Transport)?;
    let client = Client::from_channel(etcd_client::Channel::Tonic(channel), None).await;
    let mut client = client?;
    // Read at the snapshot's revision, because a lease may expire after the restore and delete its
    // keys.
    let all_keys = GetOptions::new()
        .with_all_keys()
        .with_count_only()
        .with_revision(revision);
    let all_keys = with_timeout(client.get("", Some(all_keys))).await?;
    let single_key = GetOptions::new().with_count_only().with_revision(revision);
    let single_key = with_timeout(client.get(key, Some(single_key))).await?;
    Ok((all_keys.count(), single_key.count() == 1))
}
