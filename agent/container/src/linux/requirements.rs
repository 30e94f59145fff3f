//! Checks that the host can run container machines. The checks leave nothing behind.

use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use rustix::io::Errno;
use rustix::mount::{FsOpenFlags, fsopen};
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketType, netlink};

use super::cgroups::HostCgroups;
use super::programs;
use super::volume::LOOP_CONTROL;

/// The first Linux version with ID-mapped erofs mounts.
const MIN_KERNEL: (u32, u32) = (5, 19);

/// The programs that the launcher runs, each with its Debian package.
const PROGRAMS: [(&str, &str); 5] = [
    ("ip", "iproute2"),
    ("mke2fs", "e2fsprogs"),
    ("sfdisk", "fdisk"),
    ("timeout", "coreutils"),
    ("veritysetup", "cryptsetup-bin"),
];

/// The files that show a kernel feature, each with the feature's name.
const KERNEL_FILES: [(&str, &str); 4] = [
    ("/proc/self/ns/user", "user namespaces (CONFIG_USER_NS)"),
    ("/proc/self/ns/time", "time namespaces (CONFIG_TIME_NS)"),
    (LOOP_CONTROL, "loop devices: run modprobe loop"),
    (
        "/proc/sys/net/bridge",
        "bridge netfilter: run modprobe br_netfilter, after which the host's firewall also filters the host's own bridges",
    ),
];

/// Returns a description of each requirement that the host does not meet.
pub fn missing_requirements(uplink: bool) -> Vec<String> {
    if !rustix::process::geteuid().is_root() {
        return vec!["root: the launcher creates loop devices and cgroups".to_owned()];
    }
    let mut missing = Vec::new();
    let release = rustix::system::uname()
        .release()
        .to_string_lossy()
        .into_owned();
    if is_too_old(&release) {
        let (major, minor) = MIN_KERNEL;
        missing.push(format!(
            "Linux {major}.{minor} or later, for ID-mapped erofs mounts: this host has {release}"
        ));
    }
    let tun = uplink.then_some((
        "/dev/net/tun",
        "TAP devices, for --uplink: run modprobe tun",
    ));
    let files = KERNEL_FILES.into_iter().chain(tun);
    let files = files.filter(|(path, _)| !Path::new(path).exists());
    missing.extend(files.map(|(_, feature)| feature.to_owned()));
    let limit = std::fs::read_to_string("/proc/sys/user/max_user_namespaces");
    if limit.is_ok_and(|limit| limit.trim() == "0") {
        missing.push("user namespaces: the sysctl user.max_user_namespaces is 0".to_owned());
    }
    for name in ["erofs", "ext4", "overlay"] {
        if fsopen(name, FsOpenFlags::FSOPEN_CLOEXEC).err() == Some(Errno::NODEV) {
            missing.push(format!(
                "the {name} file system: the kernel has no such module"
            ));
        }
    }
    let slirp = uplink.then_some(("slirp4netns", "slirp4netns"));
    for (name, package) in PROGRAMS.into_iter().chain(slirp) {
        if programs::find(name).is_none() {
            missing.push(format!(
                "the program {name}: on Debian, run apt install {package}"
            ));
        }
    }
    match HostCgroups::read() {
        Ok(cgroups) => missing.extend(cgroups.missing_requirement()),
        Err(error) => missing.push(format!("cgroups: {error:#}")),
    }
    missing.extend(
        std::thread::spawn(missing_network_features)
            .join()
            .unwrap_or_default(),
    );
    missing
}

fn is_too_old(release: &str) -> bool {
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(str::parse::<u32>);
    matches!(
        (numbers.next(), numbers.next()),
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) < MIN_KERNEL
    )
}

/// Tries the features in a new network namespace, which ends with the calling thread.
fn missing_network_features() -> Vec<String> {
    if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
        return vec![format!(
            "network namespaces and CAP_SYS_ADMIN: cannot create a namespace: {error}"
        )];
    }
    let mut missing = Vec::new();
    for kind in ["bridge", "veth"] {
        if programs::find("ip").is_some()
            && let Err(error) = programs::ip(&format!("link add test-{kind} type {kind}\n"))
        {
            missing.push(format!("{kind} interfaces: {error:#}"));
        }
    }
    if has_nftables() != Ok(true) {
        missing.push("nftables: run modprobe nf_tables".to_owned());
    }
    missing
}

/// Requests the generation of the nftables rules, which every kernel with nftables reports.
fn has_nftables() -> rustix::io::Result<bool> {
    const GET_GENERATION: u16 = (10 << 8) | 16;
    const NEW_GENERATION: u16 = (10 << 8) | 15;
    const REQUEST_FLAG: u16 = 1;
    let mut message = [0; 20];
    message[..4].copy_from_slice(&20_u32.to_ne_bytes());
    message[4..6].copy_from_slice(&GET_GENERATION.to_ne_bytes());
    message[6..8].copy_from_slice(&REQUEST_FLAG.to_ne_bytes());
    let socket = net::socket(
        AddressFamily::NETLINK,
        SocketType::RAW,
        Some(netlink::NETFILTER),
    )?;
    net::send(&socket, &message, SendFlags::empty())?;
    net::recv(&socket, &mut message, RecvFlags::DONTWAIT)?;
    Ok(message[4..6] == NEW_GENERATION.to_ne_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_versions_are_compared_as_numbers() {
        for release in ["5.15.0-122-generic", "5.4.0", "4.19-rc1"] {
            assert!(is_too_old(release), "{release}");
        }
        for release in ["5.19.0", "6.1.0-25-amd64", "10.0", "unknown"] {
            assert!(!is_too_old(release), "{release}");
        }
    }
}
