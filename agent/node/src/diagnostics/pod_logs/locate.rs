//! Finds the log files of a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use machine_config::{EtcdRunAs, MachineConfig};

use crate::diagnostics::owners::parse_log_directory_name;
use crate::diagnostics::{DiagnosticError, no_follow, pod_logs_dir};
use crate::kube::{manifest_changes, pods};

/// The maximum number of other pods that an error message suggests.
const MAX_SUGGESTED_PODS: usize = 10;

/// Returns the component if `name` is one of the static pods that the agent runs with this config.
/// `name` may be the component or the pod's `NAMESPACE/NAME`.
pub fn static_pod_component(config: &MachineConfig, name: &str) -> Option<&'static str> {
    let has_etcd_pod = config.has_etcd_member() && config.etcd_run_as() == EtcdRunAs::Pod;
    let components = pods::STATIC_POD_NAMES.into_iter();
    components
        .filter(|component| {
            config.role().is_control_plane() && (has_etcd_pod || *component != "etcd")
        })
        .find(|component| name == *component || name == static_pod_name(config, component))
}

fn static_pod_name(config: &MachineConfig, component: &str) -> String {
    format!("kube-system/{component}-{}", config.hostname())
}

/// Selects the log directories of one pod.
pub struct PodLogSource {
    pub(super) logs: PathBuf,
    /// The pod's `NAMESPACE/NAME`.
    pub(super) pod: String,
    /// If set, only the pods with the UIDs that this function returns match. Any pod can take the
    /// name of a static pod, but the API server assigns that pod's UID.
    pub(super) allowed_uids: Option<Box<dyn Fn() -> Vec<String> + Send>>,
    /// Whether to leave out the Kubernetes audit log, which may contain Secrets.
    pub(super) omits_audit_log: bool,
}

impl PodLogSource {
    /// Selects one of the agent's static pods, and refuses every other pod. Operators may read the result.
    pub fn static_pod(config: &MachineConfig, name: &str) -> Result<Self, DiagnosticError> {
        match static_pod_component(config, name) {
            Some(component) => Ok(Self {
                allowed_uids: Some(Box::new(move || manifest_changes::recent_uids(component))),
                omits_audit_log: component == "kube-apiserver",
                ..Self::any_pod(config, component)?
            }),
            None if name.contains('/') => Err(DiagnosticError::NotAllowed(format!(
                "{name} is not a static pod of this machine's control plane, so reading its log requires the admin role"
            ))),
            None => Err(not_a_static_pod(name)),
        }
    }

    /// Selects all pods that have had this name.
    pub fn any_pod(config: &MachineConfig, name: &str) -> Result<Self, DiagnosticError> {
        let pod = match static_pod_component(config, name) {
            Some(component) => static_pod_name(config, component),
            None if name.contains('/') => name.to_owned(),
            None => return Err(not_a_static_pod(name)),
        };
        Ok(Self {
            logs: pod_logs_dir(config),
            pod,
            allowed_uids: None,
            omits_audit_log: false,
        })
    }

    pub(super) fn pod(&self) -> &str {
        &self.pod
    }

    pub(super) fn open_file(&self, path: &Path) -> io::Result<File> {
        no_follow::open_regular_file(&self.logs, path)
    }

    /// Returns the requested container, or the pod's only container if `requested` is empty.
    pub(super) fn choose_container(&self, requested: &str) -> Result<String, DiagnosticError> {
        let directories = self.pod_directories();
        let names: BTreeSet<_> = directories
            .iter()
            .flat_map(|pod| self.names_in(pod))
            .collect();
        let (pod, names) = (&self.pod, Vec::from_iter(names));
        match &names[..] {
            [] => Err(DiagnosticError::NotFound(self.explain_missing_pod())),
            [only] if requested.is_empty() => Ok(only.clone()),
            _ if names.iter().any(|name| name == requested) => Ok(requested.to_owned()),
            _ => Err(DiagnosticError::InvalidRequest(format!(
                "choose a container of pod {pod} with --container: {}",
                names.join(", ")
            ))),
        }
    }

    /// Returns the log files of each start of the container. Both levels are sorted oldest first.
    pub(super) fn files_by_start(&self, container: &str) -> Vec<Vec<PathBuf>> {
        let starts = self.pod_directories().into_iter().flat_map(|pod| {
            let directory = pod.join(container);
            let mut names = self.names_in(&directory);
            // The rotated files stay sorted by the time in their names.
            names.sort_by_key(|name| name.ends_with(".log"));
            let mut starts = BTreeMap::<u32, Vec<PathBuf>>::new();
            for name in names {
                if let Some(start) = start_number_of_uncompressed_log(&name) {
                    starts.entry(start).or_default().push(directory.join(name));
                }
            }
            starts.into_values()
        });
        starts.collect()
    }

    /// Returns the log directories of the matching pods, oldest first.
    fn pod_directories(&self) -> Vec<PathBuf> {
        let allowed = self.allowed_uids.as_ref().map(|read| read());
        let mut names = self.names_in(Path::new(""));
        names.retain(|name| {
            parse_log_directory_name(name).is_some_and(|(pod, uid)| {
                pod == self.pod
                    && allowed
                        .as_ref()
                        .is_none_or(|allowed| allowed.iter().any(|one| one == uid))
            })
        });
        // A static pod whose manifest is restored reuses its old directory. Each start modifies the
        // container's directory, but not the pod's.
        names.sort_by_cached_key(|name| {
            let containers = self.names_in(Path::new(name)).into_iter();
            let metadata = containers
                .flat_map(|container| self.logs.join(name).join(container).symlink_metadata());
            metadata.flat_map(|metadata| metadata.modified()).max()
        });
        names.into_iter().map(PathBuf::from).collect()
    }

    fn names_in(&self, directory: &Path) -> Vec<String> {
        let directory = no_follow::open_directory(&self.logs, directory);
        directory
            .and_then(no_follow::entry_names)
            .unwrap_or_default()
    }

    fn explain_missing_pod(&self) -> String {
        let pod = &self.pod;
        match &self.allowed_uids {
            Some(_) => format!(
                "static pod {pod} has no log, because the pod has not started: see machinectl \
                 status and machinectl logs kubelet; an admin can look for older logs with --pod \
                 {pod}"
            ),
            None => {
                let name = pod.rsplit('/').next().unwrap_or(pod);
                let directories = self.names_in(Path::new(""));
                let pods = directories
                    .iter()
                    .filter_map(|directory| Some(parse_log_directory_name(directory)?.0));
                let similar: BTreeSet<_> = pods
                    .filter(|other| other != pod && other.contains(name))
                    .collect();
                match Vec::from_iter(similar.into_iter().take(MAX_SUGGESTED_PODS))
                    .join(", ")
                    .as_str()
                {
                    "" => format!(
                        "this machine has no log of pod {pod}; machinectl host containers lists the pods of each machine"
                    ),
                    similar => format!(
                        "this machine has no log of pod {pod}; pods with similar names: {similar}"
                    ),
                }
            }
        }
    }
}

fn not_a_static_pod(name: &str) -> DiagnosticError {
    DiagnosticError::NotFound(format!(
        "{name} is not a static pod on this machine; for a systemd unit omit --previous, because \
         a unit's log covers all its starts, and for another pod use --pod NAMESPACE/NAME"
    ))
}

fn start_number_of_uncompressed_log(name: &str) -> Option<u32> {
    let (number, rotation_time) = name.split_once(".log")?;
    let is_uncompressed = rotation_time
        .chars()
        .all(|c| c.is_ascii_digit() || c == '.' || c == '-');
    number.parse().ok().filter(|_| is_uncompressed)
}
