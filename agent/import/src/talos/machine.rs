//! The part `machine`.

use machine_config::syntax::Node;
use machine_config::{Fault, Role};
use serde_json::json;

use super::super::Words;
use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Origin, Section};
use super::links::Links;
use super::{environment, features, install, kubelet, network, registries};

/// The first word of the names of modules that Talos' system extensions provide, and the image lacks.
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

pub(super) const KEYS: &str = "is of the other cluster, and this one has keys of its own";

/// Tells once for all of them that they stay where they are.
pub(super) fn keys(item: Option<Item>, account: &mut Account) {
    if item.is_some_and(|item| !item.is_empty()) {
        let all = Origin::Nowhere("keys and tokens");
        let why = "are of the other cluster, and this one has its own";
        account.leave(&all, why, "nothing is needed");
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

/// What has no field here, with the reason.
fn others(section: &mut Section, account: &mut Account) {
    for (name, why, instead) in [
        (
            "baseRuntimeSpecOverrides",
            "is in no file of its own here",
            "machine.containerd.extraConfig may name a base_runtime_spec below /var",
        ),
        (
            "controlPlane",
            "controller manager and scheduler run on every control plane",
            "remove it",
        ),
        (
            "disks",
            "disks are named by what they are",
            "machine.volumes with the disk's serial",
        ),
        (
            "logging",
            "they are sent in another format here",
            "machine.syslog",
        ),
        (
            "pods",
            "static pods are the control plane's alone",
            "a DaemonSet in cluster.extraManifests",
        ),
        (
            "seccompProfiles",
            "profiles are not brought by a config",
            "a pod can write them below /var/lib/kubelet/seccomp",
        ),
        (
            "sysfs",
            "is not set here",
            "a pod with the right to it can, or machine.udevRules for a device",
        ),
        (
            "systemDiskEncryption",
            "disks are not encrypted here",
            "remove it",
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
            let fault = Fault::new("is no type of a machine").hint("write controlplane or worker");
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
    let why = "the clock is always kept: certificates and etcd need it";
    account.leave_unless(
        item,
        &[same],
        why,
        "machine.network.timeServers names servers that can be reached",
    );
}

pub(super) fn boot_timeout(item: Option<Item>, account: &mut Account) {
    let why = "a boot does not wait for the time";
    account.leave_unless(item, &["0s", "0"], why, "nothing is needed");
}

/// Names and texts that are anybody's.
pub(super) fn texts(item: Option<Item>, to: &[&str], account: &mut Account) {
    let Some(item) = item else { return };
    for (key, value) in account.fields(item) {
        if let Some(text) = account.text(&value) {
            account.draft.try_set(at(to).key(&key), text, value.origin);
        }
    }
}

/// `key: value:Effect`, `key: :Effect` or `key: Effect`.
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
            let why = format!("{text} is not among the image's kernel modules");
            return account.leave(
                &name.origin,
                &why,
                "workloads that need this driver cannot run here",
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
        // Rules of a file come as one text, with its comments.
        let lines = text.replace("\\\n", " ");
        let lines = lines.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let to = at(&["machine", "udevRules"]);
            account.draft.try_add(to, line.into(), rule.origin.clone());
        }
    }
}

/// Each by what it is for.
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
    const SYSTEM: &str = "the system's files are no one's to write";
    match path {
        path if path.starts_with("/etc/cri/conf.d") => (
            "is of containerd's configuration",
            "write its fields into machine.containerd.extraConfig",
        ),
        path if path.contains("iscsi") => (SYSTEM, "machine.iscsi"),
        path if path.starts_with("/etc/ssl") || path.contains("ca-certificates") => {
            (SYSTEM, "machine.trustedCAs")
        }
        path if path.starts_with("/var/") => (
            "files below /var are pods' to write",
            "a DaemonSet in cluster.extraManifests",
        ),
        _ => (
            SYSTEM,
            "files of API server, controller manager and scheduler have fields: cluster.apiServer.files",
        ),
    }
}
