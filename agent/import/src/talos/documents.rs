//! Imports the separate config documents that replace the `machine` and `cluster` sections in newer
//! Talos releases.

use machine_config::syntax::{DocumentPathSegment, YamlNode};

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue, ValueOrigin};
use super::super::state::ImportState;
use super::kubernetes::{CONTROL_PLANE_KEY, EXCLUDE_FROM_LB_LABEL};
use super::links::InterfaceDrafts;
use super::patches::UnmatchedDeletion;
use super::unsupported::skip_unsupported_document;
use super::{cluster, components, encryption, environment, install, kubelet, kubernetes, machine};
use super::{ethernet, network_documents, registries, rules, storage, system};

/// Settings that are collected from several documents and imported together at the end.
#[derive(Default)]
pub(super) struct CrossDocumentSettings {
    pub(super) links: InterfaceDrafts,
    /// The admission plugin configs, one per document.
    pub(super) plugins: Vec<InputValue>,
    /// The `KubeNetworkConfig` document, if any. With this format, the pod network is a separate
    /// document.
    pub(super) network: Option<InputValue>,
    pub(super) flannel: bool,
    /// The origin of a patch that deletes the Flannel document that Talos generates.
    flannel_deletion: Option<ValueOrigin>,
}

type DocumentImporter = fn(&mut InputSection, &mut CrossDocumentSettings, &mut ImportState);

/// Document kinds that are imported first, because other documents depend on them.
const EARLY_IMPORTERS: [(&str, DocumentImporter); 2] = [
    ("KubeClusterConfig", kubernetes::import_cluster_document),
    ("KubeNetworkConfig", |section, _, account| {
        cluster::import_subnets_and_dns_domain(section, account);
    }),
];

/// The importer for each remaining document kind that has an equivalent in a `MachineConfig`.
const IMPORTERS: [(&str, DocumentImporter); 45] = [
    (
        "HostnameConfig",
        network_documents::import_hostname_document,
    ),
    ("LinkAliasConfig", network_documents::import_link_alias),
    ("LinkConfig", network_documents::import_link),
    ("EthernetConfig", ethernet::import_ethernet),
    ("BondConfig", network_documents::import_bond),
    ("BridgeConfig", network_documents::import_bridge),
    ("VLANConfig", network_documents::import_vlan),
    ("VRFConfig", network_documents::import_vrf),
    ("RoutingRuleConfig", rules::import_routing_rule),
    ("DHCPv4Config", network_documents::import_dhcp4),
    ("DHCPv6Config", network_documents::import_dhcp6),
    ("Layer2VIPConfig", network_documents::import_virtual_ip),
    ("StaticHostConfig", network_documents::import_static_host),
    ("ResolverConfig", network_documents::import_resolver),
    ("TimeSyncConfig", network_documents::import_time_sync),
    (
        "NetworkDefaultActionConfig",
        network_documents::import_firewall_default_action,
    ),
    ("NetworkRuleConfig", network_documents::import_firewall_rule),
    ("RegistryMirrorConfig", |section, _, account| {
        let host = take_document_name(section, account);
        registries::import_mirror(&host, section, account);
    }),
    ("RegistryTLSConfig", |section, _, account| {
        let host = take_document_name(section, account);
        registries::import_tls(&host, section, account);
    }),
    ("RegistryAuthConfig", |section, _, account| {
        let host = take_document_name(section, account);
        registries::import_auth(&host, section, account);
    }),
    ("TrustedRootsConfig", system::import_trusted_roots),
    ("WatchdogTimerConfig", system::import_watchdog),
    ("EnvironmentConfig", |section, _, account| {
        environment::import_proxy_env_vars(section.take("variables"), account);
    }),
    ("KernelModuleConfig", |section, _, account| {
        machine::import_kernel_module(section, account);
    }),
    ("SysctlConfig", |section, _, account| {
        machine::import_string_map(section.take("params"), &["machine", "sysctls"], account);
    }),
    ("UdevRulesConfig", |section, _, account| {
        machine::import_udev_rules(section, account);
    }),
    ("EtcFileConfig", system::skip_etc_file),
    ("UnattendedInstallConfig", |section, _, account| {
        install::import_unattended_install(section, account);
    }),
    ("VolumeConfig", encryption::import_volume_document),
    ("SwapVolumeConfig", storage::import_swap),
    ("UserVolumeConfig", storage::import_user_volume),
    ("KubeNodeConfig", kubernetes::import_node_document),
    ("KubeletConfig", |section, _, account| {
        kubelet::import_kubelet(section, account);
    }),
    ("KubePrismConfig", kubernetes::import_kube_prism),
    ("KubeAPIServerConfig", |section, _, account| {
        components::import_api_server(section, account);
    }),
    ("KubeControllerManagerConfig", |section, _, account| {
        components::import_controller_manager(section, account);
    }),
    ("KubeSchedulerConfig", |section, _, account| {
        components::import_scheduler(section, account);
    }),
    ("EtcdMemberConfig", |section, _, account| {
        components::import_etcd(section, account);
    }),
    ("KubeProxyConfig", |section, _, account| {
        components::import_kube_proxy(section, account);
    }),
    ("KubeCoreDNSConfig", |section, _, account| {
        components::import_core_dns(section, account);
    }),
    ("KubeAuditPolicyConfig", kubernetes::import_audit_policy),
    (
        "KubeAuthenticationConfig",
        kubernetes::import_authentication,
    ),
    ("KubeInlineManifestConfig", |section, _, account| {
        let _ = section.take("name");
        cluster::import_inline_manifest(section.take("manifest"), account);
    }),
    ("KubeExternalManifestConfig", |section, _, account| {
        let _ = section.take("name");
        // The headers belong to the download, which is reported with its URL.
        let _ = section.take("headers");
        cluster::skip_manifest_url(section.take("url"), account);
    }),
    ("KubeAuthorizerConfig", kubernetes::skip_authorizer),
];

/// The Talos documents that have not been imported yet, each with its kind.
#[derive(Default)]
pub(super) struct TalosDocuments(pub(super) Vec<(String, InputValue)>);

impl TalosDocuments {
    pub(super) fn push(&mut self, item: InputValue) {
        let kind = item.node.get("kind").and_then(YamlNode::text);
        let kind = kind.unwrap_or_default().to_owned();
        self.0.push((kind, item));
    }

    /// Imports the documents that all other settings depend on.
    pub(super) fn import_prerequisite_documents(
        &mut self,
        collected: &mut CrossDocumentSettings,
        state: &mut ImportState,
    ) {
        if let Some((_, item)) = self.0.iter().find(|(kind, _)| kind == "KubeNetworkConfig") {
            let (origin, node) = (item.origin.clone(), item.node.clone());
            collected.network = Some(InputValue { origin, node });
        }
        self.run_importers(&EARLY_IMPORTERS, collected, state);
    }

    /// Imports all remaining documents, and reports those without an equivalent as skipped.
    pub(super) fn import_remaining(
        mut self,
        collected: &mut CrossDocumentSettings,
        state: &mut ImportState,
    ) {
        self.0.retain(|(kind, item)| {
            let flannel = kind == "KubeFlannelCNIConfig";
            if flannel {
                collected.flannel = true;
                cluster::skip_flannel(&item.with_kind("KubeFlannelCNIConfig"), state);
            }
            !flannel
        });
        self.run_importers(&IMPORTERS, collected, state);
        for (kind, item) in self.0 {
            if kind == "KubeAdmissionControlConfig" {
                collected.plugins.push(item);
            } else {
                skip_unsupported_document(&kind, &item, state);
            }
        }
    }

    fn run_importers(
        &mut self,
        importers: &[(&'static str, DocumentImporter)],
        collected: &mut CrossDocumentSettings,
        state: &mut ImportState,
    ) {
        for (name, read) in importers {
            let (own, others) = std::mem::take(&mut self.0)
                .into_iter()
                .partition(|(kind, _)| kind == name);
            self.0 = others;
            let own: Vec<(String, InputValue)> = own;
            for (_, item) in own {
                state.import_section_with(Some(item.with_kind(name)), |state, section| {
                    let _ = (section.take("apiVersion"), section.take("kind"));
                    read(section, collected, state);
                });
            }
        }
    }
}

/// Handles patches that delete Talos defaults. Each deletion is converted to a setting or reported
/// as skipped.
pub(super) fn import_deletions_of_defaults(
    deletions: Vec<UnmatchedDeletion>,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let is_control_plane = state.draft.string_at(&["machine", "role"]) == Some("controlplane");
    for UnmatchedDeletion { kind, path, origin } in deletions {
        let keys = path.segments().iter().rev().map(|step| match step {
            DocumentPathSegment::Key(key) => key.as_str(),
            DocumentPathSegment::Index(_) => "",
        });
        let mut keys = keys.chain([""]);
        let (last, above) = (keys.next(), keys.next());
        match (last.unwrap_or_default(), above) {
            ("", None) if kind == "KubeFlannelCNIConfig" => {
                collected.flannel_deletion = Some(origin)
            }
            (CONTROL_PLANE_KEY, Some("taints" | "nodeTaints")) | ("taints", Some(""))
                if is_control_plane =>
            {
                let path = field_path(&["cluster", "allowSchedulingOnControlPlanes"]);
                state.draft.set(path, true, origin);
            }
            (EXCLUDE_FROM_LB_LABEL, _) if is_control_plane => {
                let path = field_path(&["cluster", "excludeControlPlanesFromLoadBalancers"]);
                state.draft.set(path, false, origin);
            }
            _ => {
                let what = if path.segments().is_empty() {
                    kind
                } else {
                    path.to_string()
                };
                let why = format!(
                    "the Talos patch deletes {what}, which the imported config does not contain"
                );
                state.record_skipped(&origin, &why, "no action is needed");
            }
        }
    }
}

/// Takes the document's `name` field. Returns an empty string if it is missing.
pub(super) fn take_document_name(section: &mut InputSection, state: &mut ImportState) -> String {
    let name = section
        .take("name")
        .and_then(|item| state.expect_scalar(&item));
    name.unwrap_or_default()
}

/// Imports the settings that combine several documents: admission plugins, the pod network and
/// interfaces.
pub(super) fn import_cross_document_settings(
    collected: CrossDocumentSettings,
    has_addon: bool,
    state: &mut ImportState,
) {
    let CrossDocumentSettings {
        links,
        plugins,
        network,
        flannel,
        flannel_deletion,
    } = collected;
    kubernetes::import_admission_plugins(plugins, state);
    let is_control_plane = state.draft.string_at(&["machine", "role"]) == Some("controlplane");
    let bare = network.map(|network| network.origin).or(flannel_deletion);
    if let Some(origin) = bare
        && is_control_plane
        && !flannel
        && !has_addon
    {
        let path = field_path(&["cluster", "networkAddon", "type"]);
        state.draft.set(path, "none", origin);
    }
    links.add_to_config_draft(state);
}
