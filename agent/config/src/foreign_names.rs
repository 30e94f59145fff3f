//! Hints for field names and values that come from other tools, such as Talos, kubeadm and netplan.

use crate::rules::is_kubelet_field;

/// Hints for unknown fields, as (field name, path prefix, hint). A path that starts with `=`
/// matches only that path, not the paths below it.
#[rustfmt::skip]
const FIELD_HINTS: &[(&str, &str, &str)] = &[
    // Machine settings of Talos, netplan and cloud-init.
    ("type", "=machine", "use machine.role: controlplane, worker or etcd"),
    ("ca", "=machine", "CAs and tokens belong in the ClusterSecrets document"),
    ("acceptedCAs", "=machine", "CAs and tokens belong in the ClusterSecrets document"),
    ("token", "=machine", "CAs and tokens belong in the ClusterSecrets document"),
    ("labels", "=machine", "use machine.kubelet.nodeLabels"),
    ("nodeTaints", "machine", "use machine.kubelet.taints"),
    ("annotations", "", "use machine.kubelet.nodeAnnotations"),
    ("time", "=machine", "use machine.network.timeServers"),
    ("ntp", "machine", "use machine.network.timeServers"),
    ("pods", "=machine", "put pods and other workloads in cluster.extraManifests"),
    ("logging", "=machine", "use machine.syslog to forward the machine's logs"),
    ("users", "machine", "machines have no user accounts and no SSH; manage them with machinectl"),
    ("ssh", "machine", "machines have no user accounts and no SSH; manage them with machinectl"),
    ("sshKeys", "machine", "machines have no user accounts and no SSH; manage them with machinectl"),
    ("ssh_authorized_keys", "machine", "machines have no user accounts and no SSH; manage them with machinectl"),
    ("systemDiskEncryption", "machine", "disk encryption is not supported: machines boot unattended"),
    ("disks", "machine", "use machine.volumes for data disks, and machine.install.disk for the system disk"),
    ("env", "machine", "to set an HTTP proxy, use machine.proxy"),
    ("environment", "machine", "to set an HTTP proxy, use machine.proxy"),
    ("extensions", "machine.install", "use machine.extensions"),
    ("systemExtensions", "machine", "use machine.extensions"),
    ("extraKernelArgs", "machine", "use machine.kernelArguments"),
    ("extraMounts", "machine.kubelet", "kubelet sees the whole host file system, so directories under /var need no mount"),
    ("files", "machine", "use files in cluster.apiServer, controllerManager or scheduler for that component's files"),
    ("udev", "machine", "use machine.udevRules"),
    ("diskSelector", "machine.install", "use machine.install.disk with serial, wwn, model, size or path"),
    ("image", "machine.install", "the installer image determines the OS version; create one with machinectl media"),
    ("image", "machine.kubelet", "kubelet is part of the OS image, so it has no image setting"),
    ("wipe", "machine.install", "to overwrite a disk that has data, select it by serial or wwn in machine.install.disk"),
    // Network settings.
    ("extraHostEntries", "machine.network", "use machine.network.hosts"),
    ("ethernets", "machine.network", "add an entry with the NIC's name to machine.network.interfaces"),
    ("bonds", "machine.network", "add an entry to interfaces, such as name: bond0, bond: {mode: 802.3ad, interfaces: [eth0, eth1]}"),
    ("bridges", "machine.network", "add an entry to interfaces, such as name: br0, bridge: {interfaces: [eth0]}"),
    ("vlans", "machine.network", "add an entry to interfaces for each VLAN, such as name: eth0.100, vlan: {id: 100, link: eth0}"),
    ("gateway", "machine.network", "use the interface's routes: [{to: 0.0.0.0/0, via: 192.0.2.1}]"),
    ("gateway4", "machine.network", "use the interface's routes: [{to: 0.0.0.0/0, via: 192.0.2.1}]"),
    ("gateway6", "machine.network", "use the interface's routes: [{to: '::/0', via: 'fe80::1'}]"),
    ("interface", "=machine.network.interfaces", "use the name field to select the network interface"),
    ("deviceSelector", "machine.network", "select the NIC with name, hardwareAddress or driver"),
    ("match", "machine.network", "select the NIC with name, hardwareAddress or driver"),
    ("macAddress", "machine.network", "use the hardwareAddress field to select a NIC by its MAC address"),
    ("macaddress", "machine.network", "use the hardwareAddress field to select a NIC by its MAC address"),
    ("vip", "machine.network", "use cluster.virtualIP for the control plane's virtual IP"),
    ("miimon", "machine.network", "bond links are always checked every 100 ms, so miimon cannot be set"),
    // containerd and registry settings.
    ("auth", "machine.containerd", "registry credentials belong in registries in the ClusterSecrets"),
    ("username", "machine.containerd", "registry credentials belong in registries in the ClusterSecrets"),
    ("password", "machine.containerd", "registry credentials belong in registries in the ClusterSecrets"),
    ("token", "machine.containerd", "set the token as the registry's password in registries in the ClusterSecrets"),
    ("ca", "machine.containerd.registryMirrors", "set the CA for each registry host in machine.containerd.registries"),
    ("defaultRuntime", "machine.containerd", "set containerd's default_runtime_name in machine.containerd.extraConfig"),
    ("runtimes", "machine.containerd", "define runtimes in machine.containerd.extraConfig, in containerd's own format"),
    ("tls", "machine.containerd", "set ca and insecureSkipVerify for each host in machine.containerd.registries"),
    // Cluster settings of kubeadm and Talos.
    ("clusterName", "=cluster", "use cluster.name"),
    ("controlPlane", "=cluster", "use cluster.controlPlaneEndpoint"),
    ("allowSchedulingOnMasters", "cluster", "use cluster.allowSchedulingOnControlPlanes"),
    ("network", "=cluster", "use cluster.networking for the subnets; to install your own CNI, set cluster.networkAddon.type: none"),
    ("cni", "cluster", "use cluster.networkAddon; set type: none to install your own CNI"),
    ("coreDNS", "cluster", "use cluster.dns to turn CoreDNS on or off"),
    ("inlineManifests", "cluster", "put the manifests' text in cluster.extraManifests"),
    ("discovery", "=cluster", "machines discover each other through cluster.controlPlaneEndpoint"),
    ("externalCloudProvider", "cluster", "set machine.cloudProvider: external"),
    ("featureGates", "=cluster", "set feature-gates in each component's extraArgs, and featureGates in machine.kubelet.extraConfig"),
    ("imageRepository", "=cluster", "set cluster.image to embedded or to a registry prefix"),
    ("secretboxEncryptionSecret", "cluster", "the encryption key for Kubernetes Secrets belongs in the ClusterSecrets document"),
    ("aescbcEncryptionSecret", "cluster", "the encryption key for Kubernetes Secrets belongs in the ClusterSecrets document"),
    ("admissionControl", "cluster.apiServer", "put the text of an AdmissionConfiguration in cluster.apiServer.admissionConfiguration"),
    ("accessKey", "cluster.etcd.backup", "accessKey and secretKey belong in backupStore in the ClusterSecrets"),
    ("secretKey", "cluster.etcd.backup", "accessKey and secretKey belong in backupStore in the ClusterSecrets"),
    ("advertisedSubnets", "cluster.etcd", "etcd uses the node IP; select it with machine.nodeAddress.subnets"),
    ("disabled", "cluster.proxy", "to turn kube-proxy off, set cluster.proxy.enabled: false"),
    ("disabled", "cluster", "use enabled: false instead of a disabled field to turn the cluster component off"),
];

/// Enum values of other tools, each with its equivalent in our config.
const VALUE_EQUIVALENTS: &[(&str, &str)] = &[
    ("master", "controlplane"),
    ("server", "controlplane"),
    ("agent", "worker"),
    ("node", "worker"),
    ("lacp", "802.3ad"),
    // Numeric bond modes.
    ("0", "balance-rr"),
    ("1", "active-backup"),
    ("4", "802.3ad"),
    // CNIs that users install themselves.
    ("calico", "none"),
    ("cilium", "none"),
    ("custom", "none"),
    ("flannel", "none"),
];

/// Returns the value in `allowed` that corresponds to another tool's value, such as `controlplane`
/// for `master`.
pub(crate) fn translate_other_tools_enum_value<'w>(
    text: &str,
    allowed: impl Iterator<Item = &'w str>,
) -> Option<&'w str> {
    let text = text.to_ascii_lowercase();
    let equivalent = VALUE_EQUIVALENTS
        .iter()
        .filter(|(foreign, _)| *foreign == text);
    let equivalent: Vec<_> = equivalent.map(|(_, equivalent)| *equivalent).collect();
    allowed.into_iter().find(|word| equivalent.contains(word))
}

/// Returns a hint for the unknown field `key` at `path`, if another tool has a field of that name.
pub(crate) fn unknown_field_hint(key: &str, path: &str) -> Option<&'static str> {
    let at = |scope: &str| match scope.strip_prefix('=') {
        Some(scope) => path.split('[').next() == Some(scope) && !path.contains("]."),
        None => path.starts_with(scope),
    };
    let named = FIELD_HINTS
        .iter()
        .find(|(name, scope, _)| *name == key && at(scope));
    let is_kubelet_setting = path == "machine.kubelet" && is_kubelet_field(key);
    named.map(|(.., hint)| *hint).or_else(|| {
        is_kubelet_setting
            .then_some("put KubeletConfiguration fields in machine.kubelet.extraConfig")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_for_another_tools_field_name_depends_on_the_config_path() {
        for (key, path, word) in [
            ("type", "machine", "role"),
            ("type", "machine.volumes[0]", ""),
            ("interface", "machine.network.interfaces[1]", "name"),
            ("interface", "machine.network.interfaces[1].vlan", ""),
            ("gateway4", "machine.network.interfaces[1]", "routes"),
            ("maxPods", "machine.kubelet", "extraConfig"),
            ("maxPods", "machine", ""),
        ] {
            let found = unknown_field_hint(key, path).unwrap_or_default();
            assert_eq!(
                found.contains(word) && !found.is_empty(),
                !word.is_empty(),
                "{key} {path}: {found}"
            );
        }
    }
}
