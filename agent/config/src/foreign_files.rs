//! Files that are other programs': whoever gives us one is told whose it is, and not what each of its fields is not.

use crate::problem::Fault;
use crate::yaml::Node;

const TALOS: &str = "is a Talos machine config";

/// Where settings of other tools are put beside ours.
const MANUAL: &str = "machinectl import talos FILE makes a MachineConfig of it";

/// What takes the place of other tools' configs.
const OURS: &str = "machinectl gen config makes a MachineConfig";

/// Cluster API has kubeadm's documents inside of its own.
const CLUSTER_API: &str = "is for Cluster API";
const INSIDE: &str = "machinectl import kubeadm reads its clusterConfiguration and initConfiguration as files of their own, \
                      each with apiVersion and kind";

const TALHELPER: &str = "is talhelper's list of a cluster's machines";
const TALHELPERS: &str =
    "talhelper genconfig makes a Talos config of each, which machinectl import talos reads";
const NETPLAN: &str = "is for netplan or cloud-init";

/// Kinds by how their `apiVersion` begins, what they are, and what to do with them.
const VERSIONS: [(&str, &str, &str); 14] = [
    (
        "kubeadm.k8s.io/",
        "is a kubeadm document",
        "machinectl import kubeadm FILE makes a MachineConfig of it",
    ),
    (
        "kubelet.config.k8s.io/",
        "is kubelet's configuration",
        "write its fields into machine.kubelet.extraConfig",
    ),
    (
        "kubeproxy.config.k8s.io/",
        "is kube-proxy's configuration",
        "write its fields into cluster.proxy.extraConfig",
    ),
    (
        "audit.k8s.io/",
        "is an audit policy",
        "write its text into cluster.apiServer.auditPolicy, after |",
    ),
    (
        "kubescheduler.config.k8s.io/",
        "is kube-scheduler's configuration",
        "write its text into cluster.scheduler.config, after |",
    ),
    (
        "apiserver.config.k8s.io/",
        "is a configuration of kube-apiserver's",
        "cluster.apiServer has a field for it",
    ),
    (
        "machinectl/",
        "is machinectl's own list of contexts",
        "machinectl context list shows it",
    ),
    ("v1alpha1", TALOS, MANUAL),
    ("bootstrap.cluster.x-k8s.io/", CLUSTER_API, INSIDE),
    ("controlplane.cluster.x-k8s.io/", CLUSTER_API, INSIDE),
    ("k0s.k0sproject.io/", "is a config of k0s", OURS),
    ("k0sctl.k0sproject.io/", "is a config of k0s", OURS),
    ("kops.k8s.io/", "is a config of kOps", OURS),
    (
        "kind.x-k8s.io/",
        "is for kind",
        "machinectl cluster create makes a cluster of local machines",
    ),
];

/// Files without an `apiVersion`, by keys of which they have at least one.
const KEYS: [(&[&str], &str, &str); 7] = [
    (
        &["talosVersion", "talosImageURL", "clusterName"],
        TALHELPER,
        TALHELPERS,
    ),
    (
        &["contexts"],
        "is a talosconfig",
        "machinectl has contexts of its own: machinectl context add",
    ),
    (
        &[
            "bootcmd",
            "chpasswd",
            "cloud_init_modules",
            "instance-id",
            "local-hostname",
            "packages",
            "package_update",
            "runcmd",
            "ssh_authorized_keys",
            "users",
            "write_files",
        ],
        "is for cloud-init",
        "a machine has no cloud-init: it is given a MachineConfig, which machinectl gen config makes",
    ),
    (
        &["ignition", "variant"],
        "is for Ignition",
        "a machine has no Ignition: it is given a MachineConfig, which machinectl gen config makes",
    ),
    (
        &[
            "cluster-init",
            "disable",
            "node-label",
            "tls-san",
            "write-kubeconfig-mode",
        ],
        "is a config of k3s or RKE2",
        OURS,
    ),
    (
        &["ethernets", "renderer"],
        NETPLAN,
        "machine.network of a MachineConfig has the network",
    ),
    (
        &["network"],
        NETPLAN,
        "machine.network of a MachineConfig has the network",
    ),
];

/// The `apiVersion` prefixes of kubeadm, and of the components that it configures.
const KUBEADM_FAMILY: [&str; 5] = [
    "kubeadm.k8s.io/",
    "kubelet.config.k8s.io/",
    "kubeproxy.config.k8s.io/",
    "kubescheduler.config.k8s.io/",
    "apiserver.config.k8s.io/",
];

/// The kinds of foreign documents that the importers treat differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForeignKind {
    /// A config of kubeadm or of a Kubernetes component, or a kubeconfig.
    KubernetesConfig,
    /// A manifest for the cluster.
    KubernetesObject,
    /// Any other tool's file.
    Other,
}

/// Explains which other tool a document is for. Returns `None` if the document is not recognised.
pub fn of(document: &Node) -> Option<Fault> {
    identify(document).map(|(_, fault)| fault)
}

/// Like [`of`], and also returns the document's kind.
pub fn identify(document: &Node) -> Option<(ForeignKind, Fault)> {
    let text = |key| document.get(key).and_then(Node::text);
    let of_kind = |kind, what: &str, hint: &str| Some((kind, Fault::new(what).hint(hint)));
    let fault = |what: &str, hint: &str| of_kind(ForeignKind::Other, what, hint);
    let version = text("apiVersion").unwrap_or_default();
    if document.get("sops").is_some() {
        return fault(
            "is encrypted by SOPS",
            "sops --decrypt FILE gives what it holds",
        );
    }
    if version == "v1" && text("kind") == Some("Config") {
        return of_kind(
            ForeignKind::KubernetesConfig,
            "is a kubeconfig",
            "it is for kubectl, not for machines",
        );
    }
    if let Some((_, what, hint)) = VERSIONS
        .iter()
        .find(|(begin, ..)| version.starts_with(begin))
    {
        if KUBEADM_FAMILY
            .iter()
            .any(|prefix| version.starts_with(prefix))
        {
            return of_kind(ForeignKind::KubernetesConfig, what, hint);
        }
        return fault(what, hint);
    }
    if !version.is_empty() {
        let object = document.get("metadata").is_some() && text("kind").is_some();
        return if object && !version.starts_with("machined/") {
            of_kind(
                ForeignKind::KubernetesObject,
                "is an object of Kubernetes",
                "kubectl apply -f FILE, or its text in cluster.extraManifests",
            )
        } else {
            None
        };
    }
    if text("kind").is_some() {
        return None;
    }
    if document.get("trustdinfo").is_some() {
        return fault(
            "is a Talos cluster's secrets",
            "a new cluster has secrets of its own: machinectl gen secrets",
        );
    }
    if document.get("talosVersion").is_some() {
        return fault(TALHELPER, TALHELPERS);
    }
    let ours = ["machine", "cluster"]
        .iter()
        .any(|key| document.get(key).is_some());
    if ours {
        let talos = ["version", "debug", "persist"]
            .iter()
            .any(|key| document.get(key).is_some());
        return fault(TALOS, MANUAL).filter(|_| talos);
    }
    let found = KEYS
        .iter()
        .find(|(keys, ..)| keys.iter().any(|key| document.get(key).is_some()));
    found.and_then(|(_, what, hint)| fault(what, hint))
}
