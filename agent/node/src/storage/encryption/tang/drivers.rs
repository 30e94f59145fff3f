//! Finds NICs whose driver comes from an extension. Extensions are stored on the state volume, so a
//! locked machine cannot reach a Tang server through such a NIC.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use machine_config::{InterfaceSelector, MachineConfig, glob_matches};
use machine_plan::reconcile::config_change::ConfigConflict;
use nix::ifaddrs::getifaddrs;

use crate::files;

/// A copy of `modules.dep` from before the extensions were merged.
const OS_MODULES_FILE: &str = "/run/machined-tang/modules.dep";
const INTERFACES_DIR: &str = "/sys/class/net";

/// Records the kernel modules of the OS image. Must run before extensions are merged.
pub(crate) fn record_os_modules() -> anyhow::Result<()> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let modules =
        std::fs::read_to_string(format!("/usr/lib/modules/{}/modules.dep", release.trim()))?;
    Ok(files::write_per_boot_note(
        Path::new(OS_MODULES_FILE),
        &modules.replace('-', "_"),
    )?)
}

/// Refuses a config with Tang servers if every NIC that it selects needs an extension.
pub fn check_nics_for_tang(config: &MachineConfig) -> Result<(), ConfigConflict> {
    match files::read_per_boot_note(Path::new(OS_MODULES_FILE)) {
        Some(modules) if !config.tang_servers().is_empty() => {
            check_selected_nics(config, Path::new(INTERFACES_DIR), &modules)
        }
        _ => Ok(()),
    }
}

fn check_selected_nics(
    config: &MachineConfig,
    directory: &Path,
    modules: &str,
) -> Result<(), ConfigConflict> {
    let mut selectors: Vec<&InterfaceSelector> = Vec::new();
    for interface in &config.network().interfaces {
        match &interface.virtual_link {
            Some(link) => selectors.extend(link.member_interfaces()),
            None => selectors.push(&interface.selector),
        }
    }
    let mut nics = entries(directory);
    nics.retain(|nic| selectors.iter().any(|selector| is_selected(selector, nic)));
    if !all_need_an_extension(&nics, modules) {
        return Ok(());
    }
    Err(ConfigConflict {
        field: "machine.network.interfaces",
        message: "selects only NICs whose driver comes from an extension, so the locked machine \
                  could not reach a Tang server"
            .to_owned(),
        hint: "add a NIC that the OS image supports, with a route to the servers".to_owned(),
    })
}

/// Fails if the running machine reaches the server through a NIC that needs an extension.
pub(super) fn check_route(server: SocketAddr) -> anyhow::Result<()> {
    if let Some(modules) = files::read_per_boot_note(Path::new(OS_MODULES_FILE))
        && let Some(name) = source_interface(server)
    {
        ensure!(
            !needs_an_extension(&Path::new(INTERFACES_DIR).join(&name), &modules),
            "the route to the server uses {name}, whose driver comes from an extension on the encrypted volume"
        );
    }
    Ok(())
}

/// Returns the interface that has the source address for `server`. Sends no packet.
fn source_interface(server: SocketAddr) -> Option<String> {
    let socket = UdpSocket::bind(if server.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })
    .ok()?;
    socket.connect(server).ok()?;
    let source = socket.local_addr().ok()?.ip();
    getifaddrs().ok()?.find_map(|entry| {
        let address = entry.address?;
        let ip = match address.as_sockaddr_in() {
            Some(v4) => IpAddr::V4(v4.ip()),
            None => IpAddr::V6(address.as_sockaddr_in6()?.ip()),
        };
        (ip == source).then_some(entry.interface_name)
    })
}

fn is_selected(selector: &InterfaceSelector, nic: &Path) -> bool {
    let (pattern, value) = match selector {
        InterfaceSelector::Name(name) => (name, file_name(nic)),
        InterfaceSelector::Driver(driver) => (
            driver,
            file_name(&nic.join("device/driver").read_link().unwrap_or_default()),
        ),
        InterfaceSelector::HardwareAddress(address) => (
            address,
            std::fs::read_to_string(nic.join("address")).unwrap_or_default(),
        ),
    };
    glob_matches(pattern.as_bytes(), value.trim().as_bytes())
}

/// A bond, bridge or VLAN needs an extension if all interfaces below it do.
fn needs_an_extension(interface: &Path, modules: &str) -> bool {
    if let Ok(module) = interface.join("device/driver/module").canonicalize() {
        // A driver that is built into the kernel has no `initstate`.
        return module.join("initstate").exists()
            && !modules.contains(&format!("/{}.ko", file_name(&module)));
    }
    let mut lower = entries(interface);
    lower.retain(|path| file_name(path).starts_with("lower_"));
    all_need_an_extension(&lower, modules)
}

fn all_need_an_extension(interfaces: &[PathBuf], modules: &str) -> bool {
    !interfaces.is_empty()
        && interfaces
            .iter()
            .all(|interface| needs_an_extension(interface, modules))
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    directory
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}

fn file_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn config_is_refused_if_all_its_nics_need_an_extension() {
        let (dir, modules) = (
            tempfile::tempdir().unwrap(),
            "kernel/drivers/net/igb.ko.xz:\n",
        );
        let net = dir.path().join("net");
        std::fs::create_dir_all(net.join("bond0")).unwrap();
        for (nic, module, bond_needs_extension) in
            [("eth1", "vendor", true), ("eth0", "igb", false)]
        {
            let (driver, module) = (net.join(nic).join("device/driver"), dir.path().join(module));
            std::fs::create_dir_all(module.join("initstate")).unwrap();
            std::fs::create_dir_all(&driver).unwrap();
            symlink(module, driver.join("module")).unwrap();
            symlink(net.join(nic), net.join(format!("bond0/lower_{nic}"))).unwrap();
            assert_eq!(
                needs_an_extension(&net.join("bond0"), modules),
                bond_needs_extension
            );
        }
        for (name, is_accepted) in [("eth0", true), ("eth1", false), ("eth*", true)] {
            let fields =
                format!("machine:\n  network: {{interfaces: [{{name: '{name}', dhcp: true}}]}}\n");
            let text = include_str!("../../../../../config/tests/documents/accepted/least.yaml")
                .replacen("machine:\n", &fields, 1);
            let config = machine_config::parse_and_validate(text.as_bytes())
                .unwrap()
                .config;
            assert_eq!(
                check_selected_nics(&config, &net, modules).is_ok(),
                is_accepted,
                "{name}"
            );
        }
    }
}
