//! Downloads an etcd snapshot from a machine, and verifies its checksum.

use std::time::{Duration, Instant};

use machine_plan::etcd::snapshot::SnapshotChecksumVerifier;
use machined_proto::v1::EtcdSnapshotResponse;
use tonic::Streaming;

use crate::client::connection::ApiConnection;
use crate::failure::Failure;
use crate::output::MIB;
use crate::time;

/// How often the progress of a snapshot download is printed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Receives a snapshot stream and passes each chunk to `write`. Returns the size and SHA-256
/// digest, or an error if the snapshot is incomplete.
pub(crate) async fn receive_snapshot(
    chunk_timeout: Duration,
    link: &ApiConnection,
    verb: &str,
    mut stream: Streaming<EtcdSnapshotResponse>,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(u64, String), Failure> {
    let (mut checked, mut last_report) = (SnapshotChecksumVerifier::default(), Instant::now());
    loop {
        let part = tokio::time::timeout(chunk_timeout, stream.message()).await;
        let part = part.map_err(|_| {
            let waited = time::format_duration(chunk_timeout);
            Failure::unreachable(format!(
                "{}: {verb}: the etcd snapshot download stalled: no data received for {waited}",
                link.target()
            ))
        })?;
        let Some(part) = part.map_err(|status| link.grpc_status_to_failure(verb, &status))? else {
            break;
        };
        checked.hash_chunk(&part.blob);
        write(&part.blob)?;
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            let all = checked.size() + part.remaining_bytes;
            let (received_mib, all) = (checked.size() / MIB, all.div_ceil(MIB));
            crate::tell!("received {received_mib} of {all} MiB of the etcd snapshot");
        }
    }
    let size = checked.size();
    let digest = checked.verify_and_return_sha256().map_err(|why| {
        Failure::failed(format!(
            "{}: {verb}: {why}; the download was discarded",
            link.target()
        ))
        .with_next_step("retry the etcd snapshot download, or choose another machine with -n NODE")
    })?;
    Ok((size, digest))
}
