//! Reads from the temporary etcd that verifies a backup, over a Unix socket.

use std::path::Path;

use etcd_client::{Client, GetOptions};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::Endpoint;

use super::connection::{RequestErrorMessage, describe_error, with_timeout};

/// Returns the number of keys at `revision`, and whether `key` is among them.
pub async fn count_keys_and_check_key(
    socket: &Path,
    revision: i64,
    key: &str,
) -> Result<(i64, bool), RequestErrorMessage> {
    let socket = socket.to_owned();
    let connector = tower::service_fn(move |_: http::Uri| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    let channel = Endpoint::from_static("http://etcd")
        .connect_with_connector(connector)
        .await
        .map_err(|e| crate::error::format_error_chain(&e))?;
    let client = Client::from_channel(etcd_client::Channel::Tonic(channel), None).await;
    let mut client = client.map_err(describe_error)?;
    // Read at the snapshot's revision, because a lease may expire after the restore and delete its
    // keys.
    let all_keys = GetOptions::new()
        .with_all_keys()
        .with_count_only()
        .with_revision(revision);
    let all_keys = with_timeout(client.get("", Some(all_keys)))
        .await
        .map_err(describe_error)?;
    let single_key = GetOptions::new().with_count_only().with_revision(revision);
    let single_key = with_timeout(client.get(key, Some(single_key)))
        .await
        .map_err(describe_error)?;
    Ok((all_keys.count(), single_key.count() == 1))
}
