//! The `certs` stage, which writes the CA files and then issues the leaf certificates that are
//! missing or outdated.

use super::context::{StageContext, plan_changed_file_writes};
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;
use crate::render::{API_SERVER_LEAF_NAME, LeafSpec};

pub(super) fn plan_ca_files_and_leaf_certs(ctx: &StageContext<'_>) -> Verdict {
    let mut actions = plan_changed_file_writes(ctx.observed, &ctx.desired.authorities);
    for leaf in &ctx.desired.leaves {
        if let Some(why) = reissue_reason(ctx, leaf) {
            let leaf = Box::new(with_former_names(ctx, leaf));
            actions.push(Action::IssueLeaf { leaf, why });
        }
    }
    Verdict::from_actions(actions)
}

/// Adds the names and addresses of the current API server certificate to its replacement. Nodes
/// keep using the endpoint that they know until they reboot, so the API server keeps its former
/// names until its own next boot.
fn with_former_names(ctx: &StageContext<'_>, leaf: &LeafSpec) -> LeafSpec {
    let mut leaf = leaf.clone();
    let current = ctx
        .observed
        .host
        .leaves
        .get(leaf.name)
        .and_then(Probe::seen);
    let current =
        current.filter(|current| current.authority_matches || current.is_from_previous_ca);
    if let Some(current) = current.filter(|_| leaf.name == API_SERVER_LEAF_NAME) {
        leaf.request.dns.extend(current.facts.dns.iter().cloned());
        leaf.request.ips.extend(&current.facts.ips);
    }
    leaf
}

fn reissue_reason(ctx: &StageContext<'_>, leaf: &LeafSpec) -> Option<String> {
    match ctx.observed.host.leaves.get(leaf.name) {
        Some(Probe::Seen(current)) if !current.key_matches => {
            Some("the private key does not match the certificate".to_owned())
        }
        Some(Probe::Seen(current)) if current.is_from_previous_ca => {
            Some("the CA that signed the existing certificate is being replaced".to_owned())
        }
        Some(Probe::Seen(current)) if current.has_outdated_trust_bundle => {
            Some("the existing kubeconfig does not have the current CA certificates".to_owned())
        }
        Some(Probe::Seen(current)) if !current.authority_matches => Some(
            "the existing certificate was not signed by the CA in the machine's config".to_owned(),
        ),
        Some(Probe::Seen(current)) if current.server.as_deref() != leaf.kubeconfig_server() => {
            Some(
                "the existing kubeconfig has a different API server URL than the config requires"
                    .to_owned(),
            )
        }
        Some(Probe::Seen(current)) => leaf
            .check_identity_and_validity(&current.facts, current.authority_ends, ctx.now)
            .err()
            .map(|w| w.to_string()),
        Some(Probe::Unreadable(why)) => Some(format!("cannot read the certificate: {why}")),
        Some(Probe::Absent) | None => {
            Some("the certificate has not been issued on this machine yet".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use machine_pki::{CertificateAuthority, inspect_certificate};

    use super::*;
    use crate::facts::HostFacts;
    use crate::reconcile::desired::DesiredState;
    use crate::reconcile::observed::{ObservedLeafCertificate, ObservedState};

    #[test]
    fn reissued_api_server_certificate_keeps_its_previous_sans() {
        const DOCUMENT: &str = include_str!(
            "../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml"
        );
        let bundle = machine_config::parse_and_validate(DOCUMENT.as_bytes()).unwrap();
        let facts = HostFacts::with_node_ip("192.0.2.9".parse().unwrap());
        let secrets = bundle.secrets.unwrap();
        let desired = DesiredState::new(&bundle.config, &secrets, &facts, None, None);
        let leaf = desired
            .leaves
            .iter()
            .find(|leaf| leaf.name == API_SERVER_LEAF_NAME);
        let leaf = leaf.unwrap();
        let mut before = leaf.request.clone();
        before.dns = ["old.example".to_owned()].into();
        let now = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_893_456_000);
        let issued =
            CertificateAuthority::generate(leaf.authority, now).and_then(|a| a.issue(&before, now));
        let observed_leaf = ObservedLeafCertificate {
            is_from_previous_ca: false,
            has_outdated_trust_bundle: false,
            facts: inspect_certificate(&issued.unwrap().certificate_pem).unwrap(),
            key_matches: true,
            authority_matches: true,
            authority_ends: i64::MAX,
            server: None,
        };
        let mut observed = ObservedState::default();
        let name = leaf.name.into();
        observed
            .host
            .leaves
            .insert(name, Probe::Seen(observed_leaf));
        let context = StageContext {
            desired: &desired,
            observed: &observed,
            now: 0,
        };
        let reissued = with_former_names(&context, leaf);
        assert!(reissued.request.dns.contains("old.example"));
        assert!(reissued.request.dns.is_superset(&leaf.request.dns));
    }
}
