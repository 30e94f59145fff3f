//! Computes which data a machine reset erases, and the reasons to refuse the reset.

use machine_config::DataVolume;
use serde::{Deserialize, Serialize};

use crate::storage::disks::{self, DISK_IN_USE_REASON, Disk};
use crate::storage::layout::DiskLayout;
use crate::storage::mirror::MirrorId;

/// The data that a reset wipes in addition to the state partition, which is always wiped. The
/// default value wipes nothing extra.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtraWipeTargets {
    /// Whether to wipe etcd's partition. If so, the machine leaves the etcd cluster first.
    pub etcd: bool,
    /// The additional disks to wipe entirely.
    pub disks: Vec<DiskId>,
    /// Whether to erase only file system signatures and partition tables, without overwriting the
    /// data.
    pub quick: bool,
}

/// Identifies a disk across a reboot, after which its device name may belong to another disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskId {
    /// The disk's serial number. Either this or `wwn` may be empty.
    pub serial: String,
    /// The disk's World Wide Name (WWN).
    pub wwn: String,
    /// The disk's size in bytes.
    pub bytes: u64,
}

impl DiskId {
    /// Returns the identifier of `disk`.
    pub fn from_disk(disk: &Disk) -> Self {
        Self {
            serial: disk.serial.clone(),
            wwn: disk.wwn.clone(),
            bytes: disk.bytes,
        }
    }

    /// Returns the text that identifies the disk in the response to a dry run. The client sends
    /// this text back to confirm the reset.
    pub fn confirmation_token(&self) -> String {
        format!(
            "serial={:?} wwn={:?} bytes={}",
            self.serial, self.wwn, self.bytes
        )
    }

    /// Returns the disk with this identifier, or `None` unless exactly one disk matches. A disk
    /// with neither a serial number nor a WWN never matches.
    pub fn find_unique_disk<'a>(&self, disks: &'a [Disk]) -> Option<&'a Disk> {
        let named = !self.serial.is_empty() || !self.wwn.is_empty();
        let mut found = disks
            .iter()
            .filter(|disk| named && Self::from_disk(disk) == *self);
        found.next().filter(|_| found.next().is_none())
    }
}

/// How much data a reset wipes. Each scope includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WipeScope {
    /// Wipes only the state partition.
    State,
    /// Also wipes etcd's data.
    Etcd,
    /// Also wipes all local disks.
    Everything,
}

/// The facts about a machine's disks that are needed to plan a reset.
#[derive(Debug, Clone, Default)]
pub struct StorageInventory {
    /// All disks attached to the machine.
    pub disks: Vec<Disk>,
    /// The device path of the state partition. On a mirror, either disk's.
    pub state_partition: String,
    /// Whether the etcd and state volumes are mirrored or encrypted.
    pub layout: DiskLayout,
    /// The data volume with etcd's data, unless that data is on the system disk.
    pub etcd_volume: Option<DataVolume>,
    /// The reason why the wipe request cannot be passed to the next boot, if there is one.
    pub wipe_blocker: Option<String>,
    /// The devices of the disks that a CSI driver has mounted or mapped for pods.
    pub pod_volumes: Vec<String>,
    /// Whether a NoCloud seed is attached.
    pub has_seed: bool,
    /// Whether the machine is a container, which has its own volumes and no disks.
    pub in_container: bool,
}

/// The preview of a reset: what it wipes and keeps, and why it is refused, as lines for the
/// operator.
#[derive(Debug, Default)]
pub struct ResetPreview {
    /// The wipe targets to store in the reset operation.
    pub wipe: ExtraWipeTargets,
    /// Descriptions of the data that the reset erases.
    pub lost: Vec<String>,
    /// Descriptions of the data that the reset keeps.
    pub kept: Vec<String>,
    /// The reasons why the reset is refused. Empty if the reset is allowed.
    pub refused: Vec<String>,
    /// Warnings to show before the operator confirms the reset.
    pub warnings: Vec<String>,
}

impl ResetPreview {
    /// Refuses the reset if it would wipe a disk that is not among the `confirmed`
    /// [tokens](DiskId::confirmation_token).
    pub fn refuse_unconfirmed_disks(&mut self, confirmed: &[String]) {
        let tokens = self.wipe.disks.iter().map(DiskId::confirmation_token);
        self.refused.extend(
            tokens
                .filter(|token| !confirmed.contains(token))
                .map(|token| {
                    format!(
                        "a disk has appeared since you confirmed the list of disks to wipe \
                         ({token}): run the command again to see the new list"
                    )
                }),
        );
    }
}

/// Computes what a reset with this scope erases and keeps. `named` lists additional disks to wipe,
/// by serial number or WWN.
pub fn preview_reset(
    storage: &StorageInventory,
    scope: WipeScope,
    named: &[String],
) -> ResetPreview {
    let (mut preview, all) = (ResetPreview::default(), &storage.disks);
    preview.wipe.etcd = scope >= WipeScope::Etcd;
    preview.refused.extend(storage.wipe_blocker.clone());
    preview.warnings.extend(storage.has_seed.then(|| {
        "a NoCloud seed (a device labelled cidata) is attached: after the reset the machine reads \
         its first config from that device, unless you detach or wipe it"
            .to_owned()
    }));
    let system_disks = find_system_disks(storage);
    let location = if system_disks.is_empty() {
        "the system disk".to_owned()
    } else {
        let described: Vec<_> = system_disks.iter().copied().map(describe_disk).collect();
        described.join(" and ")
    };
    if storage.layout.mirrored && system_disks.len() == 1 {
        preview.warnings.push(
            "the mirror's second disk is not attached, so the reset cannot wipe that disk: it \
             keeps the machine's keys and data"
                .to_owned(),
        );
    }
    preview.lost.push(format!(
        "configs, keys, logs, containers and local etcd backups on {location}"
    ));
    if preview.wipe.etcd {
        preview
            .lost
            .push(format!("the etcd partition on {location}"))
    } else {
        preview
            .kept
            .push("etcd data and the machine's cluster membership".to_owned())
    }
    if system_disks.is_empty()
        && !storage.in_container
        && (scope == WipeScope::Everything
            || !named.is_empty()
            || (preview.wipe.etcd && storage.etcd_volume.is_some()))
    {
        preview.refused.push(
            "cannot identify the system disk, so the reset cannot wipe other disks safely; for \
             the reason, run: machinectl logs machined"
                .to_owned(),
        );
        return preview;
    }
    for name in named {
        match all
            .iter()
            .filter(|disk| disk.has_serial_or_wwn(name))
            .collect::<Vec<_>>()[..]
        {
            [] => preview.refused.push(format!(
                "cannot wipe the requested disk: no disk has the serial number or WWN {name:?}"
            )),
            [disk] if system_disks.contains(&disk) => preview.refused.push(format!(
                "disk {name} is the system disk, and a reset keeps the OS on it: remove it from \
                 the disks to wipe"
            )),
            [_] => {}
            ref several => preview.refused.push(format!(
                "cannot tell which disk to wipe: several disks have the identifier {name}: select \
                 one by its WWN ({})",
                several
                    .iter()
                    .map(|disk| disk.wwn.as_str())
                    .collect::<Vec<_>>()
                    .join(", ")
            )),
        }
    }
    let etcd_disk = storage
        .etcd_volume
        .as_ref()
        .and_then(|volume| disks::find_volume_disk(all, volume).ok());
    if preview.wipe.etcd && storage.etcd_volume.is_some() && etcd_disk.is_none() {
        preview
            .kept
            .push("the disk of the etcd volume, because that disk was not found".to_owned());
    }
    let mut keeps_pod_volume = false;
    for disk in all.iter().filter(|disk| !system_disks.contains(disk)) {
        let unusable_reason = disk.unusable.filter(|why| *why != DISK_IN_USE_REASON);
        let holds_etcd = Some(disk) == etcd_disk;
        let mut paths = disk.other_paths.iter().chain([&disk.path]);
        let holds_pod_volume = paths.any(|path| storage.pod_volumes.contains(path));
        let selected = named.iter().any(|name| disk.has_serial_or_wwn(name))
            || (holds_etcd && preview.wipe.etcd)
            || (scope == WipeScope::Everything
                && unusable_reason.is_none()
                && !disk.usb
                && !holds_pod_volume);
        keeps_pod_volume |= holds_pod_volume && !selected;
        let id = DiskId::from_disk(disk);
        let refusal = match id.find_unique_disk(all) {
            None => Some(
                "the disk has no unique serial number or WWN, so it could be confused with \
                 another disk after the reboot. Give the disk a serial number in the hypervisor, \
                 or keep its data with --wipe state",
            ),
            Some(_) if holds_etcd && !preview.wipe.etcd => Some(
                "the disk holds etcd data, and the reset's --wipe scope does not include etcd data",
            ),
            Some(_) => unusable_reason,
        };
        match (selected, refusal) {
            (false, _) if holds_pod_volume => preview
                .kept
                .push(format!("{}, used as a pod volume", describe_disk(disk))),
            (false, _) => preview.kept.push(describe_disk(disk)),
            (true, Some(why)) => preview
                .refused
                .push(format!("cannot wipe {}: {why}", describe_disk(disk))),
            (true, None) => {
                let owner = if holds_pod_volume {
                    ", used as a pod volume"
                } else {
                    ""
                };
                preview
                    .lost
                    .push(format!("all data on {}{owner}", describe_disk(disk)));
                preview.wipe.disks.push(id);
            }
        }
    }
    if scope == WipeScope::Everything && keeps_pod_volume {
        preview.warnings.push(
            "the disks of pod volumes are kept, because other machines may use them; to wipe one \
             that belongs to this machine alone, add --disk with its serial number or WWN"
                .to_owned(),
        );
    }
    preview
}

/// Returns the disk with the state partition and, on a mirror, every other disk of that mirror.
fn find_system_disks(storage: &StorageInventory) -> Vec<&Disk> {
    let disks = storage.disks.iter();
    let mut with_state = disks.clone();
    let Some(first) = with_state.find(|disk| disk.has_partition_device(&storage.state_partition))
    else {
        return Vec::new();
    };
    match MirrorId::from_disk(first).filter(|_| storage.layout.mirrored) {
        Some(mirror) => disks.filter(|disk| mirror.owns(disk)).collect(),
        None => vec![first],
    }
}

fn describe_disk(disk: &Disk) -> String {
    let mut facts = vec![disks::DisplaySize(disk.bytes).to_string()];
    let id = if disk.serial.is_empty() {
        ("WWN ", &disk.wwn)
    } else {
        ("serial ", &disk.serial)
    };
    for (what, value) in [("", &disk.model), id] {
        facts.extend((!value.is_empty()).then(|| format!("{what}{value}")));
    }
    if let disks::DiskContents::Data(what) = &disk.contents {
        facts.push(what.clone());
    }
    format!("{} ({})", disk.path, facts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disks::tests::disk;
    use crate::storage::disks::{DiskContents, DiskPartition};

    fn storage() -> StorageInventory {
        let names = ["own", "etcd", "data", "stick", "iscsi"];
        let mut disks =
            names.map(|name| disk(&format!("/dev/{name}"), name, 480, DiskContents::Empty));
        let state = "/dev/own7".to_owned();
        disks[0].partitions = vec![DiskPartition {
            path: state.clone(),
            name: "state".to_owned(),
            formatted: true,
            ..DiskPartition::default()
        }];
        disks[2].unusable = Some(DISK_IN_USE_REASON);
        disks[3].usb = true;
        disks[4].unusable = Some("it is a network-attached disk");
        let etcd = machine_config::DiskSelector {
            serial: Some("etcd".to_owned()),
            ..Default::default()
        };
        StorageInventory {
            disks: disks.into(),
            state_partition: state,
            etcd_volume: Some(DataVolume {
                name: "etcd".to_owned(),
                disk: etcd,
                mount_path: "/var/lib/etcd".to_owned(),
                bytes: None,
                erase: false,
            }),
            ..StorageInventory::default()
        }
    }

    fn preview(storage: &StorageInventory, scope: WipeScope, named: &str) -> ResetPreview {
        let named: Vec<_> = named.split_terminator(',').map(str::to_owned).collect();
        preview_reset(storage, scope, &named)
    }

    #[test]
    fn unusable_boot_partition_is_reported_with_other_reset_refusals() {
        let storage = StorageInventory {
            wipe_blocker: Some("the boot partition".to_owned()),
            ..storage()
        };
        let refused = preview(&storage, WipeScope::Etcd, "other").refused;
        assert_eq!((refused.len(), &*refused[0]), (2, "the boot partition"));
    }

    #[test]
    fn scope_and_named_disks_select_what_is_wiped_and_preview_lists_disks_as_lost_or_kept() {
        for (scope, named, wiped) in [
            (WipeScope::State, "", ""),
            (WipeScope::State, "DATA ,data", "data"),
            (WipeScope::Etcd, "", "etcd"),
            (WipeScope::Etcd, "stick", "etcd stick"),
            (WipeScope::Everything, "", "etcd data"),
        ] {
            let result = preview(&storage(), scope, named);
            let serials: Vec<_> = result
                .wipe
                .disks
                .iter()
                .map(|id| id.serial.as_str())
                .collect();
            assert_eq!(
                (serials.join(" ").as_str(), result.refused.len()),
                (wiped, 0),
                "{result:?}"
            );
            assert_eq!(result.wipe.etcd, scope != WipeScope::State);
            for name in ["etcd", "data", "stick", "iscsi"] {
                let list = if wiped.contains(name) {
                    &result.lost
                } else {
                    &result.kept
                };
                assert!(
                    list.concat().contains(&format!("serial {name}")),
                    "{result:?}"
                );
            }
        }
    }

    #[test]
    fn reports_all_invalid_disk_selections_at_once() {
        let result = preview(&storage(), WipeScope::State, "/dev/data,,own,etcd,iscsi");
        let expected = [
            "no disk",
            "no disk",
            "is the system disk",
            "holds etcd data",
            "network-attached",
        ];
        assert_eq!(result.refused.len(), expected.len(), "{result:?}");
        for (reason, expected) in result.refused.iter().zip(expected) {
            assert!(reason.contains(expected), "{reason}");
        }
    }

    #[test]
    fn no_extra_disk_is_wiped_if_the_system_disk_is_unknown() {
        let storage = StorageInventory {
            state_partition: String::new(),
            etcd_volume: None,
            ..storage()
        };
        for (scope, named, refused) in [
            (WipeScope::Etcd, "", 0),
            (WipeScope::Etcd, "own", 1),
            (WipeScope::Everything, "", 1),
        ] {
            let result = preview(&storage, scope, named);
            assert_eq!(
                (result.wipe.disks.len(), result.refused.len()),
                (0, refused),
                "{result:?}"
            );
        }
    }

    #[test]
    fn disk_without_a_unique_serial_or_wwn_is_not_wiped() {
        for serial in ["", "own"] {
            let mut storage = storage();
            storage.disks.iter_mut().for_each(|disk| disk.wwn.clear());
            storage.disks[2].serial = serial.to_owned();
            let result = preview(&storage, WipeScope::Everything, "");
            assert!(
                result.refused[0].contains("confused with another disk"),
                "{result:?}"
            );
            assert!(
                result.refused[0].contains("in the hypervisor"),
                "{result:?}"
            );
        }
    }

    #[test]
    fn attached_cloud_init_seed_warns_but_does_not_block_reset() {
        let mut storage = storage();
        assert!(preview(&storage, WipeScope::Etcd, "").warnings.is_empty());
        storage.has_seed = true;
        let result = preview(&storage, WipeScope::Etcd, "");
        assert!(result.refused.is_empty() && result.warnings[0].contains("cidata"));
    }

    #[test]
    fn disk_used_as_a_pod_volume_is_wiped_only_if_named() {
        let mut storage = storage();
        storage.disks[2].other_paths = vec!["/dev/second-path".to_owned()];
        for device in ["/dev/data", "/dev/second-path"] {
            storage.pod_volumes = vec![device.to_owned()];
            let wipes =
                |result: &ResetPreview| result.wipe.disks.iter().any(|id| id.serial == "data");
            let everything = preview(&storage, WipeScope::Everything, "");
            assert!(!wipes(&everything) && everything.refused.is_empty());
            assert!(
                everything
                    .kept
                    .concat()
                    .contains("serial data), used as a pod volume")
            );
            let named = preview(&storage, WipeScope::Everything, "data");
            assert!(wipes(&named) && named.lost.concat().contains("used as a pod volume"));
        }
    }

    #[test]
    fn reset_is_refused_if_a_disk_to_wipe_appears_after_confirmation_but_not_if_one_is_gone() {
        let mut storage = storage();
        let listed = preview(&storage, WipeScope::Everything, "").wipe.disks;
        let confirmed: Vec<_> = listed.iter().map(DiskId::confirmation_token).collect();
        let refused = |storage: &StorageInventory| {
            let mut result = preview(storage, WipeScope::Everything, "");
            result.refuse_unconfirmed_disks(&confirmed);
            result.refused
        };
        storage.disks.remove(2);
        assert_eq!(
            refused(&storage),
            [""; 0],
            "a shorter list is still confirmed"
        );
        storage
            .disks
            .push(disk("/dev/data", "new", 480, DiskContents::Empty));
        assert!(refused(&storage)[0].contains("serial=\"new\""));
    }
}
