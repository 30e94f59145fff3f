//! `etcd` of a `ClusterConfiguration`: the machines' own, or another.

use machine_config::syntax::Node;
use machine_config::{Fault, Program};

use super::account::Account;
use super::args;
use super::cluster;
use super::draft::at;
use super::input::{Item, Section, says_nothing};

/// Arguments that say what every member is told anyway.
const ETCD: &[(&str, &str)] = &[
    ("data-dir", "/var/lib/etcd"),
    ("client-cert-auth", "true"),
    ("peer-client-cert-auth", "true"),
];

/// Whether anybody may ask an etcd that is outside the cluster.
fn is_open(external: &Item) -> bool {
    let endpoints = external.node.get("endpoints").map(Node::entries);
    let mut texts = endpoints.into_iter().flatten().filter_map(Node::text);
    texts.any(|text| text.starts_with("http://"))
}

pub(super) fn carry(section: &mut Section, account: &mut Account) {
    let to = at(&["cluster", "etcd"]);
    let external = section.take("external");
    // kubeadm keeps to it also where it names nobody: members of the machines' own would be another etcd.
    if let Some(item) = external.as_ref().filter(|item| !item.node.is_nothing())
        && item.node.get("endpoints").is_none_or(says_nothing)
    {
        let fault = Fault::new("names no endpoints of the etcd that is outside the cluster");
        account.refuse(&item.origin, fault.hint("write them, or remove external"));
    }
    let external = external.filter(|item| !item.is_empty());
    if let Some(item) = external.as_ref().filter(|item| is_open(item)) {
        let fault = Fault::new("is asked without TLS, and machines ask an etcd over TLS alone");
        let hint = "give it certificates, or remove external: control planes run etcd themselves";
        return account.refuse(&item.origin, fault.hint(hint));
    }
    if external.is_some() {
        account.leave_unless(
            section.take("local"),
            &[],
            "is for members of the machines' own, and etcd.external says that there are none",
            "remove one of the two",
        );
    }
    account.section(external, |account, section| {
        let endpoints = to.key("external").key("endpoints");
        account.carry_list(section.take("endpoints"), &endpoints);
        account.leave_unless(
            section.take("httpEndpoints"),
            &[],
            "etcd is asked over TLS alone",
            "use the endpoints that want a certificate",
        );
        for name in ["caFile", "certFile", "keyFile"] {
            account.leave_unless(
                section.take(name),
                &[],
                "is a file of another machine: what is in it belongs to externalEtcd of the secrets",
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
            "etcd's data stays in /var/lib/etcd, on its own partition",
            "remove it",
        );
        cluster::images(
            section,
            "etcd is the machine image's own, or of the registry in cluster.image",
            "use --image for a registry",
            account,
        );
    });
}
