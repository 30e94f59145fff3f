//! Finds the pod or systemd unit to which a cgroup belongs. Pod names come from kubelet's log
//! directories, so they are available while containerd and the API server are down.

use std::collections::BTreeMap;
use std::path::Path;

/// Splits the name of a pod's log directory, `NAMESPACE_NAME_UID`, into `NAMESPACE/NAME` and the UID.
pub(super) fn parse_log_directory_name(name: &str) -> Option<(String, &str)> {
    let (namespace, rest) = name.split_once('_')?;
    let (pod, uid) = rest.split_once('_')?;
    Some((format!("{namespace}/{pod}"), uid))
}

/// The `NAMESPACE/NAME` of each pod on this machine, by UID.
#[derive(Default)]
pub(super) struct PodNames(BTreeMap<String, String>);

impl PodNames {
    pub(super) fn read(pod_logs: &Path) -> Self {
        let entries = std::fs::read_dir(pod_logs).into_iter().flatten().flatten();
        let pods = entries.filter_map(|entry| {
            let name = entry.file_name();
            let (pod, uid) = parse_log_directory_name(name.to_str()?)?;
            Some((uid.to_owned(), pod))
        });
        Self(pods.collect())
    }

    pub(super) fn by_uid(&self, uid: &str) -> Option<&str> {
        self.0.get(uid).map(String::as_str)
    }

    /// Returns the pod or unit of a cgroup path, or an empty string if the cgroup has neither. The
    /// outermost match counts, because a container can name the cgroups below its own.
    pub(super) fn owner_of_cgroup(&self, cgroup: &str) -> String {
        let owner = cgroup.split('/').find_map(|part| {
            if part.ends_with(".service") || part.ends_with(".scope") || part.ends_with(".socket") {
                return Some(part.to_owned());
            }
            let uid = match part.strip_suffix(".slice") {
                Some(slice) => slice
                    .strip_prefix("kubepods")?
                    .split_once("-pod")?
                    .1
                    .replace('_', "-"),
                None => part.strip_prefix("pod")?.to_owned(),
            };
            Some(
                self.by_uid(&uid)
                    .map_or_else(|| format!("pod {uid}"), str::to_owned),
            )
        });
        owner.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroups_map_to_their_pod_or_unit() {
        let logs = tempfile::tempdir().unwrap();
        std::fs::create_dir(logs.path().join("shop_db-0_12-ab")).unwrap();
        let pods = PodNames::read(logs.path());
        for (cgroup, owner) in [
            ("/system.slice/kubelet.service", "kubelet.service"),
            (
                "/kubepods.slice/kubepods-pod12_ab.slice/etcd.service",
                "shop/db-0",
            ),
            (
                "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod12_ab.slice/c.scope",
                "shop/db-0",
            ),
            ("/kubepods/besteffort/pod12-ab/c", "shop/db-0"),
            ("/kubepods.slice/kubepods-pod99.slice", "pod 99"),
            ("/", ""),
        ] {
            assert_eq!(pods.owner_of_cgroup(cgroup), owner, "{cgroup}");
        }
    }
}
