//! Imports the separate config documents that replace the `machine` and `cluster` sections in newer
//! Talos releases.

use machine_config::syntax::{Node, Step};

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Origin, Section};
use super::kubernetes::{CONTROL_PLANE, NO_LOAD_BALANCER};
use super::links::Links;
use super::others::without_counterpart;
use super::patches::Gone;
use super::{cluster, environment, install, kubelet, kubernetes, machine, programs};
use super::{registries, rules, storage, system, wires};

/// Settings that are collected from several documents and imported together at the end.
#[derive(Default)]
pub(super) struct Parts {
    pub(super) links: Links,
    /// The admission plugin configs, one per document.
    pub(super) plugins: Vec<Item>,
    /// The `KubeNetworkConfig` document, if any. With this format, the pod network is a separate
    /// document.
    pub(super) network: Option<Item>,
    pub(super) flannel: bool,
    /// The origin of a patch that deletes the Flannel document that Talos generates.
    unplugged: Option<Origin>,
}

type Read = fn(&mut Section, &mut Parts, &mut Account);

/// Document kinds that are imported first, because other documents depend on them.
const FIRST: [(&str, Read); 2] = [
    ("KubeClusterConfig", kubernetes::cluster),
    ("KubeNetworkConfig", |section, _, account| {
        cluster::ranges(section, account);
    }),
];

/// The importer for each remaining document kind that has an equivalent in a `MachineConfig`.
const READ: [(&str, Read); 43] = [
    ("HostnameConfig", wires::hostname),
    ("LinkAliasConfig", wires::alias),
    ("LinkConfig", wires::link),
    ("BondConfig", wires::bond),
    ("BridgeConfig", wires::bridge),
    ("VLANConfig", wires::vlan),
    ("VRFConfig", wires::vrf),
    ("RoutingRuleConfig", rules::read),
    ("DHCPv4Config", wires::dhcp4),
    ("DHCPv6Config", wires::dhcp6),
    ("Layer2VIPConfig", wires::virtual_ip),
    ("StaticHostConfig", wires::host),
    ("ResolverConfig", wires::resolver),
    ("TimeSyncConfig", wires::time),
    ("NetworkDefaultActionConfig", wires::default_action),
    ("NetworkRuleConfig", wires::rule),
    ("RegistryMirrorConfig", |section, _, account| {
        let host = name(section, account);
        registries::mirror(&host, section, account);
    }),
    ("RegistryTLSConfig", |section, _, account| {
        let host = name(section, account);
        registries::tls(&host, section, account);
    }),
    ("RegistryAuthConfig", |section, _, account| {
        let host = name(section, account);
        registries::auth(&host, section, account);
    }),
    ("TrustedRootsConfig", system::trusted_roots),
    ("WatchdogTimerConfig", system::watchdog),
    ("EnvironmentConfig", |section, _, account| {
        environment::variables(section.take("variables"), account);
    }),
    ("KernelModuleConfig", |section, _, account| {
        machine::kernel_module(section, account);
    }),
    ("SysctlConfig", |section, _, account| {
        machine::texts(section.take("params"), &["machine", "sysctls"], account);
    }),
    ("UdevRulesConfig", |section, _, account| {
        machine::udev_rules(section, account);
    }),
    ("EtcFileConfig", system::file),
    ("UnattendedInstallConfig", |section, _, account| {
        install::unattended(section, account);
    }),
    ("SwapVolumeConfig", storage::swap),
    ("UserVolumeConfig", storage::volume),
    ("KubeNodeConfig", kubernetes::node),
    ("KubeletConfig", |section, _, account| {
        kubelet::kubelet(section, account);
    }),
    ("KubePrismConfig", kubernetes::load_balancer),
    ("KubeAPIServerConfig", |section, _, account| {
        programs::api_server(section, account);
    }),
    ("KubeControllerManagerConfig", |section, _, account| {
        programs::controller_manager(section, account);
    }),
    ("KubeSchedulerConfig", |section, _, account| {
        programs::scheduler(section, account);
    }),
    ("EtcdMemberConfig", |section, _, account| {
        programs::etcd(section, account);
    }),
    ("KubeProxyConfig", |section, _, account| {
        programs::kube_proxy(section, account);
    }),
    ("KubeCoreDNSConfig", |section, _, account| {
        programs::core_dns(section, account);
    }),
    ("KubeAuditPolicyConfig", kubernetes::audit_policy),
    ("KubeAuthenticationConfig", kubernetes::authentication),
    ("KubeInlineManifestConfig", |section, _, account| {
        let _ = section.take("name");
        cluster::manifest(section.take("manifest"), account);
    }),
    ("KubeExternalManifestConfig", |section, _, account| {
        let _ = section.take("name");
        cluster::external_manifest(section.take("url"), account);
    }),
    ("KubeAuthorizerConfig", kubernetes::authorizer),
];

/// The Talos documents that have not been imported yet, each with its kind.
#[derive(Default)]
pub(super) struct Documents(Vec<(String, Item)>);

impl Documents {
    pub(super) fn push(&mut self, item: Item) {
        let kind = item.node.get("kind").and_then(Node::text);
        let kind = kind.unwrap_or_default().to_owned();
        self.0.push((kind, item));
    }

    /// Imports the documents that all other settings depend on.
    pub(super) fn first(&mut self, parts: &mut Parts, account: &mut Account) {
        if let Some((_, item)) = self.0.iter().find(|(kind, _)| kind == "KubeNetworkConfig") {
            let (origin, node) = (item.origin.clone(), item.node.clone());
            parts.network = Some(Item { origin, node });
        }
        self.read(&FIRST, parts, account);
    }

    /// Imports all remaining documents, and reports those without an equivalent as skipped.
    pub(super) fn rest(mut self, parts: &mut Parts, account: &mut Account) {
        self.0.retain(|(kind, item)| {
            let flannel = kind == "KubeFlannelCNIConfig";
            if flannel {
                parts.flannel = true;
                cluster::flannel(&item.of("KubeFlannelCNIConfig"), account);
            }
            !flannel
        });
        self.read(&READ, parts, account);
        for (kind, item) in self.0 {
            if kind == "KubeAdmissionControlConfig" {
                parts.plugins.push(item);
            } else {
                without_counterpart(&kind, &item, account);
            }
        }
    }

    fn read(&mut self, known: &[(&'static str, Read)], parts: &mut Parts, account: &mut Account) {
        for (name, read) in known {
            let (own, others) = std::mem::take(&mut self.0)
                .into_iter()
                .partition(|(kind, _)| kind == name);
            self.0 = others;
            let own: Vec<(String, Item)> = own;
            for (_, item) in own {
                account.section(Some(item.of(name)), |account, section| {
                    let _ = (section.take("apiVersion"), section.take("kind"));
                    read(section, parts, account);
                });
            }
        }
    }
}

/// Handles patches that delete Talos defaults. Each deletion is converted to a setting or reported
/// as skipped.
pub(super) fn without(gone: Vec<Gone>, parts: &mut Parts, account: &mut Account) {
    let controls = account.draft.text(&["machine", "role"]) == Some("controlplane");
    for Gone { kind, path, origin } in gone {
        let keys = path.steps().iter().rev().map(|step| match step {
            Step::Key(key) => key.as_str(),
            Step::Index(_) => "",
        });
        let mut keys = keys.chain([""]);
        let (last, above) = (keys.next(), keys.next());
        match (last.unwrap_or_default(), above) {
            ("", None) if kind == "KubeFlannelCNIConfig" => parts.unplugged = Some(origin),
            (CONTROL_PLANE, Some("taints" | "nodeTaints")) | ("taints", Some("")) if controls => {
                let path = at(&["cluster", "allowSchedulingOnControlPlanes"]);
                account.draft.set(path, true, origin);
            }
            (NO_LOAD_BALANCER, _) if controls => account.leave(
                &origin,
                "control planes always have this label, so cloud load balancers and MetalLB exclude them",
                "for MetalLB, set ignoreExcludeLB in the Helm chart's values",
            ),
            _ => {
                let what = if path.steps().is_empty() {
kind
} else {
path.to_string()
};
                let why = format!("deletes {what}, which the imported config does not contain");
                account.leave(&origin, &why, "no action is needed");
            }
        }
    }
}

/// Takes the document's `name` field. Returns an empty string if it is missing.
pub(super) fn name(section: &mut Section, account: &mut Account) -> String {
    let name = section.take("name").and_then(|item| account.text(&item));
    name.unwrap_or_default()
}

/// Imports the settings that combine several documents: admission plugins, the pod network and
/// interfaces.
pub(super) fn together(parts: Parts, has_addon: bool, account: &mut Account) {
    let Parts {
        links,
        plugins,
        network,
        flannel,
        unplugged,
    } = parts;
    kubernetes::admission(plugins, account);
    let controls = account.draft.text(&["machine", "role"]) == Some("controlplane");
    let bare = network.map(|network| network.origin).or(unplugged);
    if let Some(origin) = bare
        && controls
        && !flannel
        && !has_addon
    {
        let path = at(&["cluster", "networkAddon", "type"]);
        account.draft.set(path, "none", origin);
    }
    links.finish(account);
}
