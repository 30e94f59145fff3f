//! Imports the `etcd` section of a `ClusterConfiguration`, for both local and external etcd.

use machine_config::syntax::Node;
use machine_config::{Fault, Program};

use super::account::Account;
use super::args;
use super::cluster;
use super::draft::at;
use super::input::{Item, Section, says_nothing};

/// etcd arguments that machines already set to these values, and that need no import.
const ETCD: &[(&str, &str)] = &[
    ("data-dir", "/var/lib/etcd"),
    ("client-cert-auth", "true"),
    ("peer-client-cert-auth", "true"),
];

/// Whether any external etcd endpoint uses plain `http://`.
fn is_open(external: &Item) -> bool {
    let endpoints = external.node.get("endpoints").map(Node::entries);
    let mut texts = endpoints.into_iter().flatten().filter_map(Node::text);
    texts.any(|text| text.starts_with("http://"))
}

pub(super) fn carry(section: &mut Section, account: &mut Account) {
    let to = at(&["cluster", "etcd"]);
    let external = section.take("external");
    // kubeadm uses `external` even without endpoints. Falling back to local members would create a
    // different etcd cluster.
    if let Some(item) = external.as_ref().filter(|item| !item.node.is_nothing())
        && item.node.get("endpoints").is_none_or(says_nothing)
    {
        let fault = Fault::new("the external etcd has no endpoints");
        account.refuse(&item.origin, fault.hint("add the endpoints, or remove etcd.external"));
    }
    let external = external.filter(|item| !item.is_empty());
    if let Some(item) = external.as_ref().filter(|item| is_open(item)) {
        let fault = Fault::new("the external etcd has an http:// endpoint, but machines connect to etcd only over TLS");
        let hint = "enable TLS on the external etcd, or remove etcd.external so that the control planes run etcd";
        return account.refuse(&item.origin, fault.hint(hint));
    }
    if external.is_some() {
        account.leave_unless(
            section.take("local"),
            &[],
            "configures local etcd members, but etcd.external is also set",
            "remove either etcd.local or etcd.external",
        );
    }
    account.section(external, |account, section| {
        let endpoints = to.key("external").key("endpoints");
        account.carry_list(section.take("endpoints"), &endpoints);
        account.leave_unless(
            section.take("httpEndpoints"),
            &[],
            "machines connect to etcd only over TLS",
            "use the endpoints that require a client certificate",
        );
        for name in ["caFile", "certFile", "keyFile"] {
            account.leave_unless(
                section.take(name),
                &[],
                "refers to a file on the original machine; its content belongs in externalEtcd of the ClusterSecrets",
                "machinectl gen secrets --etcd-ca FILE --etcd-certificate FILE --etcd-key FILE",
            );
        }
    });
    let local = section.take("local");
    account.section(local, |account, section| {
        args::component(section, Program::Etcd, ETCD, &to, account);
        for name in ["serverCertSANs", "peerCertSANs"] {
            account.carry_list(section.take(name), &to.key(name));
        }
        account.leave_unless(
            section.take("dataDir"),
            &["/var/lib/etcd"],
            "etcd's data is always in /var/lib/etcd, on its own partition",
            "remove this setting",
        );
        cluster::images(
            section,
            "etcd always comes from the OS image, or from the registry in cluster.image",
            "pass --image to pull etcd from a registry",
            account,
        );
    });
}
