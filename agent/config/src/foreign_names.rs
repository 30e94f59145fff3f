//! What other tools call a setting, and where it is here.

use crate::rules::is_kubelet_field;

/// Names of fields that are none here, where people write them, and what to do. `=`: there alone, not below.
#[rustfmt::skip]
const CALLED: &[(&str, &str, &str)] = &[
    // Of machines, as Talos, netplan and cloud-init have them.
    ("type", "=machine", "role says what the machine is for: controlplane, worker or etcd"),
    ("ca", "=machine", "the ClusterSecrets have authorities and tokens"),
    ("acceptedCAs", "=machine", "the ClusterSecrets have authorities and tokens"),
    ("token", "=machine", "the ClusterSecrets have authorities and tokens"),
    ("labels", "=machine", "machine.kubelet.nodeLabels has them"),
    ("nodeTaints", "machine", "machine.kubelet.taints has them"),
    ("annotations", "", "machine.kubelet.nodeAnnotations has them"),
    ("time", "=machine", "machine.network.timeServers has them"),
    ("ntp", "machine", "machine.network.timeServers has them"),
    ("pods", "=machine", "cluster.extraManifests takes pods and whatever else is to run"),
    ("logging", "=machine", "machine.syslog sends the machine's logs on"),
    ("users", "machine", "a machine has no users and no SSH: machinectl reaches it"),
    ("ssh", "machine", "a machine has no users and no SSH: machinectl reaches it"),
    ("sshKeys", "machine", "a machine has no users and no SSH: machinectl reaches it"),
    ("ssh_authorized_keys", "machine", "a machine has no users and no SSH: machinectl reaches it"),
    ("systemDiskEncryption", "machine", "disks are not encrypted: a machine starts without a person who has a key"),
    ("disks", "machine", "machine.volumes has further disks, machine.install.disk the system's"),
    ("env", "machine", "machine.proxy for a proxy"),
    ("environment", "machine", "machine.proxy for a proxy"),
    ("extensions", "machine", "the image is sealed: nothing can be added"),
    ("extraKernelArgs", "machine", "machine.kernelArguments has them"),
    ("extraMounts", "machine.kubelet", "kubelet sees all of the machine: folders below /var need no mount"),
    ("files", "machine", "apiServer, controllerManager and scheduler have files for their programs"),
    ("udev", "machine", "machine.udevRules has its rules"),
    ("diskSelector", "machine.install", "disk takes serial, wwn, model, size or path"),
    ("image", "machine.install", "what is installed is the medium's: machinectl media writes one"),
    ("image", "machine.kubelet", "kubelet comes with the machine's image"),
    ("wipe", "machine.install", "a disk that has data is overwritten where disk has its serial or wwn"),
    // Of its network.
    ("extraHostEntries", "machine.network", "hosts has them"),
    ("ethernets", "machine.network", "interfaces has them, each as an entry with its name"),
    ("bonds", "machine.network", "interfaces has them: name: bond0, bond: {mode: 802.3ad, interfaces: [eth0, eth1]}"),
    ("bridges", "machine.network", "interfaces has them: name: br0, bridge: {interfaces: [eth0]}"),
    ("vlans", "machine.network", "each is an entry of interfaces: name: eth0.100, vlan: {id: 100, link: eth0}"),
    ("gateway", "machine.network", "routes of the interface: [{to: 0.0.0.0/0, via: 192.0.2.1}]"),
    ("gateway4", "machine.network", "routes of the interface: [{to: 0.0.0.0/0, via: 192.0.2.1}]"),
    ("gateway6", "machine.network", "routes of the interface: [{to: '::/0', via: 'fe80::1'}]"),
    ("interface", "=machine.network.interfaces", "name has it"),
    ("deviceSelector", "machine.network", "name, hardwareAddress or driver choose the card"),
    ("match", "machine.network", "name, hardwareAddress or driver choose the card"),
    ("macAddress", "machine.network", "hardwareAddress has it"),
    ("macaddress", "machine.network", "hardwareAddress has it"),
    ("vip", "machine.network", "cluster.virtualIP has the control plane's"),
    ("miimon", "machine.network", "links are looked at every 100 ms by themselves"),
    // Of containerd and registries.
    ("auth", "machine.containerd", "names and passwords are registries of the ClusterSecrets"),
    ("username", "machine.containerd", "names and passwords are registries of the ClusterSecrets"),
    ("password", "machine.containerd", "names and passwords are registries of the ClusterSecrets"),
    ("token", "machine.containerd", "a token is the password in registries of the ClusterSecrets"),
    ("ca", "machine.containerd.registryMirrors", "machine.containerd.registries has it, by host"),
    ("defaultRuntime", "machine.containerd", "extraConfig has it, as default_runtime_name of containerd's own configuration"),
    ("runtimes", "machine.containerd", "extraConfig has them, as containerd's own configuration does"),
    ("tls", "machine.containerd", "machine.containerd.registries has ca and insecureSkipVerify, by host"),
    // Of clusters, as kubeadm and Talos have them.
    ("clusterName", "=cluster", "name has it"),
    ("controlPlane", "=cluster", "controlPlaneEndpoint has the address"),
    ("allowSchedulingOnMasters", "cluster", "allowSchedulingOnControlPlanes says it"),
    ("cni", "cluster", "cluster.networkAddon has it: type: none for one that you install"),
    ("coreDNS", "cluster", "cluster.dns says whether there is CoreDNS"),
    ("inlineManifests", "cluster", "cluster.extraManifests has their text"),
    ("discovery", "=cluster", "machines find each other at controlPlaneEndpoint"),
    ("externalCloudProvider", "cluster", "cloud-provider: external in machine.kubelet.extraArgs"),
    ("featureGates", "=cluster", "feature-gates in extraArgs of each program, featureGates in machine.kubelet.extraConfig"),
    ("imageRepository", "=cluster", "image has it: embedded, or a registry"),
    ("secretboxEncryptionSecret", "cluster", "the ClusterSecrets have the key"),
    ("aescbcEncryptionSecret", "cluster", "the ClusterSecrets have the key"),
    ("admissionControl", "cluster.apiServer", "admissionConfiguration has the text of an AdmissionConfiguration"),
    ("accessKey", "cluster.etcd.backup", "backupStore of the ClusterSecrets has accessKey and secretKey"),
    ("secretKey", "cluster.etcd.backup", "backupStore of the ClusterSecrets has accessKey and secretKey"),
    ("advertisedSubnets", "cluster.etcd", "etcd is at the node's address: machine.nodeAddress.subnets"),
    ("disabled", "cluster", "write enabled: false"),
];

/// Words of other tools, and ours.
const WORDS: &[(&str, &str)] = &[
    ("master", "controlplane"),
    ("server", "controlplane"),
    ("agent", "worker"),
    ("node", "worker"),
    ("lacp", "802.3ad"),
    // Modes of bonds by their number.
    ("0", "balance-rr"),
    ("1", "active-backup"),
    ("4", "802.3ad"),
    // Networks that people install themselves.
    ("calico", "none"),
    ("cilium", "none"),
    ("custom", "none"),
    ("flannel", "none"),
];

/// The word that is meant, among those that are known here.
pub(crate) fn word<'w>(text: &str, known: impl Iterator<Item = &'w str>) -> Option<&'w str> {
    let text = text.to_ascii_lowercase();
    let ours = WORDS.iter().filter(|(theirs, _)| *theirs == text);
    let ours: Vec<_> = ours.map(|(_, ours)| *ours).collect();
    known.into_iter().find(|word| ours.contains(word))
}

/// What to do about a field of this name at this path, which has none.
pub(crate) fn instead(key: &str, path: &str) -> Option<&'static str> {
    let at = |place: &str| match place.strip_prefix('=') {
        Some(place) => path.split('[').next() == Some(place) && !path.contains("]."),
        None => path.starts_with(place),
    };
    let named = CALLED
        .iter()
        .find(|(name, place, _)| *name == key && at(place));
    let kubelets = path == "machine.kubelet" && is_kubelet_field(key);
    named
        .map(|(.., hint)| *hint)
        .or_else(|| kubelets.then_some("extraConfig has kubelet's own fields"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_answered_where_it_is_meant() {
        for (key, path, word) in [
            ("type", "machine", "role"),
            ("type", "machine.volumes[0]", ""),
            ("interface", "machine.network.interfaces[1]", "name"),
            ("interface", "machine.network.interfaces[1].vlan", ""),
            ("gateway4", "machine.network.interfaces[1]", "routes"),
            ("maxPods", "machine.kubelet", "extraConfig"),
            ("maxPods", "machine", ""),
        ] {
            let found = instead(key, path).unwrap_or_default();
            assert_eq!(
                found.contains(word) && !found.is_empty(),
                !word.is_empty(),
                "{key} {path}: {found}"
            );
        }
    }
}
