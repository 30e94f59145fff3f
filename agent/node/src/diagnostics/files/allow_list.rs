//! The paths that `host read` and `host ls` may access. Process directories, keys, kubeconfigs, the
//! ledger and pod volumes must never be added.

use std::path::Path;

/// Each entry is a directory and the space-separated names in that directory. `*` matches a part of
/// one name, and `**` matches everything below the directory.
type Patterns = &'static [(&'static str, &'static str)];

#[rustfmt::skip]
pub(super) const READABLE: Patterns = &[
    ("/etc", "hostname hosts os-release resolv.conf"),
    ("/etc/cni/net.d", "10-bridge.conflist"),
    ("/etc/containerd", "config.toml"),
    ("/etc/haproxy", "haproxy.cfg"),
    ("/etc/iscsi", "initiatorname.iscsi"),
    ("/etc/keepalived", "keepalived.conf"),
    ("/etc/kubernetes/manifests", "etcd.yaml kube-apiserver.yaml kube-controller-manager.yaml kube-scheduler.yaml"),
    ("/etc/modprobe.d", "90-machined.conf"),
    ("/etc/modules-load.d", "90-machined.conf"),
    ("/etc/nftables.d", "machined.nft"),
    ("/etc/sysctl.d", "90-machined.conf"),
    ("/etc/systemd/*.conf.d", "90-machined.conf"),
    ("/etc/systemd/network", "*.network"),
    ("/etc/udev/rules.d", "90-machined.rules"),
    ("/proc", "buddyinfo cgroups cmdline cpuinfo devices diskstats filesystems interrupts loadavg mdstat meminfo modules partitions slabinfo softirqs stat swaps uptime version vmstat zoneinfo"),
    ("/proc/driver/nvidia", "version"),
    ("/proc/net", "arp dev if_inet6 ip_vs ipv6_route netstat route snmp snmp6 sockstat sockstat6 softnet_stat tcp tcp6 udp udp6"),
    ("/proc/net/bonding", "*"),
    ("/proc/net/stat", "*"),
    ("/proc/net/vlan", "*"),
    ("/proc/pressure", "*"),
    ("/proc/sys", "**"),
    ("/run/systemd/resolve", "resolv.conf stub-resolv.conf"),
    ("/sys/block/*", "ro size stat"),
    ("/sys/block/*/device", "model state vendor"),
    ("/sys/block/*/queue", "*"),
    ("/sys/bus/pci/devices/*", "class current_link_* device numa_node sriov_* uevent vendor"),
    ("/sys/bus/usb/devices/*", "idProduct idVendor manufacturer product"),
    ("/sys/class/dmi/id", "bios_* board_name board_vendor product_name sys_vendor"),
    ("/sys/class/hwmon/*", "name *_input *_label"),
    ("/sys/class/net/*", "address carrier* duplex mtu operstate speed"),
    ("/sys/class/net/*/statistics", "*"),
    ("/sys/class/thermal/*", "temp type"),
    ("/sys/devices/system/clocksource/*", "*_clocksource"),
    ("/sys/devices/system/cpu/cpu*/cpufreq", "scaling_*"),
    ("/sys/devices/system/cpu/vulnerabilities", "*"),
    ("/sys/kernel/mm/transparent_hugepage", "defrag enabled"),
    ("/sys/module/*/parameters", "*"),
    ("/usr/lib", "os-release"),
    ("/var/lib/kubelet", "config.yaml kubeadm-flags.env"),
];

/// The directories whose entries are listed at any depth, whether or not the entries may be read.
pub(super) const LISTABLE: [&str; 15] = [
    "/dev/bus",
    "/dev/disk",
    "/dev/dri",
    "/dev/machined",
    "/dev/mapper",
    "/dev/md",
    "/dev/net",
    "/dev/serial",
    "/dev/vfio",
    "/etc/cni/net.d",
    "/etc/containerd/certs.d",
    "/etc/kubernetes/manifests",
    "/etc/systemd/network",
    "/opt/cni/bin",
    "/usr/lib/firmware",
];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PatternMatch {
    None,
    /// The path is a directory on the way to the pattern's files.
    Ancestor,
    Whole,
}

/// Whether the file at `path`, relative to the root directory, may be read.
pub(super) fn is_readable(path: &Path) -> bool {
    match_readable(path) == PatternMatch::Whole
}

/// Whether `path`, relative to the root directory, may appear in a listing.
pub(super) fn is_listable(path: &Path) -> bool {
    let mut listable = LISTABLE
        .iter()
        .map(|directory| (*directory, "**"))
        .chain([("/dev", "*")]);
    match_readable(path) != PatternMatch::None
        || listable
            .any(|(directory, names)| match_pattern(directory, names, path) != PatternMatch::None)
}

fn match_readable(path: &Path) -> PatternMatch {
    let matches = READABLE
        .iter()
        .map(|(directory, names)| match_pattern(directory, names, path));
    matches.max().unwrap_or(PatternMatch::None)
}

fn match_pattern(directory: &str, names: &str, path: &Path) -> PatternMatch {
    let mut parts = path.iter().map(|part| part.to_string_lossy());
    for alternatives in directory.split('/').skip(1).chain([names]) {
        let Some(part) = parts.next() else {
            return PatternMatch::Ancestor;
        };
        if alternatives == "**" {
            return PatternMatch::Whole;
        }
        let matches = |pattern: &str| match pattern.split_once('*') {
            Some((prefix, suffix)) => part
                .strip_prefix(prefix)
                .is_some_and(|rest| rest.ends_with(suffix)),
            None => part == pattern,
        };
        if !alternatives.split(' ').any(matches) {
            return PatternMatch::None;
        }
    }
    parts
        .next()
        .map_or(PatternMatch::Whole, |_| PatternMatch::None)
}
