//! Finds the disks that CSI drivers have attached for pods. A hypervisor's volume looks like any local disk.

use super::BlockDevice;

const KUBELET_DIR: &str = "/var/lib/kubelet/";

/// Returns the paths of the disks of which any part is mounted or mapped as a CSI volume.
pub(super) fn find_csi_disks(disks: &[BlockDevice], mountinfo: &str) -> Vec<String> {
    let mapped: Vec<_> = mountinfo.lines().filter_map(mapped_device).collect();
    let used = disks.iter().filter(|disk| is_used(disk, &mapped));
    used.map(|disk| disk.path.clone()).collect()
}

fn is_used(device: &BlockDevice, mapped: &[&str]) -> bool {
    // Drivers such as TopoLVM create logical volumes on the node's own disks.
    if device.r#type == "lvm" {
        return false;
    }
    let mut mountpoints = device.mountpoints.iter().flatten();
    mountpoints.any(|path| is_csi_path(path))
        || mapped.contains(&device.kname.as_str())
        || device.children.iter().any(|child| is_used(child, mapped))
}

/// Whether kubelet stages or publishes CSI volumes at this path.
fn is_csi_path(path: &str) -> bool {
    path.strip_prefix(KUBELET_DIR).is_some_and(|rest| {
        rest.starts_with("plugins/kubernetes.io/csi/")
            || rest.contains("/volumes/kubernetes.io~csi/")
    })
}

/// Returns the device name if this mountinfo line is a raw block CSI volume. Such a volume is a
/// bind mount of its device node, which `lsblk` does not show.
fn mapped_device(mountinfo_line: &str) -> Option<&str> {
    let (mount, file_system) = mountinfo_line.split_once(" - ")?;
    let mut fields = mount.split(' ').skip(3);
    let (root, mountpoint) = (fields.next()?, fields.next()?);
    (file_system.starts_with("devtmpfs ") && is_csi_path(mountpoint))
        .then(|| root.trim_start_matches('/'))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn device(name: &str, mountpoints: &[&str], children: Vec<Value>) -> Value {
        json!({"kname": name, "path": format!("/dev/{name}"), "type": "disk", "ro": false, "mountpoints": mountpoints, "children": children})
    }

    #[test]
    fn disks_of_a_volume_group_are_not_pod_volumes() {
        let published = "/var/lib/kubelet/pods/1234/volumes/kubernetes.io~csi/pvc-1/mount";
        let mut volume = device("dm-1", &[published], vec![]);
        volume["type"] = "lvm".into();
        let disks = json!([device("sdb", &[], vec![volume]), device("sdc", &[], vec![])]);
        let disks: Vec<BlockDevice> = serde_json::from_value(disks).unwrap();
        assert!(find_csi_disks(&disks, "").is_empty());
    }

    #[test]
    fn finds_disks_used_by_csi_directly_via_device_mapper_or_as_raw_block_volumes() {
        let staged =
            "/var/lib/kubelet/plugins/kubernetes.io/csi/csi.vsphere.vmware.com/0a1b/globalmount";
        let published = "/var/lib/kubelet/pods/1234/volumes/kubernetes.io~csi/pvc-1/mount";
        let local = "/var/lib/kubelet/pods/1234/volumes/kubernetes.io~local-volume/pv-2";
        let disks = json!([
            device("sdb", &[staged], vec![]),
            device("sdc", &[], vec![device("dm-1", &[published], vec![])]),
            device("sdd", &[], vec![]),
            device("sde", &["/var/mnt/data", local], vec![]),
            device("sdf", &[], vec![]),
        ]);
        let mountinfo = "\
            811 29 0:6 /sdd /var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices/publish/pvc-3/1234 rw shared:2 - devtmpfs dev rw\n\
            812 29 0:6 /sdf /run/elsewhere rw shared:2 - devtmpfs dev rw\n";
        let disks: Vec<BlockDevice> = serde_json::from_value(disks).unwrap();
        assert_eq!(
            find_csi_disks(&disks, mountinfo),
            ["/dev/sdb", "/dev/sdc", "/dev/sdd"]
        );
    }
}
