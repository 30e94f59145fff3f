//! Imports the `machine` section of a Talos config.

use machine_config::syntax::YamlNode;
use machine_config::{Role, ValueError};
use serde_json::json;

use super::super::ImportOptions;
use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue, ValueOrigin};
use super::super::state::ImportState;
use super::links::InterfaceDrafts;
use super::{encryption, environment, extensions, features, install, kubelet, network, registries};

pub(super) const TALOS_SECRETS_SKIPPED_MESSAGE: &str =
    "the document contains secrets of the Talos cluster; the new cluster has its own keys";

/// Reports Talos keys and tokens as skipped. They all produce the same finding, so that it appears
/// only once.
pub(super) fn skip_talos_secrets(item: Option<InputValue>, state: &mut ImportState) {
    if !state.is_talos_takeover && item.is_some_and(|item| !item.is_empty()) {
        let all = ValueOrigin::Implicit("keys and tokens");
        let why = "these secrets belong to the Talos cluster; the new cluster has its own keys and tokens";
        state.record_skipped(&all, why, "no action is needed");
    }
}

pub(super) fn import_machine_section(
    item: Option<InputValue>,
    options: &ImportOptions,
    links: &mut InterfaceDrafts,
    state: &mut ImportState,
) {
    state.import_section_with(item, |state, section| {
        import_role(section.take("type"), options, state);
        for name in ["token", "ca", "acceptedCAs"] {
            skip_talos_secrets(section.take(name), state);
        }
        state.copy_list(
            section.take("certSANs"),
            &field_path(&["machine", "certSANs"]),
        );
        encryption::import_system_disk_encryption(section.take("systemDiskEncryption"), state);
        let own = section.take("kubelet");
        state.import_section_with(own, |state, section| {
            kubelet::import_kubelet(section, state)
        });
        network::import_network(section.take("network"), links, state);
        let install = section.take("install");
        state.import_section_with(install, |state, section| {
            install::import_install(section, state)
        });
        let registries = section.take("registries");
        state.import_section_with(registries, |state, section| {
            registries::import_registries(section, state);
        });
        let time = section.take("time");
        state.import_section_with(time, |state, section| self::import_time(section, state));
        import_string_map(section.take("sysctls"), &["machine", "sysctls"], state);
        import_string_map(
            section.take("nodeLabels"),
            &["machine", "kubelet", "nodeLabels"],
            state,
        );
        let annotations = section.take("nodeAnnotations");
        import_string_map(
            annotations,
            &["machine", "kubelet", "nodeAnnotations"],
            state,
        );
        import_taint_map(section.take("nodeTaints"), state);
        let kernel = section.take("kernel");
        state.import_section_with(kernel, |state, section| {
            for module in state.expect_list(section.take("modules")) {
                state.import_section_with(Some(module), |state, section| {
                    import_kernel_module(section, state);
                });
            }
        });
        let udev = section.take("udev");
        state.import_section_with(udev, |state, section| import_udev_rules(section, state));
        environment::import_proxy_env_vars(section.take("env"), state);
        let features = section.take("features");
        state.import_section_with(features, |state, section| {
            features::import_features(section, state);
        });
        import_files(section.take("files"), state);
        skip_unsupported_fields(section, state);
    });
}

/// Reports the `machine` fields that have no equivalent as skipped.
fn skip_unsupported_fields(section: &mut InputSection, state: &mut ImportState) {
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
            "extra disks are not imported: volumes select a disk by its properties, not by device name",
            "use machine.volumes with the disk's serial",
        ),
        (
            "logging",
            "Talos log destinations are not imported: logs are forwarded as syslog, not in Talos's format",
            "machine.syslog",
        ),
        (
            "pods",
            "custom static pods are not supported: static pods are used only for the control plane",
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
            "set sysfs values from a privileged pod, or with machine.udevRules for a device",
        ),
    ] {
        state.skip_unless_default(section.take(name), &[], why, instead);
    }
}

fn import_role(item: Option<InputValue>, options: &ImportOptions, state: &mut ImportState) {
    let path = field_path(&["machine", "role"]);
    if let Some(role) = options.role {
        return state
            .draft
            .set(path, role.as_str(), ValueOrigin::Flag("--role"));
    }
    let Some(item) = item else { return };
    let Some(text) = state.expect_scalar(&item) else {
        return;
    };
    let role = match text.to_ascii_lowercase().as_str() {
        "controlplane" | "init" => Role::ControlPlane,
        "worker" | "join" => Role::Worker,
        _ => {
            let error = ValueError::new("is not a valid Talos machine type")
                .with_hint("use controlplane or worker");
            return state.record_error(&item.origin, error);
        }
    };
    state.draft.set(path, role.as_str(), item.origin);
}

fn import_time(section: &mut InputSection, state: &mut ImportState) {
    state.copy_list(
        section.take("servers"),
        &field_path(&["machine", "network", "timeServers"]),
    );
    skip_disabled_time_sync(section.take("disabled"), "false", state);
    skip_time_sync_boot_timeout(section.take("bootTimeout"), state);
}

pub(super) fn skip_disabled_time_sync(
    item: Option<InputValue>,
    default: &str,
    state: &mut ImportState,
) {
    let why = "time sync cannot be disabled: certificates and etcd need a correct clock";
    state.skip_unless_default(
        item,
        &[default],
        why,
        "list reachable NTP servers in machine.network.timeServers",
    );
}

pub(super) fn skip_time_sync_boot_timeout(item: Option<InputValue>, state: &mut ImportState) {
    let why = "the time sync boot timeout does not apply: booting does not wait for time sync";
    state.skip_unless_default(item, &["0s", "0"], why, "no action is needed");
}

/// Copies a mapping of arbitrary keys to strings, such as sysctls or labels, to the config path
/// `to`.
pub(super) fn import_string_map(item: Option<InputValue>, to: &[&str], state: &mut ImportState) {
    let Some(item) = item else { return };
    for (key, value) in state.expect_mapping(item) {
        if let Some(text) = state.expect_scalar(&value) {
            state
                .draft
                .set_if_valid(field_path(to).key(&key), text, value.origin);
        }
    }
}

/// Imports taints written as `key: value:Effect`, `key: :Effect` or `key: Effect`.
pub(super) fn import_taint_map(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item else { return };
    for (key, taint) in state.expect_mapping(item) {
        let Some(text) = state.expect_scalar(&taint) else {
            continue;
        };
        let (value, effect) = text.rsplit_once(':').unwrap_or(("", &text));
        let mut entry = json!({ "key": key, "effect": effect });
        if !value.is_empty() {
            entry["value"] = value.into();
        }
        state.draft.append_if_valid(
            field_path(&["machine", "kubelet", "taints"]),
            entry,
            taint.origin,
        );
    }
}

pub(super) fn import_kernel_module(section: &mut InputSection, state: &mut ImportState) {
    let parameters = state.expect_list(section.take("parameters"));
    if let Some(name) = section.take("name")
        && let Some(text) = state.expect_scalar(&name)
    {
        if !extensions::provide_module(&text, !parameters.is_empty(), &name.origin, state) {
            return;
        }
        let options = parameters
            .iter()
            .filter_map(|parameter| state.expect_scalar(parameter));
        let options: Vec<_> = std::iter::once(text).chain(options).collect();
        let to = field_path(&["machine", "kernelModules"]);
        state
            .draft
            .append_if_valid(to, options.join(" ").into(), name.origin);
    }
}

pub(super) fn import_udev_rules(section: &mut InputSection, state: &mut ImportState) {
    for rule in state.expect_list(section.take("rules")) {
        let text = state.expect_scalar(&rule).unwrap_or_default();
        // One entry may contain a whole rules file, including comments.
        let lines = text.replace("\\\n", " ");
        let lines = lines.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let to = field_path(&["machine", "udevRules"]);
            state
                .draft
                .append_if_valid(to, line.into(), rule.origin.clone());
        }
    }
}

/// Imports CA certificates from `machine.files`, and reports all other files as skipped.
fn import_files(item: Option<InputValue>, state: &mut ImportState) {
    for entry in state.expect_list(item) {
        let text = |name| {
            entry
                .node
                .get(name)
                .and_then(YamlNode::text)
                .unwrap_or_default()
        };
        let (path, content) = (text("path"), text("content"));
        if path.starts_with("/etc/ssl") && content.contains("-----BEGIN CERTIFICATE-----") {
            let to = field_path(&["machine", "trustedCAs"]);
            state
                .draft
                .append_if_valid(to, content.into(), entry.origin.clone());
            continue;
        }
        let (why, instead) = file_skip_reason(path);
        state.record_skipped(&entry.origin, why, instead);
    }
}

pub(super) fn file_skip_reason(path: &str) -> (&'static str, &'static str) {
    const READ_ONLY_MESSAGE: &str = "a machine config cannot write system files";
    match path {
        path if path.starts_with("/etc/cri/conf.d") => (
            "containerd config files are not imported",
            "move the settings to machine.containerd.extraConfig",
        ),
        path if path.contains("iscsi") => (READ_ONLY_MESSAGE, "machine.iscsi"),
        path if path.starts_with("/etc/ssl") || path.contains("ca-certificates") => {
            (READ_ONLY_MESSAGE, "machine.trustedCAs")
        }
        path if path.starts_with("/var/") => (
            "a machine config cannot write files under /var, but pods can",
            "write the file with a DaemonSet in cluster.extraManifests",
        ),
        _ => (
            READ_ONLY_MESSAGE,
            "for a file of the API server, controller manager or scheduler, use its files field, such as cluster.apiServer.files",
        ),
    }
}
