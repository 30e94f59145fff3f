//! The part that all machines of a cluster share.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;

use super::{ArgSection, EtcdBackupSection};
use crate::types::{EtcdRunAs, KubernetesVersion, PathType, ProxyMode};

/// What all machines of the cluster share.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Cluster")]
pub(crate) struct ClusterSection {
    /// The cluster's name: a lower-case RFC 1123 label.
    pub(crate) name: String,
    /// What tells this cluster from any other, also from one of the same name: 8 to 64 of `0-9`,
    /// `a-f` and `-`. Made by `machinectl gen config`; never changes.
    pub(crate) id: String,
    /// Where the Kubernetes API is reached by everyone, `host:port`; the port defaults to 6443. A
    /// load balancer, a name, or the address of the only control plane machine.
    pub(crate) control_plane_endpoint: String,
    /// Addresses of control plane machines, as far as they are known beforehand. A control plane that joins
    /// asks there for the cluster's members of etcd before it asks at the endpoint, which may not
    /// answer yet; machines of role `etcd` let them in by it. The list may be incomplete or old: an address that is
    /// no longer in use is asked in vain. But an
    /// address that is another host's by now has to go, for the firewall counts them all among the cluster's
    /// machines.
    #[serde(default)]
    pub(crate) control_planes: Vec<String>,
    /// An address that one control plane machine holds at a time, one whose API server is ready.
    /// Without it the endpoint is a machine's own address, a name, or an outside load balancer.
    #[serde(rename = "virtualIP")]
    pub(crate) virtual_ip: Option<VirtualIpSection>,
    /// Whether every node has a load balancer before the API servers, on its loopback device, for kubelet
    /// and kube-proxy. Without it: where there is a virtual IP. Of use wherever there are several control
    /// planes; all machines of a cluster say the same.
    pub(crate) node_load_balancer: Option<bool>,
    /// The Kubernetes version.
    #[schemars(description = format!(
        "The Kubernetes version: the minor, for example `{}`, and the patch is the image's; or all of it, for example `{}`, which \
         images of a registry need. {} are known.",
        KubernetesVersion::NEWEST.minor_alone(),
        KubernetesVersion::NEWEST,
        KubernetesVersion::known()
    ))]
    pub(crate) kubernetes_version: String,
    /// The cluster's address ranges and domain.
    #[serde(default)]
    pub(crate) networking: NetworkingSection,
    /// What kube-apiserver gets beyond its defaults.
    #[serde(default)]
    pub(crate) api_server: ApiServerSection,
    /// What kube-controller-manager gets beyond its defaults.
    #[serde(default)]
    pub(crate) controller_manager: ComponentSection,
    /// What kube-scheduler gets beyond its defaults.
    #[serde(default)]
    pub(crate) scheduler: SchedulerSection,
    /// What etcd gets beyond its defaults.
    #[serde(default)]
    pub(crate) etcd: EtcdSection,
    /// How pods reach each other. A text in its place is the `type`.
    #[serde(default)]
    pub(crate) network_addon: NetworkAddonSection,
    /// How pods find services by name.
    #[serde(default)]
    pub(crate) dns: DnsSection,
    /// How services' addresses lead to their pods.
    #[serde(default)]
    pub(crate) proxy: ProxySection,
    /// Manifests (YAML text, one or more documents each) applied once the cluster is up.
    #[serde(default)]
    pub(crate) extra_manifests: Vec<String>,
    /// Where the control plane's programs come from: `embedded` for the image's own verified
    /// binaries, or a registry prefix such as `registry.example/k8s`, below which
    /// `kube-apiserver:<version>` and its siblings are found.
    #[serde(default = "embedded")]
    pub(crate) image: String,
    /// Whether pods may be scheduled on control plane machines.
    #[serde(default)]
    pub(crate) allow_scheduling_on_control_planes: bool,
}

/// An address that moves between control plane machines, by VRRP. They must share a link. A text in its place is the
/// `address`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "VirtualIP", extend("x-text" = "address"))]
pub(crate) struct VirtualIpSection {
    /// The address, of the family of the nodes' own: the host of `controlPlaneEndpoint`, or what that
    /// name leads to.
    pub(crate) address: String,
    /// One of the other family, for clusters with both: the same control plane holds it, on the same interface.
    pub(crate) second_address: Option<String>,
    /// VRRP's virtual router id, 1 to 255: no other group of the link may have it.
    #[serde(default = "router_id", rename = "routerID")]
    pub(crate) router_id: u32,
    /// Milliseconds between two advertisements of the holder, 10 to 40950 in steps of 10. After three
    /// that did not come another machine takes over.
    #[serde(default = "advert_interval")]
    pub(crate) advert_interval_milliseconds: u32,
}

fn router_id() -> u32 {
    51
}

fn advert_interval() -> u32 {
    100
}

/// The cluster's address ranges and domain.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Networking")]
pub(crate) struct NetworkingSection {
    /// The range of pod addresses in CIDR form; for dual stack one IPv4 and one IPv6 range,
    /// separated by a comma, the first family being the preferred one.
    pub(crate) pod_subnet: String,
    /// The range of service addresses in CIDR form, of at most 20 host bits (IPv4: /12, IPv6:
    /// /108); for dual stack as `podSubnet`, in the same order. Inside `podSubnet` only with the built-in network.
    pub(crate) service_subnet: String,
    /// The domain of services and pods.
    pub(crate) dns_domain: String,
}

impl Default for NetworkingSection {
    fn default() -> Self {
        Self {
            pod_subnet: "10.244.0.0/16".to_owned(),
            service_subnet: "10.96.0.0/12".to_owned(),
            dns_domain: "cluster.local".to_owned(),
        }
    }
}

/// What kube-apiserver gets beyond its defaults.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "APIServer")]
pub(crate) struct ApiServerSection {
    /// Command line arguments; they replace all defaults of the same name. Those the agent itself
    /// depends on are refused.
    pub(crate) extra_args: Vec<ArgSection>,
    /// Host paths mounted into the pod.
    pub(crate) extra_volumes: Vec<VolumeSection>,
    /// Further DNS names and IP addresses of the API server's certificate.
    #[serde(rename = "certSANs")]
    pub(crate) cert_sans: Vec<String>,
    /// How long the control plane's pods and etcd may take to start before they are started again, as
    /// `4m0s`; 4 minutes without it, an hour at most. For machines slower than common.
    #[schemars(with = "Option<String>")]
    pub(crate) timeout_for_control_plane: Option<String>,
    /// What is written into the audit log: the text of a `Policy` (audit.k8s.io/v1). Unless `extraArgs` say where to, it goes
    /// to `/var/log/kubernetes/audit.log`, at most 1 GB and 30 days of it.
    pub(crate) audit_policy: Option<String>,
    /// Settings of admission plugins, as PodSecurity's defaults: the text of an `AdmissionConfiguration`.
    pub(crate) admission_configuration: Option<String>,
    /// Authenticators, such as OIDC: the text of an `AuthenticationConfiguration`; from Kubernetes 1.30 on.
    pub(crate) authentication_configuration: Option<String>,
    /// The chain of authorizers: the text of an `AuthorizationConfiguration`; from Kubernetes 1.30 on. `Node` and `RBAC` have
    /// to be among them.
    pub(crate) authorization_configuration: Option<String>,
    /// Where traces of requests go: the text of a `TracingConfiguration`.
    pub(crate) tracing_configuration: Option<String>,
    /// Further files by name, for arguments that name `/etc/kubernetes/files/NAME`. No secrets: whoever may read the config sees
    /// them.
    pub(crate) files: BTreeMap<String, String>,
}

/// What kube-scheduler gets beyond its defaults.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Scheduler")]
pub(crate) struct SchedulerSection {
    /// Command line arguments; they replace all defaults of the same name. Those the agent itself
    /// depends on are refused.
    pub(crate) extra_args: Vec<ArgSection>,
    /// Host paths mounted into the pod.
    pub(crate) extra_volumes: Vec<VolumeSection>,
    /// Its profiles and plugins: the text of a `KubeSchedulerConfiguration`. Which kubeconfig it uses need not be said.
    pub(crate) config: Option<String>,
    /// Further files by name, for arguments that name `/etc/kubernetes/files/NAME`.
    pub(crate) files: BTreeMap<String, String>,
}

/// What one control plane component gets beyond its defaults.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Component")]
pub(crate) struct ComponentSection {
    /// Command line arguments; they replace all defaults of the same name. Those the agent itself
    /// depends on are refused.
    pub(crate) extra_args: Vec<ArgSection>,
    /// Host paths mounted into the pod.
    pub(crate) extra_volumes: Vec<VolumeSection>,
    /// Further files by name, for arguments that name `/etc/kubernetes/files/NAME`.
    pub(crate) files: BTreeMap<String, String>,
}

/// What etcd gets beyond its defaults.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Etcd")]
pub(crate) struct EtcdSection {
    /// As what a control plane's member runs; a pod without it. Never changes under a machine. A machine of
    /// role `etcd` has no pods: with `members` it is `unit`.
    pub(crate) run_as: Option<EtcdRunAs>,
    /// Command line arguments; they replace all defaults of the same name. Those the agent itself
    /// depends on (membership, addresses, certificates) are refused.
    pub(crate) extra_args: Vec<ArgSection>,
    /// Host paths mounted into the pod; a unit has none.
    pub(crate) extra_volumes: Vec<VolumeSection>,
    /// Further DNS names and IP addresses of etcd's server certificate.
    #[serde(rename = "serverCertSANs")]
    pub(crate) server_cert_sans: Vec<String>,
    /// Further DNS names and IP addresses of etcd's peer certificate.
    #[serde(rename = "peerCertSANs")]
    pub(crate) peer_cert_sans: Vec<String>,
    /// The addresses of the machines of role `etcd`, where the cluster's members run on machines of their
    /// own: that is where these find each other, and what API servers ask. No control plane has a member
    /// then. All machines of a cluster say the same, and whether there are any never changes.
    pub(crate) members: Vec<String>,
    /// An etcd that somebody else runs. No machine of the cluster has a member of its own then, and
    /// what members get beyond their defaults is refused.
    pub(crate) external: Option<ExternalEtcdSection>,
    /// Copies of etcd's data that its machines take by themselves. None without it.
    pub(crate) backup: Option<EtcdBackupSection>,
}

/// An etcd outside the cluster's machines. What the API servers prove themselves by to it is
/// `externalEtcd` of the `ClusterSecrets`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "ExternalEtcd")]
pub(crate) struct ExternalEtcdSection {
    /// Where its members serve clients, each `https://host:port`.
    pub(crate) endpoints: Vec<String>,
}

/// A host path mounted into a component's pod.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "Volume")]
pub(crate) struct VolumeSection {
    /// The volume's name in the pod: a lower-case RFC 1123 label.
    pub(crate) name: String,
    /// The absolute path on the machine.
    pub(crate) host_path: String,
    /// The absolute path in the pod.
    pub(crate) mount_path: String,
    /// Whether the pod may only read it.
    #[serde(default)]
    pub(crate) read_only: bool,
    /// What must be at the host path before the pod starts. Without it nothing is checked.
    pub(crate) path_type: Option<PathType>,
}

/// How pods reach each other.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "NetworkAddon", extend("x-text" = "type"))]
pub(crate) struct NetworkAddonSection {
    /// Which network.
    #[serde(rename = "type")]
    pub(crate) kind: NetworkAddonKind,
    /// For type `manifests`: YAML text, one or more documents each.
    pub(crate) manifests: Vec<String>,
}

/// How pods find services by name: CoreDNS, at the address that kubelets tell pods. Which names it answers is in
/// its Corefile, the ConfigMap `coredns` in `kube-system`, which is yours to change.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "DNS")]
pub(crate) struct DnsSection {
    /// Whether the cluster gets it. Without it: unless a manifest of this config has a Service `kube-dns` in
    /// `kube-system`.
    pub(crate) enabled: Option<bool>,
}

/// How services' addresses lead to their pods: kube-proxy.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "Proxy")]
pub(crate) struct ProxySection {
    /// Whether the cluster gets it. Without it somebody else has to do its work, as Cilium can: what it left on each
    /// node is cleared away.
    pub(crate) enabled: bool,
    /// How it does it.
    pub(crate) mode: ProxyMode,
    /// Fields merged over its `KubeProxyConfiguration` (RFC 7396: null removes). Those the agent itself depends on
    /// are refused.
    pub(crate) extra_config: serde_json::Map<String, serde_json::Value>,
}

impl Default for ProxySection {
    fn default() -> Self {
        Self {
            enabled: true,
            mode: ProxyMode::default(),
            extra_config: serde_json::Map::default(),
        }
    }
}

/// Which pod network.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize, serde::Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NetworkAddonKind {
    /// The built-in bridge, with routes between machines.
    #[default]
    Bridge,
    /// Nothing; someone else installs a network.
    None,
    /// The manifests beside it.
    Manifests,
}

fn embedded() -> String {
    "embedded".to_owned()
}
