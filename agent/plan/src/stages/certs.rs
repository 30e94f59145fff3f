//! The `certs` stage, which writes the CA files and then issues the leaf certificates that are
//! missing or outdated.

use super::look::{Look, writes};
use crate::action::Action;
use crate::observed::Probe;
use crate::render::{API_SERVER, Leaf};
use crate::verdict::Verdict;

pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let mut actions = writes(look.observed, &look.desired.authorities);
    for leaf in &look.desired.leaves {
        if let Some(why) = unfit(look, leaf) {
            let leaf = Box::new(with_former_names(look, leaf));
            actions.push(Action::IssueLeaf { leaf, why });
        }
    }
    Verdict::act(actions)
}

/// Adds the names and addresses of the current API server certificate to its replacement. Nodes
/// keep using the endpoint that they know until they reboot, so the API server keeps its former
/// names until its own next boot.
fn with_former_names(look: &Look<'_>, leaf: &Leaf) -> Leaf {
    let mut leaf = leaf.clone();
    let seen = look
        .observed
        .host
        .leaves
        .get(leaf.name)
        .and_then(Probe::seen);
    if let Some(seen) = seen.filter(|seen| leaf.name == API_SERVER && seen.authority_matches) {
        leaf.request.dns.extend(seen.facts.dns.iter().cloned());
        leaf.request.ips.extend(&seen.facts.ips);
    }
    leaf
}

fn unfit(look: &Look<'_>, leaf: &Leaf) -> Option<String> {
    match look.observed.host.leaves.get(leaf.name) {
        Some(Probe::Seen(seen)) if !seen.key_matches => Some("the private key does not match the certificate".to_owned()),
        Some(Probe::Seen(seen)) if !seen.authority_matches => {
            Some("the certificate was signed by a different CA".to_owned())
        }
        Some(Probe::Seen(seen)) if seen.server.as_deref() != leaf.server() => {
            Some("the kubeconfig points to a different API server".to_owned())
        }
        Some(Probe::Seen(seen)) => leaf
            .wanted(&seen.facts, seen.authority_ends, look.now)
            .err()
            .map(|w| w.to_string()),
        Some(Probe::Unreadable(why)) => Some(format!("cannot read the certificate: {why}")),
        Some(Probe::Absent) | None => Some("the certificate does not exist".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use machine_pki::{Authority, inspect};

    use super::*;
    use crate::desired::Desired;
    use crate::facts::HostFacts;
    use crate::observed::{LeafSeen, Observed};

    #[test]
    fn an_api_server_keeps_to_its_former_names() {
        const DOCUMENT: &str =
            include_str!("../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
        let bundle = machine_config::read(DOCUMENT.as_bytes()).unwrap();
        let facts = HostFacts::at("192.0.2.9".parse().unwrap());
        let secrets = bundle.secrets.unwrap();
        let desired = Desired::new(&bundle.config, &secrets, &facts, None, None);
        let leaf = desired.leaves.iter().find(|leaf| leaf.name == API_SERVER);
        let leaf = leaf.unwrap();
        let mut before = leaf.request.clone();
        before.dns = ["old.example".to_owned()].into();
        let now = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_893_456_000);
        let issued = Authority::generate(leaf.authority, now).and_then(|a| a.issue(&before, now));
        let seen = LeafSeen {
            facts: inspect(&issued.unwrap().certificate_pem).unwrap(),
            key_matches: true,
            authority_matches: true,
            authority_ends: i64::MAX,
            server: None,
        };
        let mut observed = Observed::default();
        let name = leaf.name.into();
        observed.host.leaves.insert(name, Probe::Seen(seen));
        let look = Look {
            desired: &desired,
            observed: &observed,
            now: 0,
        };
        let anew = with_former_names(&look, leaf);
        assert!(anew.request.dns.contains("old.example"));
        assert!(anew.request.dns.is_superset(&leaf.request.dns));
    }
}
