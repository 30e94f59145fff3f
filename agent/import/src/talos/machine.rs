//! Imports the `machine` section of a Talos config.

use machine_config::syntax::Node;
use machine_config::{Fault, Role};
use serde_json::json;

use super::super::Words;
use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Origin, Section};
use super::links::Links;
use super::{environment, features, install, kubelet, network, registries};

/// Name prefixes of kernel modules that come from Talos system extensions and are not in the OS
/// image.
const EXTENSION_MODULES: [&str; 11] = [
    "amdgpu",
    "apex",
    "btrfs",
    "gasket",
    "hailo",
    "i915",
    "nouveau",
    "nvidia",
    "thunderbolt",
    "xe",
    "zfs",
];

pub(super) const KEYS: &str = "contains secrets of the Talos cluster; the new cluster has its own keys";

/// Reports Talos keys and tokens as skipped. They all produce the same finding, so that it appears
/// only once.
pub(super) fn keys(item: Option<Item>, account: &mut Account) {
    if item.is_some_and(|item| !item.is_empty()) {
        let all = Origin::Nowhere("keys and tokens");
        let why = "belong to the Talos cluster; the new cluster has its own keys and tokens";
        account.leave(&all, why, "no action is needed");
    }
}

pub(super) fn machine(item: Option<Item>, words: &Words, links: &mut Links, account: &mut Account) {
    account.section(item, |account, section| {
        role(section.take("type"), words, account);
        for name in ["token", "ca", "acceptedCAs"] {
            keys(section.take(name), account);
        }
        account.carry_list(section.take("certSANs"), &at(&["machine", "certSANs"]));
        let own = section.take("kubelet");
        account.section(own, |account, section| kubelet::kubelet(section, account));
        network::network(section.take("network"), links, account);
        let install = section.take("install");
        account.section(install, |account, section| {
            install::install(section, account)
        });
        let registries = section.take("registries");
        account.section(registries, |account, section| {
            registries::registries(section, account);
        });
        let time = section.take("time");
        account.section(time, |account, section| self::time(section, account));
        texts(section.take("sysctls"), &["machine", "sysctls"], account);
        texts(
            section.take("nodeLabels"),
            &["machine", "kubelet", "nodeLabels"],
            account,
        );
        let annotations = section.take("nodeAnnotations");
        texts(
            annotations,
            &["machine", "kubelet", "nodeAnnotations"],
            account,
        );
        taints(section.take("nodeTaints"), account);
        let kernel = section.take("kernel");
        account.section(kernel, |account, section| {
            for module in account.entries(section.take("modules")) {
                account.section(Some(module), |account, section| {
                    kernel_module(section, account);
                });
            }
        });
        let udev = section.take("udev");
        account.section(udev, |account, section| udev_rules(section, account));
        environment::variables(section.take("env"), account);
        let features = section.take("features");
        account.section(features, |account, section| {
            features::features(section, account);
        });
        files(section.take("files"), account);
        others(section, account);
    });
}

/// Reports the `machine` fields that have no equivalent as skipped.
fn others(section: &mut Section, account: &mut Account) {
    for (name, why, instead) in [
        (
            "baseRuntimeSpecOverrides",
            "overrides of the base OCI runtime spec are not supported",
            "set base_runtime_spec in machine.containerd.extraConfig to a file under /var",
        ),
        (
            "controlPlane",
            "the controller manager and the scheduler always run on every control plane",
            "remove this setting",
        ),
        (
            "disks",
            "extra disks are selected by their properties, not by device name",
            "use machine.volumes with the disk's serial",
        ),
        (
            "logging",
            "logs are forwarded as syslog, not in Talos's format",
            "machine.syslog",
        ),
        (
            "pods",
            "static pods are used only for the control plane",
            "use a DaemonSet in cluster.extraManifests instead",
        ),
        (
            "seccompProfiles",
            "seccomp profiles cannot be set in a machine config",
            "use a pod that writes the profiles to /var/lib/kubelet/seccomp",
        ),
        (
            "sysfs",
            "sysfs values cannot be set in a machine config",
            "use a privileged pod, or machine.udevRules for a device",
        ),
        (
            "systemDiskEncryption",
            "disk encryption is not supported",
            "remove this setting",
        ),
    ] {
        account.leave_unless(section.take(name), &[], why, instead);
    }
}

fn role(item: Option<Item>, words: &Words, account: &mut Account) {
    let path = at(&["machine", "role"]);
    if let Some(role) = words.role {
        return account
            .draft
            .set(path, role.as_str(), Origin::Flag("--role"));
    }
    let Some(item) = item else { return };
    let Some(text) = account.text(&item) else {
        return;
    };
    let role = match text.to_ascii_lowercase().as_str() {
        "controlplane" | "init" => Role::ControlPlane,
        "worker" | "join" => Role::Worker,
        _ => {
            let fault = Fault::new("is not a valid Talos machine type").hint("use controlplane or worker");
            return account.refuse(&item.origin, fault);
        }
    };
    account.draft.set(path, role.as_str(), item.origin);
}

fn time(section: &mut Section, account: &mut Account) {
    account.carry_list(
        section.take("servers"),
        &at(&["machine", "network", "timeServers"]),
    );
    clock(section.take("disabled"), "false", account);
    boot_timeout(section.take("bootTimeout"), account);
}

pub(super) fn clock(item: Option<Item>, same: &str, account: &mut Account) {
    let why = "time sync cannot be disabled: certificates and etcd need a correct clock";
    account.leave_unless(
        item,
        &[same],
        why,
        "list reachable NTP servers in machine.network.timeServers",
    );
}

pub(super) fn boot_timeout(item: Option<Item>, account: &mut Account) {
    let why = "booting does not wait for time sync";
    account.leave_unless(item, &["0s", "0"], why, "no action is needed");
}

/// Copies a mapping of arbitrary keys to strings, such as sysctls or labels, to the config path
/// `to`.
pub(super) fn texts(item: Option<Item>, to: &[&str], account: &mut Account) {
    let Some(item) = item else { return };
    for (key, value) in account.fields(item) {
        if let Some(text) = account.text(&value) {
            account.draft.try_set(at(to).key(&key), text, value.origin);
        }
    }
}

/// Imports taints written as `key: value:Effect`, `key: :Effect` or `key: Effect`.
pub(super) fn taints(item: Option<Item>, account: &mut Account) {
    let Some(item) = item else { return };
    for (key, taint) in account.fields(item) {
        let Some(text) = account.text(&taint) else {
            continue;
        };
        let (value, effect) = text.rsplit_once(':').unwrap_or(("", &text));
        let mut entry = json!({ "key": key, "effect": effect });
        if !value.is_empty() {
            entry["value"] = value.into();
        }
        account
            .draft
            .try_add(at(&["machine", "kubelet", "taints"]), entry, taint.origin);
    }
}

pub(super) fn kernel_module(section: &mut Section, account: &mut Account) {
    let parameters = account.entries(section.take("parameters"));
    if let Some(name) = section.take("name")
        && let Some(text) = account.text(&name)
    {
        let of_extension = |family: &&str| text.split(['_', '-']).next() == Some(*family);
        if EXTENSION_MODULES.iter().any(of_extension) {
            let why = format!("the kernel module {text} is not in the OS image");
            return account.leave(
                &name.origin,
                &why,
                "workloads that need this driver cannot run on the imported machine",
            );
        }
        let words = parameters.iter().filter_map(|one| account.text(one));
        let words: Vec<_> = std::iter::once(text).chain(words).collect();
        let to = at(&["machine", "kernelModules"]);
        account
            .draft
            .try_add(to, words.join(" ").into(), name.origin);
    }
}

pub(super) fn udev_rules(section: &mut Section, account: &mut Account) {
    for rule in account.entries(section.take("rules")) {
        let text = account.text(&rule).unwrap_or_default();
        // One entry may contain a whole rules file, including comments.
        let lines = text.replace("\\\n", " ");
        let lines = lines.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let to = at(&["machine", "udevRules"]);
            account.draft.try_add(to, line.into(), rule.origin.clone());
        }
    }
}

/// Imports CA certificates from `machine.files`, and reports all other files as skipped.
fn files(item: Option<Item>, account: &mut Account) {
    for entry in account.entries(item) {
        let text = |name| {
            entry
                .node
                .get(name)
                .and_then(Node::text)
                .unwrap_or_default()
        };
        let (path, content) = (text("path"), text("content"));
        if path.starts_with("/etc/ssl") && content.contains("-----BEGIN CERTIFICATE-----") {
            let to = at(&["machine", "trustedCAs"]);
            account
                .draft
                .try_add(to, content.into(), entry.origin.clone());
            continue;
        }
        let (why, instead) = file(path);
        account.leave(&entry.origin, why, instead);
    }
}

pub(super) fn file(path: &str) -> (&'static str, &'static str) {
    const SYSTEM: &str = "a machine config cannot write system files";
    match path {
        path if path.starts_with("/etc/cri/conf.d") => (
            "containerd config files are not imported",
            "move the settings to machine.containerd.extraConfig",
        ),
        path if path.contains("iscsi") => (SYSTEM, "machine.iscsi"),
        path if path.starts_with("/etc/ssl") || path.contains("ca-certificates") => {
            (SYSTEM, "machine.trustedCAs")
        }
        path if path.starts_with("/var/") => (
            "a machine config cannot write files under /var, but pods can",
            "write the file with a DaemonSet in cluster.extraManifests",
        ),
        _ => (
            SYSTEM,
            "for a file of the API server, controller manager or scheduler, use its files field, such as cluster.apiServer.files",
        ),
    }
}
