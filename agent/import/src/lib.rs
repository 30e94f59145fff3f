//! Other tools' configs turned into a `MachineConfig`.
//!
//! Nothing of the input gets lost silently. Each value is carried over, is what a machine does
//! anyway, or is among the findings with its place, the reason and what to do instead. The rooms:
//! `documents` (of all inputs, by kind), `doubled` and `misplaced` (what kubeadm reads over), `input` (values that are
//! taken out of them), `account` (what became of each), `credentials` (what a
//! config has no place for), `files` and `volumes` (of the old machine), `draft` (the config in
//! the making, which knows where its parts came from), `settle` (the draft against what machines accept), `turn` (whether a machine
//! begins its cluster), `offer` (what is right instead), and one for each part of kubeadm's documents. `talos` has rooms of its own.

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

/// One input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// What findings call it: a file's name.
    pub name: String,
    /// What it holds.
    pub bytes: Vec<u8>,
}

/// What the input does not say, or what is to be said otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Words {
    /// The cluster's id, which only its secrets give.
    pub cluster_id: String,
    /// The cluster's name.
    pub name: Option<String>,
    /// Where everyone reaches the Kubernetes API, `host:port`.
    pub endpoint: Option<String>,
    /// The machine's name.
    pub hostname: Option<String>,
    /// What the machine is for.
    pub role: Option<Role>,
    /// The Kubernetes version.
    pub kubernetes_version: Option<String>,
    /// `embedded` or a registry prefix.
    pub image: Option<String>,
    /// `bridge` or `none`.
    pub network_addon: Option<String>,
    /// The range of pod addresses.
    pub pod_subnet: Option<String>,
    /// An address that control planes hold by turns.
    pub virtual_ip: Option<String>,
    /// Texts of files that arguments of control plane components name, by their path on the old machine.
    pub files: BTreeMap<String, String>,
    /// The config of a machine that the cluster has, and what a person calls it: where the input does not say what all
    /// machines share, that does. Whoever comes now joins.
    pub like: Option<(String, Secret)>,
    /// What the machine is already, where its config is made anew.
    pub was: Option<Role>,
}

/// What was made.
#[derive(Debug, Clone, PartialEq)]
pub struct Imported {
    /// The `MachineConfig` document. [`machine_config::read`] accepts it.
    pub config: String,
    /// What of the input is not in it, in the input's order.
    pub left: Vec<Finding>,
    /// What is in it in another form than one might expect.
    pub notes: Vec<Finding>,
    /// How the machine comes into its cluster.
    pub membership: Membership,
    /// What belongs into its secrets.
    pub credentials: Credentials,
}

/// What decides which secrets a machine's config goes with, as far as the input says it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The cluster's name, or the nearest that it can have.
    pub cluster: Option<String>,
    /// What the machine is for.
    pub role: Option<Role>,
    /// It joins a cluster that is there: it is no cluster's first.
    pub joins: bool,
    /// etcd is outside the cluster's machines.
    pub external_etcd: bool,
}

/// Why nothing was made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("import kubeadm's documents: {} problems", .problems.len())]
pub struct Refused {
    /// Every problem, in the input's order. Never empty.
    pub problems: Vec<Finding>,
    /// How the machine would come into its cluster.
    pub membership: Membership,
    /// Ranges for pods that are apart from everything that the input names.
    pub pod_subnet: String,
}

/// Turns kubeadm's documents into the `MachineConfig` of one machine.
///
/// # Errors
/// Every problem of the input, and everything that neither it nor the words say.
pub fn kubeadm(sources: &[Source], words: &Words) -> Result<Imported, Refused> {
    let mut account = Account::default();
    account.unknown = "is no field of kubeadm's";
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
            &format!("is not among the input: what all machines share is as in {name}"),
            "add it to say it otherwise",
        );
    }
    let others = words.like.as_ref().map(|(_, config)| config);
    // Of a machine that is made anew it may be the address, which may be another now.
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
            "is not among the input, and kubeadm join takes it from the cluster: kubelet keeps its defaults",
            "add it; it is in kube-system's ConfigMap kubelet-config (kubelet-config-1.x before 1.24)",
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
            "is not among the input: what all machines share keeps its defaults",
            "add it; kubeadm keeps it as ClusterConfiguration in kube-system's ConfigMap kubeadm-config",
        );
    }
    said(words, &mut account);
    files::unused(&mut account);
    account.settle(&validation::KUBEADM)
}

/// What only the words say.
fn said(words: &Words, account: &mut Account) {
    use draft::at;
    let id = Origin::Nowhere("the cluster's id");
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
        // With Kubernetes' port where none is given, as kubeadm takes it.
        let whole = endpoint.parse::<Endpoint>();
        let own = account.draft.text(&["machine", "kubelet", "nodeIP"]);
        if let Ok(endpoint) = &whole
            && (own == Some(endpoint.host()) || leads_back(endpoint))
            && endpoint.port() != Endpoint::DEFAULT_PORT
        {
            let fault = Fault::new(format!(
                "leads to this machine's own API server at {endpoint}, which always listens on {}",
                Endpoint::DEFAULT_PORT
            ));
            let hint = if leads_back(endpoint) {
                "say --endpoint: a control plane's address, or that of what is in front of them"
                    .to_owned()
            } else {
                format!(
                    "say --endpoint {} for each of the cluster's machines",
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

/// Whether each machine finds itself there: what listened beside kubeadm's API servers does not come along.
fn leads_back(endpoint: &Endpoint) -> bool {
    let address = endpoint.host().parse::<IpAddr>();
    address.map_or(endpoint.host() == "localhost", |address| {
        address.is_loopback()
    })
}
