//! Generates an admin kubeconfig with a new client certificate for each call.

use std::time::{Duration, SystemTime};

use machine_config::{ConfigBundle, Role};
use machine_pki::{CaKind, CertificateAuthority, LeafCertificateSpec, Secret, TlsUsage};
use tonic::Status;

/// The certificate lifetime if the request specifies 0: one year, as in kubeadm.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// The minimum and maximum certificate lifetime. A shorter certificate could expire before it is
/// used, and a longer one would outlive the CA.
const LIFETIME_LIMITS: (Duration, Duration) = (
    Duration::from_secs(600),
    Duration::from_secs(10 * 365 * 24 * 3600),
);

/// The user name in the certificate and the kubeconfig, the same as in kubeadm.
const ADMIN_USER: &str = "kubernetes-admin";

/// The Kubernetes minor version from which kubeadm puts admins in `kubeadm:cluster-admins`, whose
/// rights come from a role binding, instead of `system:masters`, which bypasses authorization.
const CLUSTER_ADMINS_SINCE: u16 = 29;

/// Returns the requested certificate lifetime, or the default if `seconds` is 0.
pub(super) fn certificate_lifetime_or_default(seconds: u32) -> Duration {
    match seconds {
        0 => DEFAULT_LIFETIME,
        seconds => Duration::from_secs(seconds.into()),
    }
}

pub(super) fn generate_kubeconfig(
    bundle: &ConfigBundle,
    lifetime_seconds: u32,
    now: SystemTime,
) -> Result<Secret, Status> {
    let lifetime = certificate_lifetime_or_default(lifetime_seconds);
    if lifetime < LIFETIME_LIMITS.0 || lifetime > LIFETIME_LIMITS.1 {
        return Err(Status::invalid_argument(format!(
            "invalid lifetime for the kubeconfig's certificate: lifetime_seconds is \
             {lifetime_seconds}; it must be between {} and {}, or 0 for one year",
            LIFETIME_LIMITS.0.as_secs(),
            LIFETIME_LIMITS.1.as_secs()
        )));
    }
    let config = &bundle.config;
    if config.role() != Role::ControlPlane {
        return Err(Status::failed_precondition(
            "this machine cannot generate a kubeconfig: send the request to a control plane machine",
        ));
    }
    let pair = bundle
        .secrets
        .as_ref()
        .and_then(|secrets| secrets.kubernetes_ca.as_ref());
    let (ca, key) = pair
        .and_then(|pair| Some((pair, pair.key.as_ref()?)))
        .ok_or_else(|| {
            Status::failed_precondition(
                "cannot generate a kubeconfig: this machine does not have the private key of the \
                 Kubernetes CA",
            )
        })?;
    let group = if config
        .effective_kubernetes_version()
        .is_at_least_minor(CLUSTER_ADMINS_SINCE)
    {
        "kubeadm:cluster-admins"
    } else {
        "system:masters"
    };
    let request = LeafCertificateSpec {
        common_name: ADMIN_USER.to_owned(),
        organizations: vec![group.to_owned()],
        usage: TlsUsage::Client,
        dns: [].into(),
        ips: [].into(),
        lifetime,
    };
    let issued = CertificateAuthority::from_pem(CaKind::Kubernetes, &ca.issuing_certificate, key)
        .map(|authority| authority.with_cross_certificates(&ca.history.cross_certificates))
        .and_then(|authority| authority.issue(&request, now))
        .map_err(|e| Status::internal(machine_node::error::format_error_chain(&e)))?;
    Ok(machine_plan::render::client_cert_kubeconfig(
        config.cluster_name(),
        &config.control_plane_endpoint().url(),
        ca.trust_bundle().as_pem(),
        ADMIN_USER,
        &issued.certificate_pem,
        &issued.key,
    ))
}
