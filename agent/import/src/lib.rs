//! Converts kubeadm and Talos configs into a `MachineConfig`. This crate does no I/O.
//!
//! The entry points are `import_kubeadm` and `import_talos`. `documents` parses the input, and a
//! module for each section takes values out of it and adds them to a `ConfigDraft`. `validation`
//! then checks the draft with the config parser, and reports problems at their position in the
//! input.
//!
//! Invariant: no input value is lost silently. Each value is imported, matches what machines do by
//! default, or is reported as a [`Finding`] with its position, the reason and an alternative.

mod account;
mod args;
mod cluster;
mod configmap;
mod credentials;
mod documents;
mod doubled;
mod draft;
mod etcd;
mod files;
mod finding;
mod init_or_join;
mod input;
mod kubelet;
mod like;
mod lists;
mod misplaced;
mod node;
mod programs;
mod proxy;
mod ranges;
mod resolvers;
mod suggestions;
mod taints;
mod talos;
mod validation;
mod volumes;

pub use credentials::Credentials;
pub use finding::Finding;
pub use suggestions::cluster_name;
pub use talos::talos;
pub use validation::KUBEADM_FLAGS;

use std::collections::BTreeMap;
use std::net::IpAddr;

use machine_config::{Endpoint, Fault, Role};
use machine_pki::Secret;

use account::Account;
use input::Origin;

/// One input file of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The file name to show in findings.
    pub name: String,
    /// The file's content.
    pub bytes: Vec<u8>,
}

/// Command line options and cluster facts that complete or override the values in the imported
/// files.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Words {
    /// The cluster ID, which is derived from the cluster's secrets.
    pub cluster_id: String,
    /// The cluster name from `--name`.
    pub name: Option<String>,
    /// The control plane endpoint from `--endpoint`, as `host:port`.
    pub endpoint: Option<String>,
    /// The machine's hostname from `--hostname`.
    pub hostname: Option<String>,
    /// The machine's role from `--role`.
    pub role: Option<Role>,
    /// The Kubernetes version from `--kubernetes-version`.
    pub kubernetes_version: Option<String>,
    /// The source of the control plane images from `--image`: `embedded` or a registry prefix.
    pub image: Option<String>,
    /// The pod network from `--network-addon`: `bridge` or `none`.
    pub network_addon: Option<String>,
    /// The pod subnet from `--pod-subnet`.
    pub pod_subnet: Option<String>,
    /// The control planes' virtual IP from `--virtual-ip`.
    pub virtual_ip: Option<String>,
    /// The contents of files that control plane arguments refer to, keyed by their path on the
    /// original machine. They come from `--file`.
    pub files: BTreeMap<String, String>,
    /// The file name and config of an existing machine in the cluster. It supplies the cluster-wide
    /// settings that the input lacks. If it is set, a new machine joins that cluster.
    pub like: Option<(String, Secret)>,
    /// The machine's current role, if the import replaces an existing config of this machine.
    pub was: Option<Role>,
}

/// The result of a successful import.
#[derive(Debug, Clone, PartialEq)]
pub struct Imported {
    /// The generated `MachineConfig` document, which [`machine_config::read`] accepts.
    pub config: String,
    /// The input values that were not imported, in input order.
    pub left: Vec<Finding>,
    /// Notes about values that were imported in a form that the user may not expect.
    pub notes: Vec<Finding>,
    /// The machine's cluster and role, and whether it bootstraps or joins the cluster.
    pub membership: Membership,
    /// The credentials found in the input, which belong in the cluster secrets.
    pub credentials: Credentials,
}

/// The facts from the input that determine which cluster secrets the imported config needs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The cluster's name, converted to a valid name if necessary.
    pub cluster: Option<String>,
    /// The machine's role, if known.
    pub role: Option<Role>,
    /// Whether the machine joins an existing cluster instead of bootstrapping a new one.
    pub joins: bool,
    /// Whether the cluster uses an external etcd.
    pub external_etcd: bool,
}

/// The reasons why an import produced no config.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot import the config: {} problems", .problems.len())]
pub struct Refused {
    /// All problems, in input order. Never empty.
    pub problems: Vec<Finding>,
    /// The machine's cluster and role, as far as the input specifies them.
    pub membership: Membership,
    /// A suggested pod subnet that overlaps no address in the input.
    pub pod_subnet: String,
}

/// Converts kubeadm config documents into the `MachineConfig` of one machine.
///
/// # Errors
///
/// Returns all problems in the input, and all required values that neither the input nor the
/// options specify.
pub fn kubeadm(sources: &[Source], words: &Words) -> Result<Imported, Refused> {
    let mut account = Account::default();
    account.unknown = "is not a known kubeadm field";
    account.files.clone_from(&words.files);
    let mut found = documents::read(sources, &mut account);
    if !account.problems.is_empty() {
        return Err(account.refused());
    }
    programs::files(&mut found, &mut account);
    let had_cluster = found.has(documents::CLUSTER);
    cluster::configuration(found.take(documents::CLUSTER), words, &mut account);
    let like = words.like.as_ref().filter(|_| !had_cluster);
    if let Some((name, config)) = like {
        like::cluster(name, config, &mut account);
        account.leave(
            &Origin::Nowhere(documents::CLUSTER),
            &format!("is missing from the input, so the cluster-wide settings are copied from {name}"),
            "add a ClusterConfiguration to use different settings",
        );
    }
    let others = words.like.as_ref().map(|(_, config)| config);
    // Do not copy the endpoint when a machine is imported again: it may be that machine's old
    // address.
    if let Some(config) = others.filter(|_| words.was.is_none()) {
        like::endpoint(config, &mut account);
    }
    let init = found.take(documents::INIT);
    let join = found.take(documents::JOIN);
    account.joins = node::machine(init, join, words, had_cluster, &mut account);
    if let Some(config) = others.filter(|_| account.joins || words.was.is_none()) {
        like::first(config, &mut account);
    }
    if account.joins && !found.has(documents::KUBELET) {
        account.leave(
            &Origin::Nowhere(documents::KUBELET),
            "is missing from the input, so kubelet keeps its defaults; kubeadm join would read this document from the cluster",
            "add the KubeletConfiguration from the ConfigMap kubelet-config in kube-system (kubelet-config-1.x before 1.24)",
        );
    }
    kubelet::configuration(found.take(documents::KUBELET), &mut account);
    proxy::configuration(found.take(documents::PROXY), &mut account);
    ranges::families(&mut account);
    for (kind, item) in found.rest() {
        let (why, instead) = documents::of_no_use(kind);
        account.leave(&item.origin, why, instead);
    }
    if !had_cluster && like.is_none() {
        account.leave(
            &Origin::Nowhere(documents::CLUSTER),
            "is missing from the input, so the cluster-wide settings keep their defaults",
            "add the ClusterConfiguration from the ConfigMap kubeadm-config in kube-system",
        );
    }
    said(words, &mut account);
    files::unused(&mut account);
    account.settle(&validation::KUBEADM)
}

/// Adds the cluster ID, the networking options from the command line and the control plane endpoint
/// to the draft.
fn said(words: &Words, account: &mut Account) {
    use draft::at;
    let id = Origin::Nowhere("the cluster ID");
    account
        .draft
        .set(at(&["cluster", "id"]), words.cluster_id.as_str(), id);
    let services = account
        .draft
        .text(&["cluster", "networking", "serviceSubnet"]);
    let pods = words.pod_subnet.as_ref().map(|word| match services {
        Some(services) => ranges::completed(word, services),
        None => word.clone(),
    });
    let fields: [(&[&str], _, _); 3] = [
        (
            &["cluster", "networkAddon", "type"],
            &words.network_addon,
            "--network-addon",
        ),
        (
            &["cluster", "networking", "podSubnet"],
            &pods,
            "--pod-subnet",
        ),
        (
            &["cluster", "virtualIP", "address"],
            &words.virtual_ip,
            "--virtual-ip",
        ),
    ];
    for (path, word, flag) in fields {
        if let Some(word) = word {
            if let Some(origin @ Origin::Written { .. }) = account.draft.origin(path)
                && account.draft.text(path) != Some(word)
            {
                account.give_way(&origin, flag);
            }
            account
                .draft
                .set(at(path), word.as_str(), Origin::Flag(flag));
        }
    }
    if let Some((endpoint, origin)) = account.endpoint.take() {
        // Like kubeadm, use the default Kubernetes API port if none is given.
        let whole = endpoint.parse::<Endpoint>();
        let own = account.draft.text(&["machine", "kubelet", "nodeIP"]);
        if let Ok(endpoint) = &whole
            && (own == Some(endpoint.host()) || leads_back(endpoint))
            && endpoint.port() != Endpoint::DEFAULT_PORT
        {
            let fault = Fault::new(format!(
                "the endpoint {endpoint} points to this machine's own API server, which always listens on port {}",
                Endpoint::DEFAULT_PORT
            ));
            let hint = if leads_back(endpoint) {
                "pass --endpoint with the address of a control plane or its load balancer"
                    .to_owned()
            } else {
                format!(
                    "pass --endpoint {} when importing each machine of the cluster",
                    endpoint.host()
                )
            };
            account.refuse(&origin, fault.hint(hint));
        }
        let whole = whole.map_or(endpoint, |endpoint| endpoint.to_string());
        let path = at(&["cluster", "controlPlaneEndpoint"]);
        account.draft.set(path, whole, origin);
    }
}

/// Whether the endpoint is a loopback address or `localhost`. A local proxy that listened there on
/// the kubeadm machines is not imported.
fn leads_back(endpoint: &Endpoint) -> bool {
    let address = endpoint.host().parse::<IpAddr>();
    address.map_or(endpoint.host() == "localhost", |address| {
        address.is_loopback()
    })
}
