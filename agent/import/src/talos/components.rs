//! Imports the settings of the control plane components, etcd, kube-proxy and CoreDNS, in both the
//! older and the newer Talos format.

use machine_config::ComponentKind;
use machine_config::syntax::{DocumentPath, YamlWriter};
use serde_json::Value;

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::super::{args, proxy};
use super::images::{import_kubernetes_version_from_tag, skip_component_image};
use super::machine::skip_talos_secrets;
use super::mapping_to_yaml;

pub(super) fn import_components(section: &mut InputSection, state: &mut ImportState) {
    let item = section.take("apiServer");
    state.import_section_with(item, |state, section| import_api_server(section, state));
    let item = section.take("controllerManager");
    state.import_section_with(item, |state, section| {
        import_controller_manager(section, state)
    });
    let item = section.take("scheduler");
    state.import_section_with(item, |state, section| import_scheduler(section, state));
    let item = section.take("etcd");
    state.import_section_with(item, |state, section| import_etcd(section, state));
    let item = section.take("proxy");
    state.import_section_with(item, |state, section| import_kube_proxy(section, state));
    let item = section.take("coreDNS");
    state.import_section_with(item, |state, section| import_core_dns(section, state));
}

pub(super) fn import_api_server(section: &mut InputSection, state: &mut ImportState) {
    let to = field_path(&["cluster", "apiServer"]);
    import_common_settings(section, ComponentKind::ApiServer, &to, state);
    let lists = [
        ("enable-admission-plugins", "NodeRestriction"),
        ("authorization-mode", "Node,RBAC"),
    ];
    add_implicit_list_values(&lists, &to.key("extraArgs"), state);
    let names = section.take("certSANs").or(section.take("certExtraSANs"));
    state.copy_list(names, &to.key("certSANs"));
    import_embedded_file(section.take("auditPolicy"), to.key("auditPolicy"), state);
    if let Some(item) = section
        .take("admissionControl")
        .filter(|item| !item.is_empty())
    {
        let mut out = admission_config_writer();
        out.write_node("plugins", &item.node);
        let field = to.key("admissionConfiguration");
        state.draft.set_if_valid(field, out.finish(), item.origin);
    }
    let config = section.take("authorizationConfig");
    state.skip_unless_default(
        config,
        &[],
        "Talos's own format for the list of API server authorizers is not imported",
        "cluster.apiServer.authorizationConfiguration",
    );
    let policies = section.take("disablePodSecurityPolicy");
    state.skip_unless_default(
        policies,
        &["true"],
        "PodSecurityPolicy has been removed from Kubernetes",
        "remove this setting",
    );
    let probes = section.take("startupProbes");
    let instead = "set cluster.apiServer.timeoutForControlPlane to change how long the API server may take to start";
    state.skip_unless_default(
        probes,
        &["true"],
        "startup probes cannot be disabled for control plane pods",
        instead,
    );
    super::cluster::skip_custom_api_server_port(section.take("apiPort"), state);
}

/// Talos appends these flags' values to its defaults, but an extra argument replaces the agent's.
fn add_implicit_list_values(
    lists: &[(&str, &str)],
    extra_args: &DocumentPath,
    state: &mut ImportState,
) {
    for &(flag, defaults) in lists {
        let mut entries = state.draft.0.iter_mut();
        let Some(entry) =
            entries.find(|entry| entry.path == *extra_args && entry.value["name"] == flag)
        else {
            continue;
        };
        let mut values: Vec<_> = defaults.split(',').collect();
        for value in entry.value["value"].as_str().unwrap_or_default().split(',') {
            if !value.is_empty() && !values.contains(&value) {
                values.push(value);
            }
        }
        let merged = values.join(",");
        entry.value["value"] = merged.into();
    }
}

pub(super) fn import_controller_manager(section: &mut InputSection, state: &mut ImportState) {
    let to = field_path(&["cluster", "controllerManager"]);
    import_common_settings(section, ComponentKind::ControllerManager, &to, state);
    // Without `*`, the controller manager runs only the controllers that the flag names.
    let lists = [("controllers", "*,tokencleaner")];
    add_implicit_list_values(&lists, &to.key("extraArgs"), state);
}

pub(super) fn import_scheduler(section: &mut InputSection, state: &mut ImportState) {
    let to = field_path(&["cluster", "scheduler"]);
    import_common_settings(section, ComponentKind::Scheduler, &to, state);
    let config = section.take("config").filter(|config| !config.is_empty());
    // The newer Talos format omits `apiVersion` and `kind`.
    let whole = config
        .as_ref()
        .is_none_or(|config| config.node.get("kind").is_some());
    let head = if whole {
        ""
    } else {
        "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n"
    };
    if let Some(config) = config {
        match mapping_to_yaml(&config) {
            Some(text) => {
                let text = head.to_owned() + &text;
                state
                    .draft
                    .set_if_valid(to.key("config"), text, config.origin);
            }
            None => state.copy_string(Some(config), to.key("config")),
        }
    }
}

pub(super) fn import_etcd(section: &mut InputSection, state: &mut ImportState) {
    skip_component_image(section.take("image"), state);
    skip_talos_secrets(section.take("ca"), state);
    let to = field_path(&["cluster", "etcd"]);
    args::import_extra_args_volumes_envs(section, ComponentKind::Etcd, &[], &to, state);
    for name in ["subnet", "advertisedSubnets", "listenSubnets"] {
        let instead = "machine.nodeAddress.subnets";
        state.skip_unless_default(
            section.take(name),
            &[],
            "etcd subnets cannot be configured: etcd always uses the node's own address",
            instead,
        );
    }
}

pub(super) fn import_kube_proxy(section: &mut InputSection, state: &mut ImportState) {
    skip_component_image(section.take("image"), state);
    let to = field_path(&["cluster", "proxy"]);
    import_disabled_flag(section, to.clone(), state);
    state.copy_string(section.take("mode"), to.key("mode"));
    let instead =
        "replace the kube-proxy arguments with the equivalent fields in cluster.proxy.extraConfig";
    state.skip_unless_default(
        section.take("extraArgs"),
        &[],
        "kube-proxy is configured by its config file, not by arguments",
        instead,
    );
    proxy::import_kube_proxy_config(section.take("config"), state);
    skip_resources(section, state);
}

pub(super) fn import_core_dns(section: &mut InputSection, state: &mut ImportState) {
    skip_component_image(section.take("image"), state);
    import_disabled_flag(section, field_path(&["cluster", "dns"]), state);
}

/// Imports the settings that the API server, controller manager and scheduler have in common.
fn import_common_settings(
    section: &mut InputSection,
    component: ComponentKind,
    to: &DocumentPath,
    state: &mut ImportState,
) {
    import_kubernetes_version_from_tag(section.take("image"), state);
    args::import_extra_args_volumes_envs(section, component, &[], to, state);
    let why = "a component cannot be disabled: every control plane runs all components";
    state.skip_unless_default(
        section.take("enabled"),
        &["true"],
        why,
        "remove this setting",
    );
    state.skip_unless_default(
        section.take("env"),
        &[],
        "environment variables for individual control plane components are not supported",
        "use machine.proxy to configure an HTTP proxy",
    );
    skip_resources(section, state);
}

fn skip_resources(section: &mut InputSection, state: &mut ImportState) {
    let why = "resource requests cannot be configured for Kubernetes components, which use kubeadm's defaults";
    state.skip_unless_default(section.take("resources"), &[], why, "remove this setting");
}

/// Disables an add-on if the input has `disabled: true`, or `enabled: false` in the newer Talos
/// format.
fn import_disabled_flag(section: &mut InputSection, to: DocumentPath, state: &mut ImportState) {
    for (name, off_value) in [("disabled", true), ("enabled", false)] {
        if let Some(item) = section.take(name)
            && state.expect_boolean(&item) == Some(off_value)
        {
            state.draft.set(to.key("enabled"), false, item.origin);
        }
    }
}

fn import_embedded_file(item: Option<InputValue>, to: DocumentPath, state: &mut ImportState) {
    let Some(item) = item else { return };
    match mapping_to_yaml(&item) {
        Some(text) => state.draft.set_if_valid(to, text, item.origin),
        None => state.copy_string(Some(item), to),
    }
}

/// Starts an `AdmissionConfiguration` document, to which the caller adds the plugins.
pub(super) fn admission_config_writer() -> YamlWriter {
    let mut out = YamlWriter::empty();
    out.write_json_field(0, "apiVersion", &Value::from("apiserver.config.k8s.io/v1"));
    out.write_json_field(0, "kind", &Value::from("AdmissionConfiguration"));
    out
}
