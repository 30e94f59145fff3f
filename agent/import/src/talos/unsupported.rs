//! Talos document kinds that have no equivalent in a `MachineConfig`, each with the reason and an
//! alternative.

use super::super::input::InputValue;
use super::super::state::ImportState;
use super::machine::TALOS_SECRETS_SKIPPED_MESSAGE;

const UNSUPPORTED_LINK_MESSAGE: &str = "this network interface type is not supported";
const CREATE_FROM_POD_HINT: &str = "create the virtual network interface from a pod";
const KUBELET_SETTING_MESSAGE: &str = "Talos's OOM, CPU partition and workload resource settings \
                                       are not imported; they are configured through kubelet \
                                       instead";

/// The unsupported documents, as (kinds, reason, alternative).
const UNSUPPORTED_KINDS: [(&[&str], &str, &str); 34] = [
    (
        &["BGPInstanceConfig"],
        "machines do not support BGP",
        "use BGP from MetalLB, or from a pod network such as Cilium or Calico",
    ),
    (
        &["ContainerConfig"],
        "machines do not run containers outside Kubernetes",
        "use a DaemonSet in cluster.extraManifests instead",
    ),
    (
        &[
            "LVMLogicalVolumeConfig",
            "LVMVolumeGroupConfig",
            "RAIDArrayConfig",
        ],
        "LVM and RAID are not supported",
        "add each disk to machine.volumes, or use cluster storage that pools disks",
    ),
    (
        &["SysfsConfig"],
        "sysfs values cannot be set in a machine config",
        "set sysfs values from a privileged pod, or with machine.udevRules for a device",
    ),
    (
        &[
            "DiscoveryIdentityConfig",
            "EtcdCAConfig",
            "KubeAPIServerCAConfig",
            "KubeAggregatorCAConfig",
            "KubeEtcdEncryptionConfig",
            "KubeServiceAccountConfig",
        ],
        TALOS_SECRETS_SKIPPED_MESSAGE,
        "no action is needed",
    ),
    (
        &["DiscoveryServiceConfig", "DiscoveryStaticEndpointsConfig"],
        "there is no discovery service: machines find each other through the control plane endpoint",
        "list known control plane addresses in cluster.controlPlanes",
    ),
    (
        &["RawVolumeConfig"],
        "raw volumes are not managed: an unconfigured disk is left untouched",
        "leave the disk empty for Ceph or similar storage",
    ),
    (
        &["ExistingVolumeConfig"],
        "existing volumes are not imported: a disk with existing data is mounted only if its partition has the volume's name",
        "machine.volumes",
    ),
    (
        &["ExternalVolumeConfig"],
        "external volumes are mounted by pods, not by the machine",
        "use a PersistentVolume; for iSCSI, also set machine.iscsi",
    ),
    (&["ZswapConfig"], "zswap is not supported", "machine.swap"),
    (
        &["FilesystemTrimConfig", "FilesystemScrubConfig"],
        "file system trim and scrub cannot be configured",
        "no action is needed",
    ),
    (
        &["DiskSMARTConfig", "DiskHealthMonitoringConfig"],
        "disk health (SMART) monitoring is always on and cannot be configured",
        "no action is needed",
    ),
    (
        &["KmsgLogConfig"],
        "kernel logs are forwarded with all other logs, in syslog format",
        "machine.syslog",
    ),
    (
        &["EventSinkConfig"],
        "events are not pushed to a sink; clients read them from the machine API",
        "use machinectl events",
    ),
    (
        &["PCIDriverRebindConfig"],
        "rebinding PCI devices to another driver is not supported",
        "for VFIO, set machine.kernelModules: [vfio-pci ids=VENDOR:DEVICE]",
    ),
    (
        &["ExtensionServiceConfig"],
        "the machine config has no settings for the services of extensions",
        "use a DaemonSet in cluster.extraManifests, or build an extension with the service and its files",
    ),
    (
        &["OOMConfig"],
        KUBELET_SETTING_MESSAGE,
        "set evictionHard and systemReserved in machine.kubelet.extraConfig",
    ),
    (
        &["CPUPartitionConfig"],
        KUBELET_SETTING_MESSAGE,
        "set cpuManagerPolicy and reservedSystemCPUs in machine.kubelet.extraConfig, and isolcpus= in machine.kernelArguments",
    ),
    (
        &["WorkloadResourceConfig"],
        KUBELET_SETTING_MESSAGE,
        "set systemReserved and kubeReserved in machine.kubelet.extraConfig",
    ),
    (
        &["KubeCredentialProviderConfig"],
        "the OS image contains no kubelet credential provider plugins",
        "put registry credentials under registries in the ClusterSecrets",
    ),
    (
        &["WireguardConfig"],
        "WireGuard interfaces are not supported",
        "set up WireGuard from a pod",
    ),
    (
        &["KubeSpanConfig", "KubeSpanEndpointsConfig"],
        "KubeSpan is not imported: the built-in WireGuard tunnel carries only pod traffic",
        "set cluster.networkAddon.tunnel to wireguard to encrypt pod traffic; the nodes must reach each other without NAT",
    ),
    (
        &[
            "DummyLinkConfig",
            "MACVLANConfig",
            "MacVLANConfig",
            "VXLANConfig",
            "VethConfig",
        ],
        UNSUPPORTED_LINK_MESSAGE,
        CREATE_FROM_POD_HINT,
    ),
    (&["WifiConfig"], UNSUPPORTED_LINK_MESSAGE, "use a wired NIC"),
    (
        &["HCloudVIPConfig"],
        "the control plane's virtual IP cannot be managed through the Hetzner Cloud API",
        "use cluster.virtualIP if the machines share a layer 2 network, or else the provider's load balancer",
    ),
    (
        &["BlackholeRouteConfig"],
        "blackhole routes are not supported",
        "instead of a blackhole route, block the traffic with a Kubernetes NetworkPolicy",
    ),
    (
        &["HTTPProbeConfig", "TCPProbeConfig"],
        "custom HTTP and TCP probes of network connectivity are not supported",
        "check the machine with machinectl health",
    ),
    (
        &["SideroLinkConfig"],
        "SideroLink is not supported: machines are reached only through the machine API",
        "connect to the machine with machinectl context add",
    ),
    (
        &[
            "CRICustomizationConfig",
            "CRIBaseRuntimeSpecConfig",
            "BaseRuntimeSpecConfig",
        ],
        "containerd config customizations are not imported",
        "move the settings to machine.containerd.extraConfig",
    ),
    (
        &["SeccompProfileConfig"],
        "seccomp profiles cannot be set in a machine config",
        "use a pod that writes the profiles to /var/lib/kubelet/seccomp",
    ),
    (
        &["ImageCacheConfig"],
        "there is no image cache: the Kubernetes components are already in the OS image",
        "machine.containerd.registryMirrors",
    ),
    (
        &["ImageVerificationConfig"],
        "machines do not verify the signatures of container images",
        "verify image signatures with an admission controller",
    ),
    (
        &["KubeTalosAPIAccessConfig"],
        "pods cannot be given access to the machine API: client certificates are issued only to users",
        "remove this document",
    ),
    (
        &["KubeStaticPodConfig"],
        "custom static pods are not supported: static pods are used only for the control plane",
        "use a DaemonSet in cluster.extraManifests instead",
    ),
];

/// Reports a Talos document as skipped because its kind is unsupported or unknown.
pub(super) fn skip_unsupported_document(kind: &str, item: &InputValue, state: &mut ImportState) {
    let rows = UNSUPPORTED_KINDS.iter().map(|(kinds, why, instead)| {
        let kind = kinds.iter().find(|known| **known == kind);
        Some((*kind?, *why, *instead))
    });
    match rows.flatten().next() {
        Some((kind, why, instead)) => {
            state.record_skipped(&item.with_kind(kind).origin, why, instead)
        }
        None => state.record_skipped(
            &item.origin,
            &format!("unknown Talos document kind {kind}"),
            "see docs/operations/coming-from.md for the equivalents of Talos settings",
        ),
    }
}
