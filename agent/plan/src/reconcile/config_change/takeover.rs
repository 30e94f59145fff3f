//! Decides when a control plane accepts a config that adds, changes or removes `cluster.takeover`.

use machine_config::{ComponentImageSource, EtcdRunAs, MachineConfig, Takeover};

use super::{ConfigConflict, conflict};
use crate::etcd::membership::EtcdMember;
use crate::etcd::retirement::old_machine_of_member;
use crate::render::{self, KEEP_WORKER_LABEL};
use crate::upgrade::minor_versions::{OsImageVersions, PinnedVersions};

const FIELD: &str = "cluster.takeover";

/// The cluster's current Nodes and etcd members.
#[derive(Debug, Default)]
pub struct ClusterMachines {
    /// The names of the Nodes that run machined.
    pub new_nodes: Vec<String>,
    /// The names of the other Nodes, except kept workers.
    pub old_nodes: Vec<String>,
    pub kept_workers: Vec<KeptWorker>,
    /// Empty with an external etcd.
    pub members: Vec<EtcdMember>,
}

/// A worker that does not run machined, and stays in the cluster after the takeover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptWorker {
    pub name: String,
    pub runs_windows: bool,
}

impl KeptWorker {
    /// Returns `None` unless the Node has [`KEEP_WORKER_LABEL`]. A control plane can never stay.
    pub fn from_labels<'a>(name: &str, label: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let is_control_plane = label("node-role.kubernetes.io/control-plane")
            .or(label("node-role.kubernetes.io/master"))
            .is_some();
        (label(KEEP_WORKER_LABEL) == Some("true") && !is_control_plane).then(|| Self {
            name: name.to_owned(),
            runs_windows: label("kubernetes.io/os") == Some("windows"),
        })
    }
}

/// Refuses to finish a takeover with a config whose add-ons do not work on a kept worker.
pub fn check_kept_workers(
    config: &MachineConfig,
    workers: &[KeptWorker],
) -> Result<(), ConfigConflict> {
    if *config.control_plane_image_source() != ComponentImageSource::Embedded {
        return Ok(());
    }
    let has_proxy = config.kube_proxy().enabled;
    for KeptWorker { name, runs_windows } in workers {
        let (problem, alternative) = if !runs_windows && (has_proxy || config.installs_coredns()) {
            (
                "cannot run the kube-proxy and CoreDNS pods from the machined OS image",
                "set cluster.proxy.enabled and cluster.dns.enabled to false",
            )
        } else if has_proxy && config.has_node_load_balancer() {
            // The usual kube-proxy DaemonSet for Windows reads the same ConfigMap.
            (
                "has no node load balancer, which the new ConfigMap kube-proxy would use",
                "set cluster.proxy.enabled to false",
            )
        } else {
            continue;
        };
        return Err(conflict(
            "cluster.image",
            format!("cannot finish the takeover, because the kept worker {name} {problem}"),
            &format!(
                "{alternative}, and keep managing the existing add-ons yourself; or {}",
                registry_advice(config)
            ),
        ));
    }
    Ok(())
}

/// A registry also selects the etcd pod's version, which [`check_same_minor_versions`] keeps fixed.
fn registry_advice(config: &MachineConfig) -> String {
    const ADVICE: &str = "set cluster.image to a registry";
    if !config.has_etcd_member() || config.etcd_run_as() != EtcdRunAs::Pod {
        return ADVICE.to_owned();
    }
    let (major, minor) = render::registry_etcd_version(config);
    format!("{ADVICE}, which selects etcd {major}.{minor} and works only if etcd has that version")
}

/// Refuses a first config with which a machine with this image would not run the old etcd version.
pub fn check_etcd_version_is_available(
    config: &MachineConfig,
    image: &OsImageVersions,
) -> Result<(), ConfigConflict> {
    let wanted = config.takeover().and_then(|takeover| takeover.etcd_minor);
    let Some(wanted) = wanted.filter(|_| config.has_etcd_member()) else {
        return Ok(());
    };
    let resolved = PinnedVersions::default().resolve_versions(config.clone(), image);
    let (_, own) = render::etcd_version(&resolved);
    if own == wanted {
        return Ok(());
    }
    Err(conflict(
        "cluster.takeover.etcdVersion",
        format!("the takeover needs etcd 3.{wanted}, but this machine would run etcd 3.{own}"),
        &format!(
            "use an OS image that bundles etcd 3.{wanted} and set cluster.image to embedded, or upgrade the old cluster's etcd first"
        ),
    ))
}

/// Refuses to add the section in try mode. The machine would join the old cluster, and the automatic
/// revert would then make its API server write Secrets that the old API servers cannot read.
pub fn check_section_is_permanent(
    old: Option<&Takeover>,
    new: Option<&Takeover>,
    try_mode: bool,
) -> Result<(), ConfigConflict> {
    if try_mode && old.is_none() && new.is_some() {
        return Err(conflict(
            FIELD,
            "cannot be added in try mode: after a revert, the old API servers could not read this \
             machine's Secrets"
                .to_owned(),
            "apply the config permanently instead of in try mode",
        ));
    }
    Ok(())
}

/// Refuses to add the section on a machine whose cluster has none of the old machines. The machine
/// would stop encrypting Secrets with its own key, and stop updating the add-ons.
pub fn check_section_added(
    takeover: &Takeover,
    cluster: &ClusterMachines,
) -> Result<(), ConfigConflict> {
    if cluster
        .old_nodes
        .iter()
        .any(|name| takeover.machine(name).is_some())
    {
        return Ok(());
    }
    Err(conflict(
        FIELD,
        "cannot be added: this machine is in a cluster that has none of the listed old machines"
            .to_owned(),
        "remove cluster.takeover; to move this machine to another cluster, run machinectl reset first",
    ))
}

/// Refuses to finish a takeover while an old Node or etcd member exists, or in try mode.
pub fn check_section_removed(
    takeover: &Takeover,
    cluster: &ClusterMachines,
    try_mode: bool,
) -> Result<(), ConfigConflict> {
    if try_mode {
        return Err(conflict(
            FIELD,
            "cannot be removed in try mode: a rollback would not restore the old add-ons"
                .to_owned(),
            "apply the config permanently instead of in try mode",
        ));
    }
    // A new machine may reuse the name or address of a retired machine.
    let is_old = |member: &&EtcdMember| {
        !cluster.new_nodes.contains(&member.name)
            && old_machine_of_member(takeover, &member.name, &member.peer_urls).is_some()
    };
    let members = cluster
        .members
        .iter()
        .filter(is_old)
        .map(|member| format!("etcd member {}", member.display_name()));
    let nodes = cluster.old_nodes.iter().map(|name| format!("Node {name}"));
    let remaining: Vec<String> = nodes.chain(members).collect();
    if remaining.is_empty() {
        return Ok(());
    }
    Err(conflict(
        FIELD,
        format!(
            "cannot finish the takeover while old machines remain: {}",
            remaining.join(", ")
        ),
        &format!(
            "keep cluster.takeover, and retire each old machine with machinectl takeover retire; \
             to keep a worker, give its Node the label {KEEP_WORKER_LABEL}=true"
        ),
    ))
}

/// Refuses a change of the Kubernetes or etcd minor version on a control plane that has joined a
/// takeover. `old` and `new` must be the configs as they would be run.
pub fn check_same_minor_versions(
    old: &MachineConfig,
    new: &MachineConfig,
) -> Result<(), ConfigConflict> {
    let minors = |config: &MachineConfig| {
        let etcd = config
            .has_etcd_member()
            .then(|| render::etcd_version(config));
        (config.api_server_version().minor(), etcd)
    };
    let etcd_setting_changes = old
        .takeover()
        .zip(new.takeover())
        .is_some_and(|(old, new)| old.etcd_minor != new.etcd_minor);
    if old.takeover().is_none() || (minors(old) == minors(new) && !etcd_setting_changes) {
        return Ok(());
    }
    Err(conflict(
        FIELD,
        "cannot change the Kubernetes or etcd minor version during a takeover".to_owned(),
        "keep kubernetesVersion, image and etcdVersion, and upgrade with machinectl rollout start after the takeover",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::membership::MemberId;
    use crate::health::probe::Probe;

    fn config_with(from: &str, to: &str) -> MachineConfig {
        let text = include_str!("../../../../config/tests/documents/accepted/takeover.yaml")
            .replacen("role: worker", "role: controlplane", 1)
            .replace(from, to);
        machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config
    }

    #[test]
    fn section_can_be_added_only_with_old_machines_and_removed_only_without() {
        let config = config_with("", "");
        let takeover = config.takeover().unwrap();
        let mut cluster = ClusterMachines::default();
        cluster.old_nodes.push("old2".to_owned());
        cluster.members.push(EtcdMember {
            id: MemberId(1),
            name: "renamed".to_owned(),
            peer_urls: vec!["https://192.0.2.11:2380".to_owned()],
            learner: false,
            leader: false,
            applied: Probe::Absent,
        });
        assert_eq!(check_section_added(takeover, &cluster), Ok(()));
        let refusal = check_section_removed(takeover, &cluster, false).unwrap_err();
        assert!(
            refusal.message.ends_with("Node old2, etcd member renamed"),
            "{refusal}"
        );

        // New machines have reused the name of old2 and the address of old1.
        cluster.old_nodes.clear();
        cluster.new_nodes = vec!["old2".to_owned(), "renamed".to_owned()];
        assert_eq!(check_section_removed(takeover, &cluster, false), Ok(()));
        assert!(check_section_removed(takeover, &cluster, true).is_err());
        assert!(check_section_added(takeover, &cluster).is_err());
    }

    #[test]
    fn only_a_worker_with_the_label_is_kept() {
        let keep = (KEEP_WORKER_LABEL, "true");
        for (labels, runs_windows) in [
            (vec![keep], Some(false)),
            (vec![keep, ("kubernetes.io/os", "windows")], Some(true)),
            (
                vec![keep, ("node-role.kubernetes.io/control-plane", "")],
                None,
            ),
            (vec![(KEEP_WORKER_LABEL, "false")], None),
        ] {
            let label = |key: &str| Some(labels.iter().find(|(own, _)| *own == key)?.1);
            let kept = KeptWorker::from_labels("w1", label);
            assert_eq!(kept.map(|worker| worker.runs_windows), runs_windows);
        }
    }

    #[test]
    fn kept_worker_never_gets_add_ons_that_it_cannot_run() {
        let no_add_ons = "proxy: {enabled: false}\n  dns: {enabled: false}";
        for (settings, runs_windows, is_accepted) in [
            ("image: embedded", false, false),
            ("proxy: {enabled: false}", false, false),
            (no_add_ons, false, true),
            ("image: registry.k8s.io", false, true),
            ("nodeLoadBalancer: true", true, false),
            ("nodeLoadBalancer: false", true, true),
        ] {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\n\
                 machine: {{role: controlplane, hostname: cp1}}\n\
                 cluster:\n  name: demo\n  id: 0123456789abcdef\n  kubernetesVersion: v1.37.0\n  \
                 controlPlaneEndpoint: api.example\n  {settings}\n"
            );
            let parsed = machine_config::parse_and_validate(text.as_bytes()).unwrap();
            let name = "w1".to_owned();
            let result = check_kept_workers(&parsed.config, &[KeptWorker { name, runs_windows }]);
            assert_eq!(result.is_ok(), is_accepted, "{settings}");
        }
    }

    #[test]
    fn advice_for_a_kept_worker_names_the_etcd_version_of_a_registry() {
        let workers = [KeptWorker {
            name: "w1".to_owned(),
            runs_windows: false,
        }];
        for (kubernetes, etcd) in [("v1.36", "etcd 3.6"), ("v1.37", "etcd 3.7")] {
            let refusal = check_kept_workers(&config_with("v1.36", kubernetes), &workers);
            let hint = refusal.unwrap_err().hint;
            assert!(
                hint.starts_with("set cluster.proxy.enabled") && hint.contains(etcd),
                "{hint}"
            );
        }
    }

    #[test]
    fn try_mode_can_keep_the_section_but_cannot_add_the_section() {
        let config = config_with("", "");
        let section = config.takeover();
        assert!(check_section_is_permanent(None, section, true).is_err());
        assert_eq!(check_section_is_permanent(None, section, false), Ok(()));
        assert_eq!(check_section_is_permanent(section, section, true), Ok(()));
        assert_eq!(check_section_is_permanent(None, None, true), Ok(()));
    }

    #[test]
    fn image_without_the_old_etcd_version_is_refused() {
        for (etcd, is_accepted) in [("v3.7.4", false), ("v3.7.4 v3.6.18", true)] {
            let text = format!("MACHINED_KUBERNETES=v1.36.8\nMACHINED_ETCD=\"{etcd}\"\n");
            let image = OsImageVersions::from_os_release(&text).unwrap();
            let result = check_etcd_version_is_available(&config_with("", ""), &image);
            assert_eq!(result.is_ok(), is_accepted, "{etcd}");
        }
    }

    #[test]
    fn minor_versions_cannot_change_during_a_takeover() {
        for (from, to, is_accepted) in [
            ("v1.36", "v1.37", false),
            ("3.6", "3.7", false),
            ("old2", "old3", true),
        ] {
            let result = check_same_minor_versions(&config_with("", ""), &config_with(from, to));
            assert_eq!(result.is_ok(), is_accepted, "{to}");
        }
    }
}
