//! Recognizes the config files of other tools, so that the user gets one error that names the tool
//! instead of an error for each unknown field.

use crate::problem::ValueError;
use crate::yaml::YamlNode;

const TALOS_MESSAGE: &str = "the document is a Talos machine config";

const TALOS_HINT: &str =
    "convert the Talos config to a MachineConfig with: machinectl import talos FILE";

/// The hint for configs that have no importer.
const GENERATE_HINT: &str = "generate a MachineConfig with: machinectl gen config";

/// The error for Cluster API resources, which embed kubeadm configs.
const CLUSTER_API_MESSAGE: &str = "the document is a Cluster API resource";
const CLUSTER_API_HINT: &str = "save its clusterConfiguration and initConfiguration as separate files, each with apiVersion and \
 kind, and run machinectl import kubeadm to convert the Cluster API resource";

const TALHELPER_MESSAGE: &str = "the document is a talhelper cluster config";
const TALHELPER_HINT: &str =
    "run talhelper genconfig, then convert each Talos config with machinectl import talos";
const NETPLAN_MESSAGE: &str = "the document is a netplan or cloud-init network config";

/// Documents that are recognized by their `apiVersion`, as (prefix, error message, hint).
const BY_API_VERSION: [(&str, &str, &str); 14] = [
    (
        "kubeadm.k8s.io/",
        "the document is a kubeadm config",
        "convert the kubeadm config to a MachineConfig with: machinectl import kubeadm FILE",
    ),
    (
        "kubelet.config.k8s.io/",
        "the document is a kubelet configuration",
        "put the kubelet configuration's fields in machine.kubelet.extraConfig",
    ),
    (
        "kubeproxy.config.k8s.io/",
        "the document is a kube-proxy configuration",
        "put the kube-proxy configuration's fields in cluster.proxy.extraConfig",
    ),
    (
        "audit.k8s.io/",
        "the document is a Kubernetes audit policy",
        "put the audit policy's text in cluster.apiServer.auditPolicy, as a YAML block after |",
    ),
    (
        "kubescheduler.config.k8s.io/",
        "the document is a kube-scheduler configuration",
        "put the scheduler configuration's text in cluster.scheduler.config, as a YAML block after |",
    ),
    (
        "apiserver.config.k8s.io/",
        "the document is a kube-apiserver configuration",
        "put the kube-apiserver configuration's text in the matching field of cluster.apiServer",
    ),
    (
        "machinectl/",
        "the document is machinectl's context file",
        "list the contexts in the context file with: machinectl context list",
    ),
    ("v1alpha1", TALOS_MESSAGE, TALOS_HINT),
    (
        "bootstrap.cluster.x-k8s.io/",
        CLUSTER_API_MESSAGE,
        CLUSTER_API_HINT,
    ),
    (
        "controlplane.cluster.x-k8s.io/",
        CLUSTER_API_MESSAGE,
        CLUSTER_API_HINT,
    ),
    (
        "k0s.k0sproject.io/",
        "the document is a k0s config, which is not a supported config format",
        GENERATE_HINT,
    ),
    (
        "k0sctl.k0sproject.io/",
        "the document is a k0s config, which is not a supported config format",
        GENERATE_HINT,
    ),
    (
        "kops.k8s.io/",
        "the document is a kOps config, which is not a supported config format",
        GENERATE_HINT,
    ),
    (
        "kind.x-k8s.io/",
        "the document is a kind cluster config, which is not a supported config format",
        "create a local cluster with: machinectl cluster create",
    ),
];

/// Documents without an `apiVersion`, as (top-level keys, error message, hint). A document matches
/// if it has any of the keys.
const BY_TOP_LEVEL_KEY: [(&[&str], &str, &str); 7] = [
    (
        &["talosVersion", "talosImageURL", "clusterName"],
        TALHELPER_MESSAGE,
        TALHELPER_HINT,
    ),
    (
        &["contexts"],
        "the document is a talosconfig",
        "machinectl has its own contexts; add one with: machinectl context add",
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
        "the document is a cloud-init config",
        "machines do not run cloud-init; generate a MachineConfig with: machinectl gen config",
    ),
    (
        &["ignition", "variant"],
        "the document is an Ignition config",
        "machines do not run Ignition; generate a MachineConfig with: machinectl gen config",
    ),
    (
        &[
            "cluster-init",
            "disable",
            "node-label",
            "tls-san",
            "write-kubeconfig-mode",
        ],
        "the document is a k3s or RKE2 config, which is not a supported config format",
        GENERATE_HINT,
    ),
    (
        &["ethernets", "renderer"],
        NETPLAN_MESSAGE,
        "configure the network in machine.network of a MachineConfig",
    ),
    (
        &["network"],
        NETPLAN_MESSAGE,
        "configure the network in machine.network of a MachineConfig",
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
pub enum ForeignDocumentKind {
    /// A config of kubeadm or of a Kubernetes component, or a kubeconfig.
    KubernetesConfig,
    /// A manifest for the cluster.
    KubernetesObject,
    /// Any other tool's file.
    Other,
}

/// Returns an error that names the tool to which a document belongs, or `None` if the document is
/// not recognized.
pub fn foreign_document_error(document: &YamlNode) -> Option<ValueError> {
    identify_foreign_document(document).map(|(_, error)| error)
}

/// Like [`foreign_document_error`], but also returns the document's kind.
pub fn identify_foreign_document(document: &YamlNode) -> Option<(ForeignDocumentKind, ValueError)> {
    let text = |key| document.get(key).and_then(YamlNode::text);
    let of_kind =
        |kind, message: &str, hint: &str| Some((kind, ValueError::new(message).with_hint(hint)));
    let error = |message: &str, hint: &str| of_kind(ForeignDocumentKind::Other, message, hint);
    let version = text("apiVersion").unwrap_or_default();
    if document.get("sops").is_some() {
        return error(
            "the document is encrypted with SOPS",
            "decrypt the SOPS-encrypted file first with: sops --decrypt FILE",
        );
    }
    if version == "v1" && text("kind") == Some("Config") {
        return of_kind(
            ForeignDocumentKind::KubernetesConfig,
            "the document is a kubeconfig",
            "a kubeconfig is for kubectl and cannot configure a machine",
        );
    }
    if let Some((_, message, hint)) = BY_API_VERSION
        .iter()
        .find(|(begin, ..)| version.starts_with(begin))
    {
        if KUBEADM_FAMILY
            .iter()
            .any(|prefix| version.starts_with(prefix))
        {
            return of_kind(ForeignDocumentKind::KubernetesConfig, message, hint);
        }
        return error(message, hint);
    }
    if !version.is_empty() {
        let object = document.get("metadata").is_some() && text("kind").is_some();
        return if object && !version.starts_with("machined/") {
            of_kind(
                ForeignDocumentKind::KubernetesObject,
                "the document is a Kubernetes object",
                "apply the Kubernetes object with kubectl apply -f FILE, or put its text in cluster.extraManifests",
            )
        } else {
            None
        };
    }
    if text("kind").is_some() {
        return None;
    }
    if document.get("trustdinfo").is_some() {
        return error(
            "the document is a Talos secrets bundle",
            "generate secrets for a new cluster with: machinectl gen secrets",
        );
    }
    if document.get("talosVersion").is_some() {
        return error(TALHELPER_MESSAGE, TALHELPER_HINT);
    }
    let has_machine_keys = ["machine", "cluster"]
        .iter()
        .any(|key| document.get(key).is_some());
    if has_machine_keys {
        let talos = ["version", "debug", "persist"]
            .iter()
            .any(|key| document.get(key).is_some());
        return error(TALOS_MESSAGE, TALOS_HINT).filter(|_| talos);
    }
    let found = BY_TOP_LEVEL_KEY
        .iter()
        .find(|(keys, ..)| keys.iter().any(|key| document.get(key).is_some()));
    found.and_then(|(_, message, hint)| error(message, hint))
}

/// The `kind` of a cluster file.
pub const CLUSTER_KIND: &str = "Cluster";
