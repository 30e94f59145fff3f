//! The `machine` section.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;

use super::hardware::{IscsiSection, SwapSection, WatchdogSection};
use super::install::{DataVolumeSection, EncryptionSection, InstallSection};
use super::network::NetworkSection;
use super::syslog::SyslogSection;
use crate::types::{CloudProvider, Role, StorageSettings, TaintEffect};

/// Settings for this machine only.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Machine")]
pub(crate) struct MachineSection {
    /// The machine's role in the cluster.
    pub(crate) role: Role,
    /// The machine's name and its node name: a lower-case RFC 1123 name of at most 63 characters.
    pub(crate) hostname: String,
    /// The disk on which the OS is installed, and an optional second disk that mirrors it.
    #[serde(default)]
    pub(crate) install: InstallSection,
    /// Turns on disk encryption. Off by default.
    pub(crate) encryption: Option<EncryptionSection>,
    /// Data disks and their mount points.
    #[serde(default)]
    pub(crate) volumes: Vec<DataVolumeSection>,
    /// Network settings. Defaults to DHCP on every Ethernet interface.
    #[serde(default)]
    pub(crate) network: NetworkSection,
    /// Selects the node IP from the machine's addresses.
    #[serde(default)]
    pub(crate) node_address: NodeAddressSection,
    /// Set to `external` if the cluster runs a cloud controller manager. kubelet then registers the node with the provider ID from the
    /// platform's metadata. A change does not affect a Node that is already registered. Machines of role `etcd` ignore this field.
    #[serde(default)]
    pub(crate) cloud_provider: CloudProvider,
    /// Settings for kubelet.
    #[serde(default)]
    pub(crate) kubelet: KubeletSection,
    /// Settings for containerd.
    #[serde(default)]
    pub(crate) containerd: ContainerdSection,
    /// CA certificates in PEM that all of the machine's components trust, in addition to the public CAs.
    #[serde(default, rename = "trustedCAs")]
    pub(crate) trusted_cas: Vec<String>,
    /// Ed25519 public keys in PEM (`BEGIN PUBLIC KEY`) that may sign OS releases and extensions, in addition to the keys that the image trusts.
    #[serde(default)]
    pub(crate) release_keys: Vec<String>,
    /// The HTTP proxy for containerd, the API server and the controller manager.
    pub(crate) proxy: Option<OutgoingProxySection>,
    /// Forwards the machine's logs to a syslog server. By default, logs stay on the machine.
    pub(crate) syslog: Option<SyslogSection>,
    /// Kernel parameters, which override the machine's defaults. Use the dotted name, for example `net.core.somaxconn: "65535"`. If a part
    /// of the name contains a dot, use a path, for example `net/ipv6/conf/bond0.70/disable_ipv6`.
    #[serde(default)]
    pub(crate) sysctls: BTreeMap<String, String>,
    /// Kernel modules to load at boot, for example `br_netfilter`, optionally with parameters, for example `nf_conntrack hashsize=131072`.
    /// If a module is already loaded, new parameters apply at the next boot.
    #[serde(default)]
    pub(crate) kernel_modules: Vec<String>,
    /// The names of the system extensions to merge over `/usr`, for example `intel-gpu`. A change takes effect with `machinectl reboot`.
    /// The machine refuses to upgrade or roll back to an OS version for which it lacks one of them.
    #[serde(default)]
    pub(crate) extensions: Vec<String>,
    /// Settings for the `zfs`, `lvm` and `multipath` extensions.
    #[serde(default)]
    pub(crate) storage: StorageSettings,
    /// Extra kernel arguments, for example `intel_iommu=on`. They apply at the next boot. Arguments that the image depends on are refused.
    /// If the machine fails to boot with them three times, it boots without them.
    #[serde(default)]
    pub(crate) kernel_arguments: Vec<String>,
    /// udev rules, one per entry, for example `SUBSYSTEM=="block", ATTR{queue/scheduler}="none"`. When the rules change, an `add` event is
    /// triggered for existing devices.
    #[serde(default)]
    pub(crate) udev_rules: Vec<String>,
    /// Turns on the hardware watchdog, which resets the machine if it hangs. Off by default.
    pub(crate) watchdog: Option<WatchdogSection>,
    /// Turns on swap for pods. Off by default.
    pub(crate) swap: Option<SwapSection>,
    /// The iSCSI initiator, for storage drivers.
    #[serde(default)]
    pub(crate) iscsi: IscsiSection,
    /// Extra DNS names and IP addresses for the machine API's certificate.
    #[serde(default, rename = "certSANs")]
    pub(crate) cert_sans: Vec<String>,
}

/// Selects the node IP from the machine's addresses.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "NodeAddress")]
pub(crate) struct NodeAddressSection {
    /// Subnets in CIDR form. The node IP is the machine's first address in any of them, and defaults to the address of the default route's
    /// interface. The firewall treats hosts in these subnets, and in the node IP's subnet, as cluster nodes.
    #[serde(default)]
    pub(crate) subnets: Vec<String>,
}

/// Settings for kubelet.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Kubelet")]
pub(crate) struct KubeletSection {
    /// Extra command line arguments. Arguments that the agent depends on are refused.
    #[serde(default)]
    pub(crate) extra_args: Vec<ArgSection>,
    /// Fields that are merged into the `KubeletConfiguration` (kubelet.config.k8s.io/v1beta1). Lists are replaced as a whole. Fields that
    /// the agent depends on are refused.
    #[serde(default)]
    pub(crate) extra_config: serde_json::Map<String, serde_json::Value>,
    /// Node labels. Under `kubernetes.io` and `k8s.io`, only the labels that kubelet may set and role labels are allowed:
    /// `node-role.kubernetes.io/worker` on a worker, and any role except `control-plane` on a control plane. A label that you remove here
    /// is removed from the node.
    #[serde(default)]
    pub(crate) node_labels: BTreeMap<String, String>,
    /// Node annotations. An annotation that you remove here is removed from the node.
    #[serde(default)]
    pub(crate) node_annotations: BTreeMap<String, String>,
    /// The taints with which the node registers.
    #[serde(default)]
    pub(crate) taints: Vec<TaintSection>,
    /// The node IP. If empty, `machine.nodeAddress` selects it.
    #[serde(default, rename = "nodeIP")]
    pub(crate) node_ip: String,
}

/// One command line argument, `--name=value`. A name may be repeated. If no name is repeated, you may write the list as a mapping from
/// names to values.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Arg", extend("x-pair" = ["name", "value"]))]
pub(crate) struct ArgSection {
    /// The flag without its dashes, for example `v`.
    pub(crate) name: String,
    /// The flag's value, which may be empty.
    pub(crate) value: String,
}

/// A taint of the node. It may be written as for `kubectl taint`, `key=value:effect`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Taint", extend("x-text" = "key=value:effect"))]
pub(crate) struct TaintSection {
    /// The taint's key, for example `example.com/dedicated`.
    pub(crate) key: String,
    /// The taint's value, which may be empty.
    #[serde(default)]
    pub(crate) value: String,
    /// The taint's effect on pods that do not tolerate it.
    pub(crate) effect: TaintEffect,
}

/// The HTTP proxy for outgoing requests. The cluster's own subnets, names and machines bypass it automatically. The proxy's credentials
/// are `proxy` in the `ClusterSecrets`, and only containerd and the upload of etcd backups get them.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "OutgoingProxy")]
pub(crate) struct OutgoingProxySection {
    /// The proxy for `https://` URLs, as `http://HOST:PORT`. Defaults to the value of `http`.
    #[serde(default)]
    pub(crate) https: String,
    /// The proxy for `http://` URLs. Defaults to the value of `https`.
    #[serde(default)]
    pub(crate) http: String,
    /// Extra hosts, domains (`.corp.example`), addresses and subnets that bypass the proxy.
    #[serde(default)]
    pub(crate) exceptions: Vec<String>,
}

/// Settings for containerd.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Containerd")]
pub(crate) struct ContainerdSection {
    /// Registry mirrors, by registry host (`docker.io`, `registry.example:5000`). `*` matches any other registry.
    #[serde(default)]
    pub(crate) registry_mirrors: BTreeMap<String, MirrorSection>,
    /// TLS settings for registries and mirrors, by host. Credentials are `registries` in the `ClusterSecrets`.
    #[serde(default)]
    pub(crate) registries: BTreeMap<String, RegistrySection>,
    /// The pod sandbox (pause) image. Defaults to the image that is embedded in the OS, which needs no registry.
    #[serde(default)]
    pub(crate) sandbox_image: String,
    /// Confines every unprivileged container with containerd's default AppArmor profile, and lets pods set `appArmorProfile`. A change
    /// applies to containers that start afterwards.
    #[serde(default)]
    pub(crate) app_armor: bool,
    /// Fields that are merged into containerd's `config.toml` (version 4). Lists are replaced as a whole. Fields that the agent depends on
    /// are refused. To add a runtime, set `plugins."io.containerd.cri.v1.runtime".containerd.runtimes.NAME`, and create a `RuntimeClass`
    /// with the handler `NAME`.
    #[serde(default)]
    pub(crate) extra_config: serde_json::Map<String, serde_json::Value>,
}

/// TLS settings for one registry.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Registry")]
pub(crate) struct RegistrySection {
    /// The registry's CA certificate in PEM, if it is not a public CA.
    pub(crate) ca: Option<String>,
    /// Skips certificate verification. Anyone who can intercept the connection can then choose the images that the machine runs.
    pub(crate) insecure_skip_verify: bool,
}

/// The mirrors of one registry.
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
