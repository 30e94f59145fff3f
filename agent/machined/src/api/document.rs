//! Parses and checks the configs that clients send to the API.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine_config::ConfigBundle;
use machine_plan::upgrade::minor_versions::KubernetesVersionMismatch;
use tonic::Status;

use super::convert;
use crate::clock;

/// Parses a config's YAML stream. The error lists all of its problems.
pub(super) async fn parse_config(bytes: Vec<u8>) -> Result<(String, ConfigBundle), Status> {
    if bytes.len() > machined_proto::DOCUMENT_LIMIT {
        return Err(Status::invalid_argument(format!(
            "the submitted machine config is too large: it has {} bytes, but the limit is {}",
            bytes.len(),
            machined_proto::DOCUMENT_LIMIT
        )));
    }
    run_blocking(move || {
        let bundle = machine_config::parse_and_validate(&bytes)
            .map_err(|found| convert::invalid_config_status(&found))?;
        let text = String::from_utf8(bytes)
            .map_err(|_| Status::invalid_argument("the config is not valid UTF-8"))?;
        Ok((text, bundle))
    })
    .await?
}

/// Rejects a config that would leave the machine without a valid certificate for its API.
pub(super) fn check_config_gives_api_certificate(
    bundle: &ConfigBundle,
    now: SystemTime,
) -> Result<(), Status> {
    let Some(secrets) = &bundle.secrets else {
        return Err(convert::config_field_conflict_status(
            "machineCA",
            "the config has no machine CA, so no client could connect to the machine again".into(),
            "append the ClusterSecrets document",
        ));
    };
    if bundle.config.role().holds_ca_keys() {
        return Ok(());
    }
    // Use at least the time from which the secrets are valid, because a clock that is behind is
    // advanced to that time.
    let valid_from = clock::certificates_valid_from(secrets).and_then(|ms| u64::try_from(ms).ok());
    let valid_from = valid_from.and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)));
    let now = valid_from.map_or(now, |valid_from| valid_from.max(now));
    let why = match &secrets.machine_identity {
        None => {
            "the machine identity is missing, so the worker's machine API would have no certificate"
        }
        Some(identity) if !machine_pki::is_within_validity_period(&identity.certificate, now) => {
            "the machine identity's certificate has expired, or the machine's clock is wrong"
        }
        Some(_) => return Ok(()),
    };
    let hint = "create a new machine identity with machinectl gen config --secrets";
    Err(convert::config_field_conflict_status(
        "machineIdentity",
        why.into(),
        hint,
    ))
}

/// Rejects a Kubernetes version that this machine's image cannot run. A staged config is exempt,
/// because the next boot may use another image.
pub(super) fn reject_unsupported_kubernetes(
    mismatch: Option<KubernetesVersionMismatch>,
) -> Result<(), Status> {
    mismatch.map_or(
        Ok(()),
        |KubernetesVersionMismatch {
             reason: why,
             suggested_version: instead,
         }| {
            let hint = format!(
                "specify Kubernetes {instead}, or use --mode staged if the machine will boot \
                 another image next"
            );
            Err(convert::config_field_conflict_status(
                "cluster.kubernetesVersion",
                why,
                &hint,
            ))
        },
    )
}

/// Runs file I/O or a long computation on a blocking thread, so that it does not stall other
/// requests.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|e| Status::internal(format!("a background task failed: {e}")))
}
