//! Creates, lists and deletes the bootstrap tokens with which nodes join the cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine_config::{ComponentImageSource, ConfigBundle, MachineConfig};
use machine_node::kube::tokens::{BootstrapTokenInfo, TokenError};
use machine_pki::{Secret, inspect_certificate_der, random_bootstrap_token};
use machine_plan::render::{BOOTSTRAP_TOKEN_LIFETIME, BootstrapToken, is_token_id};
use machined_proto::v1;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tonic::Status;

use super::NodeControl;

fn to_status(error: TokenError) -> Status {
    let message = error.to_string();
    match error {
        TokenError::Exists(_) => Status::already_exists(message),
        TokenError::Unknown(_) => Status::not_found(message),
        TokenError::Cluster { .. } => Status::unavailable(message),
    }
}

/// Validates a `CreateToken` request and builds the token, with a random value if the request has
/// none. Fails on a worker.
pub(super) fn token_from_request(
    bundle: &ConfigBundle,
    request: v1::CreateTokenRequest,
    now: SystemTime,
) -> Result<BootstrapToken, Status> {
    require_control_plane(bundle)?;
    let expires = match (request.never_expires, request.lifetime_seconds) {
        (true, 0) => None,
        (true, _) => {
            return Err(Status::invalid_argument(
                "a bootstrap token's lifetime_seconds and never_expires are mutually exclusive",
            ));
        }
        (false, 0) => Some(now + BOOTSTRAP_TOKEN_LIFETIME),
        (false, seconds) => Some(now + Duration::from_secs(seconds.into())),
    };
    let token = if request.token.is_empty() {
        random_bootstrap_token()
            .map_err(|e| Status::internal(machine_node::error::format_error_chain(&e)))?
    } else {
        Secret::new(request.token)
    };
    let (description, usages) = (request.description, &request.usages);
    BootstrapToken::new(token, expires, description, usages, request.groups)
        .map_err(|problem| Status::invalid_argument(problem.to_string()))
}

/// Creates the bootstrap token. On success, the token is stored in the cluster.
pub(super) async fn create_bootstrap_token(
    control: &dyn NodeControl,
    bundle: &ConfigBundle,
    token: &BootstrapToken,
) -> Result<v1::CreateTokenResponse, Status> {
    // Do this first, so that a failure leaves no token behind.
    let ca_hashes = ca_hashes(bundle)?;
    control
        .create_token(token.id().to_owned(), token.to_secret_object())
        .await
        .map_err(to_status)?;
    Ok(v1::CreateTokenResponse {
        token: token.token().expose().to_owned(),
        expires_ms: token.expires().map_or(0, expiry_ms),
        endpoint: bundle.config.control_plane_endpoint().to_string(),
        ca_hashes,
        usages: token
            .usages()
            .iter()
            .map(|usage| (*usage).to_owned())
            .collect(),
        groups: token.groups().to_vec(),
        warnings: foreign_node_warnings(&bundle.config),
    })
}

/// Returns warnings about cluster features that are unavailable to a joining node that does not run
/// machined.
fn foreign_node_warnings(config: &MachineConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    if *config.control_plane_image_source() == ComponentImageSource::Embedded {
        warnings.push(
            "cluster.image is embedded: a node that joins without the machined OS image cannot \
             run kube-proxy, so it cannot reach any Service"
                .to_owned(),
        );
    }
    if config.network_addon().is_built_in() {
        warnings.push(
            "cluster.networkAddon is the built-in bridge: a node without the machined agent has \
             no pod network, and stays NotReady until you install one"
                .to_owned(),
        );
    }
    warnings
}

/// Lists the cluster's bootstrap tokens.
pub(super) async fn list_bootstrap_tokens(
    control: &dyn NodeControl,
    bundle: &ConfigBundle,
) -> Result<v1::ListTokensResponse, Status> {
    require_control_plane(bundle)?;
    let tokens = control.list_tokens().await.map_err(to_status)?;
    Ok(v1::ListTokensResponse {
        tokens: tokens.into_iter().map(token_to_proto).collect(),
    })
}

/// Deletes a bootstrap token. On success, the token no longer authenticates.
pub(super) async fn delete_bootstrap_token(
    control: &dyn NodeControl,
    bundle: &ConfigBundle,
    id: &str,
) -> Result<(), Status> {
    require_control_plane(bundle)?;
    // The message does not quote `id`, because the caller may have passed a whole token, which is
    // secret.
    if !is_token_id(id) {
        return Err(Status::invalid_argument(
            "invalid bootstrap token ID: the ID is the first six characters of the token, all from a-z and 0-9",
        ));
    }
    control.delete_token(id.to_owned()).await.map_err(to_status)
}

/// Returns the token's name for the audit log. An invalid ID is left out.
pub(super) fn token_name_for_audit_log(id: &str) -> String {
    if is_token_id(id) {
        format!("token {id}")
    } else {
        "token".to_owned()
    }
}

fn require_control_plane(bundle: &ConfigBundle) -> Result<(), Status> {
    if bundle.config.role().is_control_plane() {
        Ok(())
    } else {
        Err(Status::failed_precondition(
            "bootstrap tokens are managed on control planes: send the request to a control plane machine",
        ))
    }
}

/// Returns the SHA-256 hash of each Kubernetes CA certificate's public key, in the format that
/// `kubeadm join` pins.
fn ca_hashes(bundle: &ConfigBundle) -> Result<Vec<String>, Status> {
    let secrets = bundle.secrets.as_ref();
    let ca = secrets.and_then(|secrets| secrets.kubernetes_ca.as_ref());
    let pem = ca.map(|ca| ca.trust_bundle());
    let pem = pem.ok_or_else(|| {
        Status::failed_precondition(
            "cannot create a bootstrap token: this machine does not have the cluster's Kubernetes \
             CA in its secrets",
        )
    })?;
    let unreadable = || {
        Status::internal(
            "cannot create a bootstrap token: cannot parse the Kubernetes CA certificate",
        )
    };
    CertificateDer::pem_slice_iter(pem.as_pem().as_bytes())
        .map(|certificate| {
            let certificate = certificate.map_err(|_| unreadable())?;
            let facts = inspect_certificate_der(&certificate).map_err(|_| unreadable())?;
            Ok(format!("sha256:{}", facts.spki_sha256))
        })
        .collect()
}

/// Converts an expiry time to Unix milliseconds, rounded down to whole seconds as in the token's
/// Secret.
fn expiry_ms(expires: SystemTime) -> i64 {
    let since = expires.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).map_or(i64::MAX, |seconds| seconds.saturating_mul(1000))
}

fn token_to_proto(token: BootstrapTokenInfo) -> v1::Token {
    v1::Token {
        id: token.id,
        expires_ms: token.expires_ms.unwrap_or_default(),
        description: token.description,
        usages: token.usages,
        groups: token.groups,
        problem: token.problem,
    }
}

#[cfg(test)]
mod tests;
