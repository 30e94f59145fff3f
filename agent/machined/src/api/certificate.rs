//! Implements `SignCertificate`, which issues certificates to the cluster's other machines.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::SystemTime;

use machine_config::{ConfigBundle, MACHINE_CERT_ORGANIZATION, MachineConfig, Role};
use machine_pki::leaf::CertificateLifetime;
use machine_pki::{CaKind, LeafCertificateSpec, PkiError, TlsUsage};
use machine_plan::reconcile::observed::ObservedState;
use machine_plan::render;
use machined_proto::v1;
use tonic::Status;

use super::peer::Peer;

/// The maximum size of a CSR, in bytes. A CSR with a 16384-bit RSA key is about half this size.
const MAX_CSR_BYTES: usize = 8 * 1024;

/// Issues a certificate for the key in the caller's CSR.
///
/// Nothing else in the CSR is trusted. The subject and SANs are copied from the caller's client
/// certificate, so that no machine can impersonate another. A server certificate also gets the
/// call's source address, which the kernel has verified, unless that address is in `reserved`: an
/// address can be spoofed on the local link, and a load balancer replaces it with its own.
///
/// `bootstrapping` is whether the cluster bootstrap is still in progress. `reserved` comes from
/// [`addresses_excluded_from_sans`].
pub(super) fn sign_machine_csr(
    bundle: &ConfigBundle,
    peer: &Peer,
    request: &v1::SignCertificateRequest,
    now: SystemTime,
    bootstrapping: bool,
    reserved: &BTreeSet<IpAddr>,
) -> Result<String, Status> {
    let purpose = request.purpose();
    if purpose == v1::CertificatePurpose::Unspecified {
        let purpose = request.purpose;
        return Err(Status::invalid_argument(format!(
            "unknown certificate purpose {purpose}"
        )));
    }
    if request.csr_pem.len() > MAX_CSR_BYTES {
        return Err(Status::invalid_argument(format!(
            "the certificate signing request is too large: csr_pem has {} bytes, but the limit is {MAX_CSR_BYTES}",
            request.csr_pem.len()
        )));
    }
    let identity = peer.identity();
    let (identity, names) = identity
        .and_then(|identity| Some((identity, identity.machine.as_ref()?)))
        .ok_or_else(|| {
            Status::permission_denied("only a machine of the cluster may request a certificate")
        })?;
    if bundle.config.role() != Role::ControlPlane {
        return Err(Status::failed_precondition(
            "this machine cannot sign certificates: send the request to a control plane machine",
        ));
    }
    let own = |usage, lifetime| LeafCertificateSpec {
        common_name: identity.name.clone(),
        organizations: vec![MACHINE_CERT_ORGANIZATION.to_owned()],
        usage,
        dns: names.dns.clone(),
        ips: names.ips.clone(),
        lifetime,
    };
    let (ca, leaf) = match purpose {
        // The one-day server certificate is not valid for client authentication, so that a stolen
        // one cannot be exchanged for a one-year identity.
        v1::CertificatePurpose::MachineApi => {
            let mut leaf = own(TlsUsage::Server, CertificateLifetime::MACHINE_API);
            // Add the source address only here, not to the client identity. Renewals copy that
            // identity's SANs, so old addresses would stay in it forever.
            let from = peer.remote_addr().ip().to_canonical();
            if !reserved.contains(&from) {
                leaf.ips.insert(from);
            }
            (CaKind::Machine, leaf)
        }
        v1::CertificatePurpose::KubeletClient => {
            // No other node may register until the first node has its pod subnet (see the `Cluster`
            // stage).
            if bootstrapping {
                return Err(Status::unavailable(
                    "cannot issue a kubelet certificate because the cluster is still bootstrapping: retry after its first node has joined",
                ));
            }
            let version = *bundle.config.effective_kubernetes_version();
            let leaf = render::kubelet_client_leaf_spec(&identity.name, version);
            (CaKind::Kubernetes, leaf)
        }
        _ => (
            CaKind::Machine,
            own(TlsUsage::Both, CertificateLifetime::LEAF),
        ),
    };
    let secrets = bundle.secrets.as_ref();
    let ca = secrets.and_then(|secrets| secrets.signing_ca_with_chain(ca));
    let ca = ca.ok_or_else(|| {
        Status::failed_precondition(
            "cannot sign the certificate: this machine does not have the CA's private key",
        )
    })?;
    ca.sign_csr(&request.csr_pem, &leaf, now)
        .map_err(|e| match e {
            PkiError::SigningRequest { .. } => {
                Status::invalid_argument(machine_node::error::format_error_chain(&e))
            }
            _ => Status::internal(machine_node::error::format_error_chain(&e)),
        })
}

/// Returns the addresses that must not be added to the certificate of the machine `name`: the
/// cluster endpoint, the known control planes, the etcd machines, this machine, and the addresses
/// that all other nodes report.
pub(super) fn addresses_excluded_from_sans(
    config: &MachineConfig,
    remembered: &[IpAddr],
    observed: Option<&ObservedState>,
    name: &str,
) -> BTreeSet<IpAddr> {
    let shared = config.control_plane_endpoint().ip().into_iter();
    let shared = shared.chain(config.virtual_ips());
    let named = config.control_plane_addresses().iter().chain(remembered);
    let named = named.chain(config.dedicated_etcd_addresses().unwrap_or_default());
    let peers = observed.and_then(|state| state.kube.peers.seen());
    let peers = peers.iter().flat_map(|peers| peers.iter());
    let others = peers.filter(|peer| peer.name != name);
    let others = others.flat_map(|peer| &peer.known_by.addresses);
    let own = observed.iter().flat_map(|state| &state.host.addresses);
    shared
        .chain(named.chain(others).chain(own).copied())
        .collect()
}

#[cfg(test)]
mod tests;
