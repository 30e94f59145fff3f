//! Finds pods that write to a host path on the root file system. The root is in memory, so that data is lost at the next reboot.
//!
//! The mounts are read from containerd's container specs, which cover static pods and need no API server.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::conditions::{Condition, ConditionKind};

/// containerd keeps a directory here for each running container.
const CONTAINERS_DIR: &str = "/run/containerd/io.containerd.runtime.v2.task/k8s.io";
/// The host's mounts. The agent's own mount namespace has additional ones.
const HOST_MOUNTINFO: &str = "/proc/1/mountinfo";

/// The fields of an OCI runtime spec that are needed here.
#[derive(Deserialize)]
struct ContainerSpec {
    #[serde(default)]
    annotations: BTreeMap<String, String>,
    #[serde(default)]
    mounts: Vec<SpecMount>,
}

#[derive(Deserialize)]
struct SpecMount {
    #[serde(default)]
    source: PathBuf,
    #[serde(default)]
    options: Vec<String>,
}

/// A container's pod, as `namespace/name`, and its writable host paths in memory.
type Finding = (String, Vec<PathBuf>);

/// Detects pods with a writable host path in memory. Each container is checked only once, because
/// its mounts never change.
#[derive(Default)]
pub struct InMemoryHostPathDetector {
    by_container: BTreeMap<OsString, Finding>,
}

impl InMemoryHostPathDetector {
    /// Returns one condition for each pod that has a writable host path in memory.
    pub fn in_memory_path_conditions(&mut self) -> Vec<Condition> {
        self.check(Path::new(CONTAINERS_DIR), Path::new(HOST_MOUNTINFO))
    }

    fn check(&mut self, containers: &Path, mountinfo: &Path) -> Vec<Condition> {
        let mut cached = std::mem::take(&mut self.by_container);
        let mut mounts = None;
        for entry in std::fs::read_dir(containers)
            .into_iter()
            .flatten()
            .flatten()
        {
            let finding = cached.remove(&entry.file_name()).or_else(|| {
                // A spec that containerd is still writing is read again in the next pass.
                let spec = std::fs::read(entry.path().join("config.json")).ok()?;
                let mounts = mounts
                    .get_or_insert_with(|| std::fs::read_to_string(mountinfo).unwrap_or_default());
                inspect(serde_json::from_slice(&spec).ok()?, mounts)
            });
            self.by_container
                .extend(finding.map(|finding| (entry.file_name(), finding)));
        }
        let mut by_pod = BTreeMap::<&str, BTreeSet<String>>::new();
        for (pod, paths) in self.by_container.values() {
            for path in paths {
                by_pod
                    .entry(pod)
                    .or_default()
                    .insert(path.display().to_string());
            }
        }
        let condition = |(pod, paths): (&str, BTreeSet<String>)| {
            let paths = Vec::from_iter(paths).join(", ");
            let message = format!(
                "the pod's data in {paths} is in memory, and will be lost at the next reboot"
            );
            Condition::new(ConditionKind::HostPathInMemory, pod, message)
        };
        by_pod.into_iter().map(condition).collect()
    }
}

fn inspect(spec: ContainerSpec, mountinfo: &str) -> Option<Finding> {
    let namespace = spec
        .annotations
        .get("io.kubernetes.cri.sandbox-namespace")?;
    let name = spec.annotations.get("io.kubernetes.cri.sandbox-name")?;
    let is_writable_bind = |mount: &SpecMount| {
        let has = |option: &str| mount.options.iter().any(|one| one == option);
        (has("rbind") || has("bind")) && !has("ro")
    };
    let paths = spec
        .mounts
        .into_iter()
        .filter(is_writable_bind)
        .map(|mount| mount.source);
    let paths = paths.filter(|path| is_data_in_memory(path, mountinfo));
    Some((format!("{namespace}/{name}"), paths.collect()))
}

/// Whether the path is on a root file system that is a tmpfs. `/etc`, `/tmp` and `/run` are mounts of their own, so they do not count.
fn is_data_in_memory(path: &Path, mountinfo: &str) -> bool {
    // Add-ons mount these two to read from the host.
    if path == Path::new("/") || path.starts_with("/boot") {
        return false;
    }
    let mounts = mountinfo.lines().filter_map(|line| {
        let point = line.split(' ').nth(4)?.replace("\\040", " ");
        let file_system = line.split_once(" - ")?.1.split(' ').next()?;
        path.starts_with(&point).then_some((point, file_system))
    });
    let innermost = mounts.max_by_key(|(point, _)| point.len());
    innermost.is_some_and(|(point, file_system)| point == "/" && file_system == "tmpfs")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::durable;

    const MOUNTINFO: &str = "\
24 1 0:22 / / rw,relatime shared:1 - tmpfs root rw,mode=755
25 24 0:23 / /etc rw,relatime shared:2 - tmpfs etc rw,mode=755
30 24 254:7 / /var rw,nosuid shared:9 - ext4 /dev/vda7 rw
31 24 254:7 /host/opt /opt rw,nosuid shared:9 - ext4 /dev/vda7 rw
32 24 254:16 / /data\\040disk rw shared:10 - xfs /dev/vdb rw
";

    #[test]
    fn only_host_paths_on_the_root_tmpfs_are_reported_as_in_memory() {
        for path in ["/data", "/root/cache", "/optional", "/variable/db"] {
            assert!(is_data_in_memory(Path::new(path), MOUNTINFO), "{path}");
            let root_on_disk = MOUNTINFO.replace("tmpfs root", "ext4 /dev/sda1");
            assert!(!is_data_in_memory(Path::new(path), &root_on_disk), "{path}");
        }
        for path in [
            "/",
            "/boot",
            "/etc/cni",
            "/opt",
            "/var/lib/db",
            "/data disk/db",
            "shm",
        ] {
            assert!(!is_data_in_memory(Path::new(path), MOUNTINFO), "{path}");
        }
    }

    #[test]
    fn writable_host_path_on_tmpfs_raises_a_condition_naming_the_pod_until_it_exits() {
        let folder = tempfile::tempdir().unwrap();
        let (containers, mountinfo) =
            (folder.path().join("tasks"), folder.path().join("mountinfo"));
        durable::write_atomically(&mountinfo, MOUNTINFO.as_bytes(), 0o644).unwrap();
        let write = |id: &str, spec: &str| {
            std::fs::create_dir_all(containers.join(id)).unwrap();
            durable::write_atomically(
                &containers.join(id).join("config.json"),
                spec.as_bytes(),
                0o644,
            )
            .unwrap();
        };
        let spec = |pod: &str, source: &str, access: &str| {
            let annotations = json!({"io.kubernetes.cri.sandbox-namespace": "shop", "io.kubernetes.cri.sandbox-name": pod});
            json!({"annotations": annotations, "mounts": [{"source": source, "options": ["rbind", access]}, {"source": "proc"}]}).to_string()
        };
        let mut check = InMemoryHostPathDetector::default();
        let mut found = || {
            let conditions = check.check(&containers, &mountinfo).into_iter();
            conditions
                .map(|condition| format!("{}: {}", condition.object, condition.message))
                .collect::<Vec<_>>()
        };
        assert!(found().is_empty());
        write("a", "{\"annot");
        write("b", &spec("reader", "/data", "ro"));
        write("c", &spec("kept", "/opt/data", "rw"));
        assert!(found().is_empty());
        write("a", &spec("db", "/data", "rw"));
        write("d", &spec("db", "/wal", "rw"));
        assert_eq!(
            found(),
            [
                "shop/db: the pod's data in /data, /wal is in memory, and will be lost at the next reboot"
            ]
        );
        for id in ["a", "d"] {
            std::fs::remove_dir_all(containers.join(id)).unwrap();
        }
        assert!(found().is_empty());
    }
}
