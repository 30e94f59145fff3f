//! Bootstrap tokens: made, listed, taken away.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine_config::{Bundle, ComponentSource, MachineConfig};
use machine_node::kube::tokens::{TokenError, TokenSeen};
use machine_pki::{Secret, inspect_der, random_token};
use machine_plan::render::{BootstrapToken, TOKEN_LIFETIME, is_token_id};
use machined_proto::v1;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tonic::Status;

use super::NodeControl;

fn status(error: TokenError) -> Status {
    let message = error.to_string();
    match error {
        TokenError::Exists(_) => Status::already_exists(message),
        TokenError::Unknown(_) => Status::not_found(message),
        TokenError::Cluster { .. } => Status::unavailable(message),
    }
}

/// The token asked for, if it may be made here.
pub(super) fn asked(
    bundle: &Bundle,
    request: v1::CreateTokenRequest,
    now: SystemTime,
) -> Result<BootstrapToken, Status> {
    control_plane(bundle)?;
    let expires = match (request.never_expires, request.lifetime_seconds) {
        (true, 0) => None,
        (true, _) => {
            return Err(Status::invalid_argument(
                "lifetime_seconds and never_expires exclude each other",
            ));
        }
        (false, 0) => Some(now + TOKEN_LIFETIME),
        (false, seconds) => Some(now + Duration::from_secs(seconds.into())),
    };
    let token = if request.token.is_empty() {
        random_token().map_err(|e| Status::internal(machine_node::error::chain(&e)))?
    } else {
        Secret::new(request.token)
    };
    let (description, usages) = (request.description, &request.usages);
    BootstrapToken::new(token, expires, description, usages, request.groups)
        .map_err(|fault| Status::invalid_argument(fault.to_string()))
}

/// Makes it; when this returns, the cluster keeps it.
pub(super) async fn create(
    control: &dyn NodeControl,
    bundle: &Bundle,
    token: &BootstrapToken,
) -> Result<v1::CreateTokenResponse, Status> {
    // First what may fail without having done anything.
    let ca_hashes = ca_hashes(bundle)?;
    control
        .create_token(token.id().to_owned(), token.object())
        .await
        .map_err(status)?;
    Ok(v1::CreateTokenResponse {
        token: token.token().expose().to_owned(),
        expires_ms: token.expires().map_or(0, written),
        endpoint: bundle.config.control_plane_endpoint().to_string(),
        ca_hashes,
        usages: token
            .usages()
            .iter()
            .map(|usage| (*usage).to_owned())
            .collect(),
        groups: token.groups().to_vec(),
        warnings: missed(&bundle.config),
    })
}

/// What a node that this agent does not run on misses of the cluster.
fn missed(config: &MachineConfig) -> Vec<String> {
    let mut missed = Vec::new();
    if *config.component_source() == ComponentSource::Embedded {
        missed.push(
            "cluster.image is embedded: a node without this system's image has no kube-proxy, and reaches no service"
                .to_owned(),
        );
    }
    if config.network_addon().is_built_in() {
        missed.push(
            "cluster.networkAddon is the built-in bridge: a node without this agent has no pod network, and is not \
             Ready until somebody gives it one"
                .to_owned(),
        );
    }
    missed
}

/// Those that the cluster has.
pub(super) async fn list(
    control: &dyn NodeControl,
    bundle: &Bundle,
) -> Result<v1::ListTokensResponse, Status> {
    control_plane(bundle)?;
    let tokens = control.tokens().await.map_err(status)?;
    Ok(v1::ListTokensResponse {
        tokens: tokens.into_iter().map(shown).collect(),
    })
}

/// Takes one away; when this returns, it opens nothing any more.
pub(super) async fn delete(
    control: &dyn NodeControl,
    bundle: &Bundle,
    id: &str,
) -> Result<(), Status> {
    control_plane(bundle)?;
    // Also of a whole token, which is not to be repeated.
    if !is_token_id(id) {
        return Err(Status::invalid_argument(
            "a token's id is its first six characters, of a-z and 0-9",
        ));
    }
    control.delete_token(id.to_owned()).await.map_err(status)
}

/// How the audit log calls it.
pub(super) fn object(id: &str) -> String {
    if is_token_id(id) {
        format!("token {id}")
    } else {
        "token".to_owned()
    }
}

fn control_plane(bundle: &Bundle) -> Result<(), Status> {
    if bundle.config.role().is_control_plane() {
        Ok(())
    } else {
        Err(Status::failed_precondition(
            "only a control plane machine has to do with tokens: ask a control plane machine",
        ))
    }
}

/// What kubeadm pins: the public key of each certificate that vouches for the cluster's API.
fn ca_hashes(bundle: &Bundle) -> Result<Vec<String>, Status> {
    let secrets = bundle.secrets.as_ref();
    let authority = secrets.and_then(|secrets| secrets.kubernetes_ca.as_ref());
    let pem = authority.map(|authority| authority.certificate.as_str());
    let pem =
        pem.ok_or_else(|| Status::failed_precondition("the cluster's secrets are not here"))?;
    let unreadable = || Status::internal("the Kubernetes authority's certificate cannot be read");
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .map(|certificate| {
            let certificate = certificate.map_err(|_| unreadable())?;
            let facts = inspect_der(&certificate).map_err(|_| unreadable())?;
            Ok(format!("sha256:{}", facts.spki_sha256))
        })
        .collect()
}

/// As the Secret has it: in whole seconds.
fn written(expires: SystemTime) -> i64 {
    let since = expires.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).map_or(i64::MAX, |seconds| seconds.saturating_mul(1000))
}

fn shown(token: TokenSeen) -> v1::Token {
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
