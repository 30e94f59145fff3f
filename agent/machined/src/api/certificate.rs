//! Certificates for the cluster's other machines, signed for one call.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::SystemTime;

use machine_config::{Bundle, MACHINE_GROUP, MachineConfig, Role};
use machine_pki::leaf::Lifetime;
use machine_pki::{AuthorityKind, LeafRequest, PkiError, Usage};
use machine_plan::observed::Observed;
use machine_plan::render;
use machined_proto::v1;
use tonic::Status;

use super::peer::Peer;

/// A request with an RSA key of 16384 bits has half of it.
const LARGEST: usize = 8 * 1024;

/// Signs the caller's key. Nothing that the request itself says is believed: the name, and what it
/// answers to, are those of the certificate the caller proved itself by, so that no machine can
/// become another. What it adds to a server's certificate is the address the call came from, which the
/// kernel vouches for, unless that is where others are looked for: an address can be taken on the link, and a load
/// balancer puts its own on what it hands on. `bootstrapping`: the order to make the cluster is not finished.
/// `claimed`: where others are, by [`claimed`].
pub(super) fn sign(
    bundle: &Bundle,
    peer: &Peer,
    request: &v1::SignCertificateRequest,
    now: SystemTime,
    bootstrapping: bool,
    claimed: &BTreeSet<IpAddr>,
) -> Result<String, Status> {
    let purpose = request.purpose();
    if purpose == v1::CertificatePurpose::Unspecified {
        let purpose = request.purpose;
        return Err(Status::invalid_argument(format!(
            "purpose {purpose} is not known"
        )));
    }
    if request.csr_pem.len() > LARGEST {
        return Err(Status::invalid_argument(format!(
            "csr_pem has {} bytes, more than {LARGEST}",
            request.csr_pem.len()
        )));
    }
    let identity = peer.identity();
    let (identity, names) = identity
        .and_then(|identity| Some((identity, identity.machine.as_ref()?)))
        .ok_or_else(|| Status::permission_denied("only a machine of the cluster may ask"))?;
    if bundle.config.role() != Role::ControlPlane {
        return Err(Status::failed_precondition(
            "only a control plane machine signs for others: ask one",
        ));
    }
    let own = |usage, lifetime| LeafRequest {
        common_name: identity.name.clone(),
        organizations: vec![MACHINE_GROUP.to_owned()],
        usage,
        dns: names.dns.clone(),
        ips: names.ips.clone(),
        lifetime,
    };
    let (authority, leaf) = match purpose {
        // A server's certificate of a day proves nobody to anyone it asks: whoever steals one must
        // not get a year's identity for it.
        v1::CertificatePurpose::MachineApi => {
            let mut leaf = own(Usage::Server, Lifetime::MACHINE_API);
            // Not into what it will ask with again: addresses that it once had would stay its own
            // for ever.
            let from = peer.remote().ip().to_canonical();
            if !claimed.contains(&from) {
                leaf.ips.insert(from);
            }
            (AuthorityKind::Machine, leaf)
        }
        v1::CertificatePurpose::KubeletClient => {
            // Until the first node has its pod subnet nobody else may have a node (stages, `Cluster`).
            if bootstrapping {
                return Err(Status::unavailable(
                    "the cluster is being made: ask again when its first node has joined",
                ));
            }
            let version = *bundle.config.kubernetes_version();
            let leaf = render::kubelet_leaf(&identity.name, version);
            (AuthorityKind::Kubernetes, leaf)
        }
        _ => (AuthorityKind::Machine, own(Usage::Both, Lifetime::LEAF)),
    };
    let secrets = bundle.secrets.as_ref();
    let authority = secrets.and_then(|secrets| secrets.authority(authority));
    let authority =
        authority.ok_or_else(|| Status::failed_precondition("the authority's key is not here"))?;
    authority
        .sign_csr(&request.csr_pem, &leaf, now)
        .map_err(|e| match e {
            PkiError::SigningRequest { .. } => {
                Status::invalid_argument(machine_node::error::chain(&e))
            }
            _ => Status::internal(machine_node::error::chain(&e)),
        })
}

/// What nobody else of the cluster has a claim on may be in the certificate of the machine of this name: the endpoint, the control planes
/// that are remembered, etcd's machines, this one, and where all other nodes say that they are.
pub(super) fn claimed(
    config: &MachineConfig,
    remembered: &[IpAddr],
    observed: Option<&Observed>,
    name: &str,
) -> BTreeSet<IpAddr> {
    let shared = config.control_plane_endpoint().ip().into_iter();
    let shared = shared.chain(config.virtual_ips());
    let named = config.control_planes().iter().chain(remembered);
    let named = named.chain(config.etcd_members().unwrap_or_default());
    let peers = observed.and_then(|seen| seen.kube.peers.seen());
    let peers = peers.iter().flat_map(|peers| peers.iter());
    let others = peers.filter(|peer| peer.name != name);
    let others = others.flat_map(|peer| &peer.known_by.addresses);
    let own = observed.iter().flat_map(|seen| &seen.host.addresses);
    shared
        .chain(named.chain(others).chain(own).copied())
        .collect()
}

#[cfg(test)]
mod tests;
