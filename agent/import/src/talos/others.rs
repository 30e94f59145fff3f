//! Documents without a counterpart, and what says something of the kind.

use super::super::account::Account;
use super::super::input::Item;
use super::machine::KEYS;

const NO_LINK: &str = "there are no such interfaces here";
const BY_POD: &str = "a pod of the cluster can make one";
const KUBELET: &str = "is kubelet's to say";

/// Kinds, why they are left, and what to do instead.
const OTHERS: [(&[&str], &str, &str); 35] = [
    (
        &["BGPInstanceConfig"],
        "machines speak no BGP",
        "the pod network or MetalLB can, as Cilium's and Calico's",
    ),
    (
        &["ContainerConfig"],
        "machines run no containers but the cluster's",
        "a DaemonSet in cluster.extraManifests",
    ),
    (
        &[
            "LVMLogicalVolumeConfig",
            "LVMVolumeGroupConfig",
            "RAIDArrayConfig",
        ],
        "disks are used one by one",
        "machine.volumes for each, or a storage of the cluster that joins them",
    ),
    (
        &["SysfsConfig"],
        "is not set here",
        "a pod with the right to it can, or machine.udevRules for a device",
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
        KEYS,
        "nothing is needed",
    ),
    (
        &["DiscoveryServiceConfig", "DiscoveryStaticEndpointsConfig"],
        "machines find each other by the endpoint",
        "cluster.controlPlanes lists addresses that are known",
    ),
    (
        &["VolumeConfig"],
        "the system's partitions are as the image makes them, and not encrypted",
        "machine.volumes for further disks",
    ),
    (
        &["RawVolumeConfig"],
        "a disk without a file system is left to who finds it",
        "leave it empty for Ceph and the like",
    ),
    (
        &["ExistingVolumeConfig"],
        "a disk that has data is mounted where a partition has the volume's name",
        "machine.volumes",
    ),
    (
        &["ExternalVolumeConfig"],
        "volumes from outside are pods' to mount",
        "a PersistentVolume; machine.iscsi for iSCSI",
    ),
    (
        &["ZswapConfig"],
        "swap is not compressed in memory first",
        "machine.swap",
    ),
    (
        &["FilesystemTrimConfig", "FilesystemScrubConfig"],
        "file systems are not cleaned up by the machine",
        "nothing is needed",
    ),
    (
        &["DiskSMARTConfig", "DiskHealthMonitoringConfig"],
        "the machine does not ask disks for their health",
        "smartctl-exporter as a DaemonSet",
    ),
    (
        &["KmsgLogConfig"],
        "the kernel's log is sent with all others, and in another format",
        "machine.syslog",
    ),
    (
        &["EventSinkConfig"],
        "events are sent to whoever asks",
        "machinectl events",
    ),
    (
        &["EthernetConfig"],
        "cards keep the settings of their driver",
        "a pod with the right to it can run ethtool",
    ),
    (
        &["PCIDriverRebindConfig"],
        "devices keep their driver",
        "machine.kernelModules: [vfio-pci ids=VENDOR:DEVICE]",
    ),
    (
        &["ExtensionServiceConfig"],
        "the image is sealed: nothing can be added",
        "a DaemonSet in cluster.extraManifests",
    ),
    (
        &["OOMConfig"],
        KUBELET,
        "evictionHard and systemReserved in machine.kubelet.extraConfig",
    ),
    (
        &["CPUPartitionConfig"],
        KUBELET,
        "cpuManagerPolicy and reservedSystemCPUs in machine.kubelet.extraConfig, isolcpus= in machine.kernelArguments",
    ),
    (
        &["WorkloadResourceConfig"],
        KUBELET,
        "systemReserved and kubeReserved in machine.kubelet.extraConfig",
    ),
    (
        &["KubeCredentialProviderConfig"],
        "the image has no programs that know registries' passwords",
        "registries of the ClusterSecrets has them",
    ),
    (
        &[
            "WireguardConfig",
            "KubeSpanConfig",
            "KubeSpanEndpointsConfig",
        ],
        "there is no network of its own between machines",
        "a pod network that encrypts, as Cilium's or Calico's with WireGuard",
    ),
    (
        &[
            "DummyLinkConfig",
            "MACVLANConfig",
            "MacVLANConfig",
            "VXLANConfig",
            "VethConfig",
        ],
        NO_LINK,
        BY_POD,
    ),
    (&["WifiConfig"], NO_LINK, "a card with a cable"),
    (
        &["HCloudVIPConfig"],
        "no provider is told of the address",
        "cluster.virtualIP where machines share a link, else the provider's load balancer",
    ),
    (
        &["BlackholeRouteConfig"],
        "routes lead somewhere here",
        "a network policy of the cluster keeps packets back",
    ),
    (
        &["HTTPProbeConfig", "TCPProbeConfig"],
        "the machine asks nobody whether its network works",
        "machinectl health",
    ),
    (
        &["SideroLinkConfig"],
        "machines are reached by the machine API alone",
        "machinectl context add",
    ),
    (
        &[
            "CRICustomizationConfig",
            "CRIBaseRuntimeSpecConfig",
            "BaseRuntimeSpecConfig",
        ],
        "is of containerd's configuration",
        "write its fields into machine.containerd.extraConfig",
    ),
    (
        &["SeccompProfileConfig"],
        "profiles are not brought by a config",
        "a pod can write them below /var/lib/kubelet/seccomp",
    ),
    (
        &["ImageCacheConfig"],
        "the programs' images are in the machine's own, and there is no cache of others",
        "machine.containerd.registryMirrors",
    ),
    (
        &["ImageVerificationConfig"],
        "signatures of pods' images are not asked for",
        "an admission controller of the cluster can",
    ),
    (
        &["KubeTalosAPIAccessConfig"],
        "pods do not use the machine's API: its clients have certificates of people",
        "remove it",
    ),
    (
        &["KubeStaticPodConfig"],
        "static pods are the control plane's alone",
        "a DaemonSet in cluster.extraManifests",
    ),
];

/// Tells of a document that nothing here is made of.
pub(super) fn without_counterpart(kind: &str, item: &Item, account: &mut Account) {
    let rows = OTHERS.iter().map(|(kinds, why, instead)| {
        let kind = kinds.iter().find(|known| **known == kind);
        Some((*kind?, *why, *instead))
    });
    match rows.flatten().next() {
        Some((kind, why, instead)) => account.leave(&item.of(kind).origin, why, instead),
        None => account.leave(
            &item.origin,
            &format!("{kind} is not known here"),
            "docs/operations/coming-from.md lists settings and what they are called here",
        ),
    }
}
