//! The part that is one machine's own.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;

use super::hardware::{IscsiSection, SwapSection, WatchdogSection};
use super::install::{DataVolumeSection, InstallSection};
use super::network::NetworkSection;
use super::syslog::SyslogSection;
use crate::types::{Role, TaintEffect};

/// What is this machine's own.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Machine")]
pub(crate) struct MachineSection {
    /// What the machine is for.
    pub(crate) role: Role,
    /// The machine's name and its node name: a lower-case RFC 1123 name of at most 63 characters.
    pub(crate) hostname: String,
    /// Where it is installed when it starts from a medium.
    #[serde(default)]
    pub(crate) install: InstallSection,
    /// Further disks, and where they are mounted.
    #[serde(default)]
    pub(crate) volumes: Vec<DataVolumeSection>,
    /// How the machine reaches others. Without it: DHCP on every Ethernet interface.
    #[serde(default)]
    pub(crate) network: NetworkSection,
    /// Which of the machine's addresses is the node's.
    #[serde(default)]
    pub(crate) node_address: NodeAddressSection,
    /// What the kubelet gets beyond its defaults.
    #[serde(default)]
    pub(crate) kubelet: KubeletSection,
    /// What containerd gets beyond its defaults.
    #[serde(default)]
    pub(crate) containerd: ContainerdSection,
    /// Certificates of authorities that all of the machine's programs trust, beside those that are known everywhere: PEM.
    #[serde(default, rename = "trustedCAs")]
    pub(crate) trusted_cas: Vec<String>,
    /// Ed25519 keys by which releases of this system may be signed, beside those that the system trusts itself: PEM, `BEGIN PUBLIC KEY`.
    #[serde(default)]
    pub(crate) release_keys: Vec<String>,
    /// Where requests to the outside go, for containerd, and for API server and controller manager.
    pub(crate) proxy: Option<OutgoingProxySection>,
    /// Where the logs of the machine's programs go, too. Without it they stay here.
    pub(crate) syslog: Option<SyslogSection>,
    /// Kernel parameters by dotted name, for example `net.core.somaxconn: "65535"`, or as a path where a part has dots of its
    /// own, `net/ipv6/conf/bond0.70/disable_ipv6`. They are set over the machine's own.
    #[serde(default)]
    pub(crate) sysctls: BTreeMap<String, String>,
    /// Kernel modules to load at boot, for example `br_netfilter`, or with parameters, `nf_conntrack hashsize=131072`. One that is
    /// loaded already takes new parameters with the next boot.
    #[serde(default)]
    pub(crate) kernel_modules: Vec<String>,
    /// Arguments of the kernel beside its own, for example `intel_iommu=on`, from the next boot on. Those that the image needs are
    /// refused. A machine that does not come up with them three times starts without them.
    #[serde(default)]
    pub(crate) kernel_arguments: Vec<String>,
    /// Rules for devices, one of udev's lines each, for example `SUBSYSTEM=="block", ATTR{queue/scheduler}="none"`. Devices that are
    /// there when the config comes are gone through once more, as added.
    #[serde(default)]
    pub(crate) udev_rules: Vec<String>,
    /// Has the machine restarted by its hardware when it hangs. Without it: no watchdog.
    pub(crate) watchdog: Option<WatchdogSection>,
    /// Lets pods use more memory than there is. Without it: there is no swap.
    pub(crate) swap: Option<SwapSection>,
    /// Volumes of storage by iSCSI.
    #[serde(default)]
    pub(crate) iscsi: IscsiSection,
    /// Further DNS names and IP addresses of the machine API's certificate.
    #[serde(default, rename = "certSANs")]
    pub(crate) cert_sans: Vec<String>,
}

/// Which of the machine's addresses is the node's.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "NodeAddress")]
pub(crate) struct NodeAddressSection {
    /// Subnets in CIDR form; the node's address is the first one inside any of them. Without any:
    /// the address of the default route. The firewall takes machines in these subnets, as those in
    /// the subnet of the node's own address, for nodes.
    #[serde(default)]
    pub(crate) subnets: Vec<String>,
}

/// What the kubelet gets beyond its defaults.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Kubelet")]
pub(crate) struct KubeletSection {
    /// Command line arguments. Those the agent itself depends on are refused.
    #[serde(default)]
    pub(crate) extra_args: Vec<ArgSection>,
    /// Fields of `KubeletConfiguration` (kubelet.config.k8s.io/v1beta1), merged over the rendered
    /// ones; lists are replaced whole. Those the agent itself depends on are refused.
    #[serde(default)]
    pub(crate) extra_config: serde_json::Map<String, serde_json::Value>,
    /// Labels of the node. Below `kubernetes.io` and `k8s.io` only those a kubelet may set itself, and a role:
    /// `node-role.kubernetes.io/worker` on a worker, any but `control-plane` on a control plane. One that is taken out here
    /// goes from the node.
    #[serde(default)]
    pub(crate) node_labels: BTreeMap<String, String>,
    /// Annotations of the node, for programs of the cluster that read them. One that is taken out here goes from
    /// the node.
    #[serde(default)]
    pub(crate) node_annotations: BTreeMap<String, String>,
    /// Taints the node registers with.
    #[serde(default)]
    pub(crate) taints: Vec<TaintSection>,
    /// The node's address. Without it, or when empty: chosen by `machine.nodeAddress`.
    #[serde(default, rename = "nodeIP")]
    pub(crate) node_ip: String,
}

/// One command line argument, `--name=value`. A name may occur several times. Where none does, the list may be a mapping of names
/// to values.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Arg", extend("x-pair" = ["name", "value"]))]
pub(crate) struct ArgSection {
    /// The flag without its dashes, for example `v`.
    pub(crate) name: String,
    /// The value; may be empty.
    pub(crate) value: String,
}

/// A taint of the node. It may be written as for `kubectl taint`, `key=value:effect`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Taint", extend("x-text" = "key=value:effect"))]
pub(crate) struct TaintSection {
    /// The key, for example `example.com/dedicated`.
    pub(crate) key: String,
    /// The value; may be empty.
    #[serde(default)]
    pub(crate) value: String,
    /// What happens to pods that do not tolerate it.
    pub(crate) effect: TaintEffect,
}

/// Where requests to the outside go. The cluster's own ranges, names and machines are asked directly by themselves. What a
/// proxy wants to know of its user is `proxy` of the `ClusterSecrets`, which only containerd gets.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "OutgoingProxy")]
pub(crate) struct OutgoingProxySection {
    /// For `https://`, `http://HOST:PORT`. Without it that for `http://`.
    #[serde(default)]
    pub(crate) https: String,
    /// For `http://`. Without it that for `https://`.
    #[serde(default)]
    pub(crate) http: String,
    /// Further hosts, domains (`.corp.example`), addresses and subnets that are asked directly.
    #[serde(default)]
    pub(crate) exceptions: Vec<String>,
}

/// What containerd gets beyond its defaults.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Containerd")]
pub(crate) struct ContainerdSection {
    /// Where images are fetched instead, by registry host (`docker.io`, `registry.example:5000`);
    /// `*` stands for any other registry.
    #[serde(default)]
    pub(crate) registry_mirrors: BTreeMap<String, MirrorSection>,
    /// How registries and mirrors are known, by host as above. Names and passwords are `registries` of the `ClusterSecrets`.
    #[serde(default)]
    pub(crate) registries: BTreeMap<String, RegistrySection>,
    /// The image that every pod's sandbox runs. Without it, or when empty: the one inside the OS
    /// image, which needs no registry.
    #[serde(default)]
    pub(crate) sandbox_image: String,
    /// Confines every unprivileged container with containerd's default AppArmor profile, and lets pods set `appArmorProfile`. A change
    /// applies to containers that start afterwards.
    #[serde(default)]
    pub(crate) app_armor: bool,
    /// Fields of containerd's `config.toml` (version 4), merged over the rendered ones; lists are replaced whole. Those the agent
    /// itself depends on are refused. A further runtime is `plugins."io.containerd.cri.v1.runtime".containerd.runtimes.NAME`, for a
    /// `RuntimeClass` with the handler `NAME`.
    #[serde(default)]
    pub(crate) extra_config: serde_json::Map<String, serde_json::Value>,
}

/// How a registry is known.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Registry")]
pub(crate) struct RegistrySection {
    /// The certificate of its authority, PEM, where it is not one that is known everywhere.
    pub(crate) ca: Option<String>,
    /// Takes any certificate: whoever is on the way can then say what the machine runs.
    pub(crate) insecure_skip_verify: bool,
}

/// Where images of one registry are fetched instead.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Mirror")]
pub(crate) struct MirrorSection {
    /// `http://` or `https://` URLs without credentials, tried in order.
    pub(crate) endpoints: Vec<String>,
    /// Uses each URL's path exactly as written. Otherwise containerd appends `/v2`, unless the path contains `/v2/`.
    #[serde(default)]
    pub(crate) override_path: bool,
}
