//! Documents on their way in.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine_config::Bundle;
use machine_plan::minors::Misfit;
use tonic::Status;

use super::convert;
use crate::clock;

/// Reads a document stream, or says every problem of it.
pub(super) async fn read(bytes: Vec<u8>) -> Result<(String, Bundle), Status> {
    if bytes.len() > machined_proto::DOCUMENT_LIMIT {
        return Err(Status::invalid_argument(format!(
            "the document has {} bytes, more than {}",
            bytes.len(),
            machined_proto::DOCUMENT_LIMIT
        )));
    }
    blocking(move || {
        let bundle = machine_config::read(&bytes).map_err(|found| convert::problems(&found))?;
        let text = String::from_utf8(bytes)
            .map_err(|_| Status::invalid_argument("the document is not UTF-8"))?;
        Ok((text, bundle))
    })
    .await?
}

/// Refuses a document that would leave the machine without a way to show who it is.
pub(super) fn reachable(bundle: &Bundle, now: SystemTime) -> Result<(), Status> {
    let Some(secrets) = &bundle.secrets else {
        return Err(convert::conflict(
            "machineCA",
            "the stream has no machine authority: nobody could reach the machine again".into(),
            "append the ClusterSecrets document",
        ));
    };
    if bundle.config.role().holds_keys() {
        return Ok(());
    }
    // By then at the latest, for the clock is set to it where it is behind.
    let begun = clock::begun(secrets).and_then(|ms| u64::try_from(ms).ok());
    let begun = begun.and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)));
    let now = begun.map_or(now, |begun| begun.max(now));
    let why = match &secrets.machine_identity {
        None => "is missing: the worker's machine API could not show who it is",
        Some(identity) if !machine_pki::is_current(&identity.certificate, now) => {
            "has expired, or the machine's clock is wrong"
        }
        Some(_) => return Ok(()),
    };
    let hint = "machinectl gen config --secrets makes a new one";
    Err(convert::conflict("machineIdentity", why.into(), hint))
}

/// Refuses a Kubernetes that this machine would not run. What is staged may be for another image, which the
/// next boot brings.
pub(super) fn fits_image(misfit: Option<Misfit>) -> Result<(), Status> {
    misfit.map_or(Ok(()), |Misfit { why, instead }| {
        let hint =
            format!("say {instead}; for a machine that boots another image next: --mode staged");
        Err(convert::conflict("cluster.kubernetesVersion", why, &hint))
    })
}

/// File work and long computations, off the thread that serves everybody.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| Status::internal(format!("the work did not end: {e}")))
}
