//! Finds the disks that CSI drivers have attached for pods. A hypervisor's volume looks like any local disk.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

use super::{BlockDevice, find_nvme_transport};

const KUBELET_DIR: &str = "/var/lib/kubelet/";

const SAN_TRANSPORTS: [&str; 2] = ["fc", "fcoe"];

/// LVM starts to write a group's metadata, as text, within this part of each physical volume.
const LVM_METADATA_BYTES: u64 = 1 << 20;

/// Returns the paths of the disks of which any part is mounted or mapped as a CSI volume.
pub(super) fn find_csi_disks(disks: &[BlockDevice], mountinfo: &str) -> Vec<String> {
    let mapped: Vec<_> = mountinfo.lines().filter_map(mapped_device).collect();
    let used = disks
        .iter()
        .filter(|disk| has_part(disk, &|part| is_csi_volume(part, &mapped)));
    used.map(|disk| disk.path.clone()).collect()
}

/// Returns the paths of the disks that a full reset keeps as pod volumes.
///
/// A volume group on a shared SAS or hypervisor disk looks like that of a local driver such as
/// TopoLVM, so any group with a mounted volume is kept. A group or a pool that is visibly shared may
/// hold other nodes' volumes even if this node has mounted nothing.
pub(super) fn find_disks_to_keep(disks: &[BlockDevice], mountinfo: &str) -> Vec<String> {
    let mapped: Vec<_> = mountinfo.lines().filter_map(mapped_device).collect();
    let is_kept = |disk: &BlockDevice| {
        let is_shared_pool =
            has_part(disk, &is_pooled) && (is_on_san(disk) || has_part(disk, &is_in_shared_group));
        has_part(disk, &|part| is_csi_volume(part, &mapped))
            || is_shared_pool
            || has_other_path(disk, disks)
    };
    // lsblk lists a logical volume only under the disks that hold its extents.
    let kept_ids: BTreeSet<_> = disks
        .iter()
        .filter(|disk| is_kept(disk))
        .flat_map(lvm_ids)
        .collect();
    let kept = disks
        .iter()
        .filter(|disk| is_kept(disk) || !lvm_ids(disk).is_disjoint(&kept_ids));
    kept.map(|disk| disk.path.clone()).collect()
}

fn has_part(device: &BlockDevice, is_match: &dyn Fn(&BlockDevice) -> bool) -> bool {
    is_match(device) || device.children.iter().any(|part| has_part(part, is_match))
}

fn is_csi_volume(device: &BlockDevice, mapped: &[&str]) -> bool {
    let mut mountpoints = device.mountpoints.iter().flatten();
    mountpoints.any(|path| is_csi_path(path)) || mapped.contains(&device.kname.as_str())
}

fn is_pooled(device: &BlockDevice) -> bool {
    device.r#type == "lvm" || matches!(device.fstype.as_deref(), Some("LVM2_member" | "zfs_member"))
}

fn is_on_san(disk: &BlockDevice) -> bool {
    let in_sysfs = Path::new("/sys/block").join(&disk.kname);
    SAN_TRANSPORTS.contains(&disk.tran.as_deref().unwrap_or_default())
        || has_part(disk, &|part| part.r#type == "mpath")
        || find_nvme_transport(&in_sysfs, &SAN_TRANSPORTS).is_some()
}

fn has_other_path(disk: &BlockDevice, all: &[BlockDevice]) -> bool {
    let has_wwn = disk.wwn.as_ref().is_some_and(|wwn| !wwn.trim().is_empty());
    has_wwn
        && all.iter().any(|other| {
            other.path != disk.path
                && (&other.wwn, &other.serial, other.size) == (&disk.wwn, &disk.serial, disk.size)
        })
}

/// Whether the device's volume group uses a cluster lock manager, or belongs to a host with a system
/// ID. Machines have no system ID.
fn is_in_shared_group(device: &BlockDevice) -> bool {
    lvm_metadata(device).lines().any(|line| {
        matches!(
            line.trim().split_once(" = "),
            Some(("lock_type" | "system_id", value)) if value != "\"\"" && value != "\"none\""
        )
    })
}

/// Returns the IDs in the LVM metadata of the device and its parts. The disks of one group have the same IDs.
fn lvm_ids(device: &BlockDevice) -> BTreeSet<String> {
    let metadata = lvm_metadata(device);
    let own = metadata
        .lines()
        .filter_map(|line| line.trim().strip_prefix("id = "));
    own.map(str::to_owned)
        .chain(device.children.iter().flat_map(lvm_ids))
        .collect()
}

/// Reads the start of a physical volume, because the LVM tools are an optional extension.
fn lvm_metadata(device: &BlockDevice) -> String {
    let mut start = Vec::new();
    if device.fstype.as_deref() == Some("LVM2_member")
        && let Err(error) = std::fs::File::open(&device.path)
            .and_then(|file| file.take(LVM_METADATA_BYTES).read_to_end(&mut start))
    {
        tracing::warn!("cannot read the LVM metadata on {}: {error}", device.path);
    }
    String::from_utf8_lossy(&start).into_owned()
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
    fn reset_keeps_a_volume_group_with_a_mounted_csi_volume() {
        let published = "/var/lib/kubelet/pods/1234/volumes/kubernetes.io~csi/pvc-1/mount";
        let mut volume = device("dm-1", &[published], vec![]);
        volume["type"] = "lvm".into();
        let disks = json!([device("sdb", &[], vec![volume]), device("sdc", &[], vec![])]);
        let disks: Vec<BlockDevice> = serde_json::from_value(disks).unwrap();
        assert_eq!(find_disks_to_keep(&disks, ""), ["/dev/sdb"]);
        assert_eq!(find_csi_disks(&disks, ""), ["/dev/sdb"]);
    }

    #[test]
    fn reset_keeps_volume_groups_on_a_san_even_if_nothing_is_mounted() {
        let member = |name: &str, key: &str, value: &str| {
            let mut member = device(name, &[], vec![]);
            member["fstype"] = "LVM2_member".into();
            member[key] = value.into();
            member
        };
        let disks = json!([
            member("sdb", "tran", "fc"),
            device("sdc", &[], vec![member("dm-1", "type", "mpath")]),
            member("sdd", "tran", "sata"),
        ]);
        let disks: Vec<BlockDevice> = serde_json::from_value(disks).unwrap();
        assert_eq!(find_disks_to_keep(&disks, ""), ["/dev/sdb", "/dev/sdc"]);
    }

    #[test]
    fn reset_keeps_disks_with_two_paths_and_whole_groups_with_a_lock_manager_or_a_system_id() {
        let folder = tempfile::tempdir().unwrap();
        let member = |name: &str, wwn: &str, setting: &str| {
            let path = folder.path().join(name);
            let metadata = format!("\0\0data {{\nseqno = 1\n{setting}\n}}\n");
            crate::durable::write_atomically(&path, metadata.as_bytes(), 0o600).unwrap();
            json!({"kname": name, "path": path, "type": "disk", "ro": false, "fstype": "LVM2_member", "wwn": wwn})
        };
        let disks = json!([
            member("first-path", "0x1", ""),
            member("second-path", "0x1", ""),
            member("locked", "0x2", "lock_type = \"sanlock\""),
            member("foreign", "0x3", "id = \"group\"\nsystem_id = \"other-host\""),
            member("same-group", "0x4", "id = \"group\""),
            {"kname": "a", "path": "/dev/raw-a", "type": "disk", "ro": false, "wwn": "0x5"},
            {"kname": "b", "path": "/dev/raw-b", "type": "disk", "ro": false, "wwn": "0x5"},
            member("local", "", "id = \"own\"\nsystem_id = \"\""),
            member("unlocked", "", "lock_type = \"none\""),
        ]);
        let disks: Vec<BlockDevice> = serde_json::from_value(disks).unwrap();
        let kept: Vec<_> = disks[..7].iter().map(|disk| disk.path.clone()).collect();
        assert_eq!(find_disks_to_keep(&disks, ""), kept);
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
        let expected = ["/dev/sdb", "/dev/sdc", "/dev/sdd"];
        assert_eq!(find_csi_disks(&disks, mountinfo), expected);
        assert_eq!(find_disks_to_keep(&disks, mountinfo), expected);
    }
}
