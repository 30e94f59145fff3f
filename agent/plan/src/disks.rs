//! Selects the disk to install on and the disks for data volumes, without accidentally overwriting
//! existing data.

use std::fmt;

use machine_config::{DataVolume, DiskSelector, is_system_partition};

/// The minimum size of the install disk. It holds the boot loader, two OS slots, etcd's data and
/// the machine's state.
pub const MIN_INSTALL_DISK_BYTES: u64 = 11_000_000_000;

/// The reason why a disk with a mounted file system is unusable.
pub const DISK_IN_USE_REASON: &str = "the disk is in use";

/// A disk that was detected on the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// The disk's device path, such as `/dev/sda`.
    pub path: String,
    /// Additional device paths of the same disk, if it is attached through several paths
    /// (multipath).
    pub other_paths: Vec<String>,
    /// The disk's model, or an empty string if unknown.
    pub model: String,
    /// The disk's serial number, or an empty string if unknown.
    pub serial: String,
    /// The disk's World Wide Name, or an empty string if unknown.
    pub wwn: String,
    /// The disk's size in bytes.
    pub bytes: u64,
    /// The disk's logical sector size in bytes.
    pub sector_bytes: u64,
    /// Whether the disk is an external (USB) device.
    pub usb: bool,
    /// The reason why the disk cannot be used, if any.
    pub unusable: Option<&'static str>,
    /// What the disk currently contains.
    pub contents: DiskContents,
    pub partitions: Vec<DiskPartition>,
}

impl Disk {
    /// Returns the first partition with this name.
    pub fn partition(&self, name: &str) -> Option<&DiskPartition> {
        self.partitions.iter().find(|part| part.name == name)
    }

    /// Whether the partition with this device path is on the disk.
    pub fn has_partition_device(&self, path: &str) -> bool {
        self.partitions.iter().any(|part| part.path == path)
    }

    /// Whether `id` is the disk's serial number or WWN.
    pub fn has_serial_or_wwn(&self, id: &str) -> bool {
        [&self.serial, &self.wwn]
            .iter()
            .any(|own| !own.is_empty() && own.eq_ignore_ascii_case(id.trim()))
    }
}

/// A partition of a detected disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskPartition {
    /// The partition's device path.
    pub path: String,
    /// The partition's name in the partition table.
    pub name: String,
    /// The partition's UUID in lower case, or an empty string if it has none.
    pub uuid: String,
    /// Whether the partition contains a file system.
    pub formatted: bool,
    /// Whether the partition is a member of a software RAID array.
    pub raid_member: bool,
    /// Whether the partition holds a NoCloud seed.
    pub seed: bool,
}

/// What a disk contains. This determines whether the disk may be overwritten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskContents {
    /// The disk has no recognizable contents.
    Empty,
    /// The disk contains an installation that did not finish.
    UnfinishedInstall,
    /// The disk contains a complete machined installation.
    Installation,
    /// The disk contains an installation that still has its state but cannot boot.
    DamagedInstallation,
    /// The disk contains other data that may still be needed. The string describes the data.
    Data(String),
}

impl DiskContents {
    /// Whether the disk contains a machined installation, intact or damaged.
    pub fn is_installation(&self) -> bool {
        matches!(self, Self::Installation | Self::DamagedInstallation)
    }

    pub(crate) fn is_empty_or_unfinished_install(&self) -> bool {
        matches!(self, Self::Empty | Self::UnfinishedInstall)
    }
}

impl fmt::Display for DiskContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("empty"),
            Self::UnfinishedInstall => f.write_str("an unfinished install"),
            Self::Installation => f.write_str("a machined installation"),
            Self::DamagedInstallation => {
                f.write_str("a machined installation whose boot partition is damaged")
            }
            Self::Data(what) => f.write_str(what),
        }
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)?;
        if !self.model.is_empty() {
            write!(f, " {}", self.model)?;
        }
        write!(f, ", {}", DisplaySize(self.bytes))?;
        if !self.serial.is_empty() {
            write!(f, ", serial {}", self.serial)?;
        }
        if !self.other_paths.is_empty() {
            write!(f, ", also attached as {}", self.other_paths.join(" and "))?;
        }
        match self.unusable {
            Some(why) => write!(f, ": {why}"),
            None => write!(f, ": {}", self.contents),
        }
    }
}

/// A size in bytes that is displayed in decimal GB or TB, as on a disk's label.
pub struct DisplaySize(pub u64);

impl fmt::Display for DisplaySize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = |unit: u64| self.0 / (unit / 10);
        let (tenths, unit) = match self.0 {
            ..1_000_000_000_000 => (tenths(1_000_000_000), "GB"),
            _ => (tenths(1_000_000_000_000), "TB"),
        };
        match tenths % 10 {
            0 => write!(f, "{} {unit}", tenths / 10),
            rest => write!(f, "{}.{rest} {unit}", tenths / 10),
        }
    }
}

/// The reason why no disk was selected, with a hint for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskSelectionError {
    /// The problem, followed by a list of the machine's disks.
    pub reason: String,
    /// A hint on how to fix the problem.
    pub hint: String,
}

/// Returns the disk to install on, if exactly one disk matches and it may be overwritten.
/// `selector.path` must be the device itself, not a symlink.
pub fn choose_install_disk<'a>(
    disks: &'a [Disk],
    selector: &DiskSelector,
) -> Result<&'a Disk, DiskSelectionError> {
    let refusal = |why: String, next: &str| Err(refusal_with_disk_list(disks, &why, next));
    let usable = |disk: &&Disk| disk.unusable.is_none() && disk.bytes >= MIN_INSTALL_DISK_BYTES;
    let disk = if selector.is_empty() {
        // Without a selector, never pick a USB drive or a disk that contains data.
        let free = |disk: &&Disk| {
            usable(disk) && !disk.usb && disk.contents.is_empty_or_unfinished_install()
        };
        let free: Vec<&Disk> = disks.iter().filter(free).collect();
        match free.as_slice() {
            [disk] => *disk,
            [] => {
                return refusal(
                    format!(
                        "cannot choose an install disk: there is no empty disk of at least {}",
                        DisplaySize(MIN_INSTALL_DISK_BYTES)
                    ),
                    SELECT_DISK_HINT,
                );
            }
            several => {
                return refusal(
                    format!(
                        "cannot choose an install disk, because more than one disk is empty: {}",
                        join_paths(several)
                    ),
                    SELECT_DISK_HINT,
                );
            }
        }
    } else {
        find_single_disk(disks, selector)?
    };
    if let Some(why) = disk.unusable {
        return refusal(
            format!("install disk {} cannot be used: {why}", disk.path),
            "choose another disk",
        );
    }
    if disk.bytes < MIN_INSTALL_DISK_BYTES {
        let why = format!(
            "install disk {} is smaller than the required {}",
            disk.path,
            DisplaySize(MIN_INSTALL_DISK_BYTES)
        );
        return refusal(why, "choose another disk");
    }
    if !disk.contents.is_empty_or_unfinished_install() && !selector.has_serial_or_wwn() {
        let why = format!("install disk {} is not empty: {}", disk.path, disk.contents);
        return refusal(
            why,
            "to erase all data on the disk, select it by its serial or wwn",
        );
    }
    Ok(disk)
}

/// The location of a data volume: an existing partition, or the disk on which to create the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeLocation<'a> {
    /// The volume exists on this partition, which has the volume's name.
    Existing(&'a DiskPartition),
    /// The volume does not exist yet, and is to be created on this disk.
    ToCreate(&'a Disk),
}

/// Finds the partition of a data volume, or the disk on which to create it. `wanted.disk.path` must
/// be the device itself, not a symlink.
pub fn locate_volume<'a>(
    disks: &'a [Disk],
    wanted: &DataVolume,
) -> Result<VolumeLocation<'a>, DiskSelectionError> {
    let disk = find_single_disk(disks, &wanted.disk)?;
    // A volume's disk has exactly one partition. On a disk with more, a system partition's name
    // belongs to an OS installation and not to a volume.
    let is_system = |partition: &DiskPartition| {
        disk.partitions.len() > 1 && is_system_partition(&partition.name)
    };
    let is_volume = |partition: &&DiskPartition| {
        partition.name == wanted.name && partition.formatted && !is_system(partition)
    };
    if let Some(partition) = disk.partitions.iter().find(is_volume) {
        return Ok(VolumeLocation::Existing(partition));
    }
    let may_erase =
        wanted.erase && wanted.disk.has_serial_or_wwn() && !disk.contents.is_installation();
    let why = match disk.unusable {
        Some(why) => why.to_owned(),
        None if disk.contents.is_empty_or_unfinished_install() || may_erase => {
            return Ok(VolumeLocation::ToCreate(disk));
        }
        None => format!("the disk is not empty: {}", disk.contents),
    };
    let next = match disk.contents {
        DiskContents::Installation | DiskContents::DamagedInstallation => {
            "this disk holds a machined installation: choose another disk for the volume, or first wipe this disk on another system"
        }
        _ => {
            "to erase all data on the disk, set erase: true and select the disk by its serial or wwn"
        }
    };
    Err(refusal_with_disk_list(
        disks,
        &format!("cannot create the data volume on disk {}: {why}", disk.path),
        next,
    ))
}

/// The GPT name of an encrypted volume's partition until the volume has been created completely.
pub const UNFINISHED_VOLUME_NAME: &str = "machined:unfinished";

/// Like [`locate_volume`], for an encrypted volume. A partition with the volume's name is never
/// recreated, because its header may be damaged and repairable.
pub fn locate_encrypted_volume<'a>(
    disks: &'a [Disk],
    wanted: &DataVolume,
) -> Result<VolumeLocation<'a>, DiskSelectionError> {
    let disk = find_single_disk(disks, &wanted.disk)?;
    match disk.partitions.as_slice() {
        [only] if only.name == wanted.name => Ok(VolumeLocation::Existing(only)),
        [only] if only.name == UNFINISHED_VOLUME_NAME && disk.unusable.is_none() => {
            Ok(VolumeLocation::ToCreate(disk))
        }
        _ => locate_volume(disks, wanted),
    }
}

/// Whether any disk matches the selector.
pub fn any_disk_matches(disks: &[Disk], selector: &DiskSelector) -> bool {
    disks.iter().any(|disk| matches_selector(selector, disk))
}

const SELECT_DISK_HINT: &str =
    "make the disk selector match exactly one disk, for example by its serial number";

/// Returns the only disk that matches the selector. Fails if no disk or several disks match.
pub(crate) fn find_single_disk<'a>(
    disks: &'a [Disk],
    selector: &DiskSelector,
) -> Result<&'a Disk, DiskSelectionError> {
    let matching: Vec<&Disk> = disks
        .iter()
        .filter(|disk| matches_selector(selector, disk))
        .collect();
    match matching.as_slice() {
        [disk] => Ok(*disk),
        [] => Err(refusal_with_disk_list(
            disks,
            &format!("no disk matches {selector}"),
            "compare the disk selector with the listed disks",
        )),
        several => Err(refusal_with_disk_list(
            disks,
            &format!(
                "more than one disk ({}) matches {selector}",
                join_paths(several)
            ),
            SELECT_DISK_HINT,
        )),
    }
}

fn join_paths(disks: &[&Disk]) -> String {
    let paths: Vec<&str> = disks.iter().map(|disk| disk.path.as_str()).collect();
    paths.join(" and ")
}

pub(crate) fn refusal_with_disk_list(disks: &[Disk], why: &str, next: &str) -> DiskSelectionError {
    let list: Vec<String> = disks.iter().map(|disk| format!("\n  {disk}")).collect();
    let list = if list.is_empty() {
        " No disk was detected on this machine; a driver may be missing.".to_owned()
    } else {
        format!(" Disks on this machine:{}", list.concat())
    };
    DiskSelectionError {
        reason: format!("{why}.{list}"),
        hint: next.to_owned(),
    }
}

pub(crate) fn matches_selector(selector: &DiskSelector, disk: &Disk) -> bool {
    // Some serial numbers are padded with spaces, and letter case is not significant.
    let same = |selector: &Option<String>, actual: &str| {
        selector.as_ref().is_none_or(|selector| {
            !actual.is_empty() && selector.trim().eq_ignore_ascii_case(actual.trim())
        })
    };
    same(&selector.serial, &disk.serial)
        && same(&selector.wwn, &disk.wwn)
        && selector
            .path
            .as_ref()
            .is_none_or(|path| *path == disk.path || disk.other_paths.contains(path))
        && selector.matches_model(&disk.model)
        && selector
            .size
            .as_ref()
            .is_none_or(|size| size.matches_size(disk.bytes))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn disk(path: &str, serial: &str, gigabytes: u64, holds: DiskContents) -> Disk {
        Disk {
            path: path.to_owned(),
            other_paths: Vec::new(),
            model: "Acme X1".to_owned(),
            serial: serial.to_owned(),
            wwn: format!("0x{serial}"),
            bytes: gigabytes * 1_000_000_000,
            sector_bytes: 512,
            usb: false,
            unusable: None,
            contents: holds,
            partitions: Vec::new(),
        }
    }

    fn selector_with(change: impl FnOnce(&mut DiskSelector)) -> DiskSelector {
        let mut wish = DiskSelector::default();
        change(&mut wish);
        wish
    }

    #[test]
    fn minimum_disk_size_is_the_sum_of_the_image_partitions_rounded_up_to_a_gb() {
        let number = |text: &str, key: &str| -> u64 {
            let value = text
                .split_whitespace()
                .find_map(|word| word.strip_prefix(key));
            value.unwrap().trim_end_matches('G').parse().unwrap()
        };
        let mib = |key| number(include_str!("../../../image/disk.sh"), key) << 20;
        let gib = |text| number(text, "SizeMinBytes=") << 30;
        // The first term is the partition table at each end of the disk.
        let needed = (2 << 20)
            + mib("esp=")
            + 2 * (mib("slot=") + mib("tree="))
            + gib(include_str!(
                "../../../image/tree/usr/lib/repart.d/50-etcd.conf"
            ))
            + gib(include_str!(
                "../../../image/tree/usr/lib/repart.d/60-state.conf"
            ));
        assert_eq!(
            MIN_INSTALL_DISK_BYTES,
            needed.next_multiple_of(1_000_000_000)
        );
    }

    #[test]
    fn install_disk_must_be_unique_and_empty_unless_selected_by_serial() {
        let data = || DiskContents::Data("ext4 \"photos\"".to_owned());
        let usb_drive = Disk {
            usb: true,
            ..disk("/dev/sdz", "s", 64, DiskContents::Empty)
        };
        let all = [
            disk("/dev/a", "1", 480, data()),
            disk("/dev/b", "2", 480, DiskContents::Empty),
            disk("/dev/c", "3", 8, DiskContents::Empty),
            usb_drive,
        ];
        let path =
            |wish: DiskSelector| choose_install_disk(&all, &wish).map(|disk| disk.path.as_str());
        let serial = |text: &str| selector_with(|wish| wish.serial = Some(text.to_owned()));
        let size = |text: &str| selector_with(|wish| wish.size = Some(text.parse().unwrap()));
        assert_eq!(
            path(DiskSelector::default()),
            Ok("/dev/b"),
            "without a selector, the only empty disk is chosen"
        );
        assert_eq!(
            path(serial("1")),
            Ok("/dev/a"),
            "selecting a disk by serial allows erasing its data"
        );
        assert_eq!(
            path(selector_with(|wish| wish.wwn = Some("0X2".to_owned()))),
            Ok("/dev/b")
        );
        assert_eq!(
            path(size("64GB")),
            Ok("/dev/sdz"),
            "a USB drive is used if the selector matches it"
        );
        for (wish, why) in [
            (
                selector_with(|wish| wish.path = Some("/dev/a".to_owned())),
                "install disk /dev/a is not empty: ext4",
            ),
            (
                size("480GB"),
                "more than one disk (/dev/a and /dev/b) matches size 480GB",
            ),
            (
                selector_with(|wish| wish.model = Some("Acme*".to_owned())),
                "more than one disk (/dev/a and /dev/b and /dev/c",
            ),
            (serial("9"), "no disk matches serial 9"),
            (
                serial("3"),
                "install disk /dev/c is smaller than the required 11 GB",
            ),
        ] {
            let refusal = choose_install_disk(&all, &wish).unwrap_err();
            assert!(refusal.reason.starts_with(why), "{}", refusal.reason);
            assert!(
                refusal
                    .reason
                    .contains("\n  /dev/b Acme X1, 480 GB, serial 2: empty")
            );
        }
        let two = [
            all[1].clone(),
            disk("/dev/d", "4", 480, DiskContents::UnfinishedInstall),
        ];
        let refusal = choose_install_disk(&two, &DiskSelector::default()).unwrap_err();
        assert!(
            refusal
                .reason
                .starts_with("cannot choose an install disk, because more than one disk is empty: /dev/b and /dev/d"),
            "{}",
            refusal.reason
        );
        assert!(choose_install_disk(&[], &DiskSelector::default()).is_err());
        let busy = [Disk {
            unusable: Some("the machine runs from it"),
            ..all[1].clone()
        }];
        let refusal = choose_install_disk(&busy, &serial("2")).unwrap_err();
        assert!(
            refusal.reason.contains("runs from it"),
            "{}",
            refusal.reason
        );
    }

    #[test]
    fn existing_volume_is_reused_and_other_data_is_erased_only_on_request() {
        let part = DiskPartition {
            path: "/dev/a1".to_owned(),
            name: "data".to_owned(),
            formatted: true,
            ..DiskPartition::default()
        };
        let data = || DiskContents::Data("ext4 \"data\"".to_owned());
        let old = Disk {
            partitions: vec![part.clone()],
            ..disk("/dev/a", "1", 480, data())
        };
        let all = [
            old,
            disk("/dev/b", "2", 480, DiskContents::Empty),
            disk("/dev/c", "3", 480, data()),
        ];
        let wanted = |serial: &str, name: &str, erase| DataVolume {
            name: name.to_owned(),
            disk: selector_with(|wish| wish.serial = Some(serial.to_owned())),
            mount_path: "/var/mnt/data".to_owned(),
            bytes: None,
            erase,
        };
        let at =
            |serial: &str, name: &str, erase| locate_volume(&all, &wanted(serial, name, erase));
        assert_eq!(
            at("1", "data", true),
            Ok(VolumeLocation::Existing(&part)),
            "an existing volume keeps its data, even with erase: true"
        );
        assert_eq!(
            at("2", "data", false),
            Ok(VolumeLocation::ToCreate(&all[1]))
        );
        assert!(
            at("3", "data", false)
                .unwrap_err()
                .hint
                .contains("erase: true")
        );
        assert_eq!(at("3", "data", true), Ok(VolumeLocation::ToCreate(&all[2])));
        assert!(at("1", "other", false).is_err());
        assert!(at("9", "data", true).is_err());
        let is_there = |serial: &str| any_disk_matches(&all, &wanted(serial, "data", false).disk);
        assert!(is_there("1") && !is_there("9"));
    }

    #[test]
    fn encrypted_volume_is_recreated_if_unfinished_but_never_if_its_header_is_damaged() {
        let wanted = DataVolume {
            name: "etcd".to_owned(),
            disk: selector_with(|wish| wish.serial = Some("1".to_owned())),
            mount_path: "/var/lib/etcd".to_owned(),
            bytes: None,
            erase: true,
        };
        let mut all = [disk(
            "/dev/a",
            "1",
            480,
            DiskContents::Data("a partition".to_owned()),
        )];
        all[0].partitions = vec![DiskPartition {
            name: "etcd".to_owned(),
            ..DiskPartition::default()
        }];
        let found = locate_encrypted_volume(&all, &wanted);
        assert_eq!(found, Ok(VolumeLocation::Existing(&all[0].partitions[0])));
        all[0].partitions[0].name = UNFINISHED_VOLUME_NAME.to_owned();
        let wanted = DataVolume {
            erase: false,
            ..wanted
        };
        let found = locate_encrypted_volume(&all, &wanted);
        assert_eq!(found, Ok(VolumeLocation::ToCreate(&all[0])));
    }

    #[test]
    fn system_partitions_are_never_used_as_data_volumes() {
        let part = |name: &str| DiskPartition {
            path: format!("/dev/a-{name}"),
            name: name.to_owned(),
            formatted: true,
            ..DiskPartition::default()
        };
        let own = ["esp", "usr-1", "usr-verity-1", "etcd", "state"];
        let machines = Disk {
            partitions: own.map(part).to_vec(),
            ..disk("/dev/a", "1", 480, DiskContents::Installation)
        };
        let etcds = Disk {
            partitions: vec![part("etcd")],
            ..disk(
                "/dev/b",
                "2",
                480,
                DiskContents::Data("ext4 \"etcd\"".to_owned()),
            )
        };
        let all = [machines, etcds];
        let at = |serial: &str, name: &str| {
            let wanted = DataVolume {
                name: name.to_owned(),
                disk: selector_with(|wish| wish.serial = Some(serial.to_owned())),
                mount_path: "/var/mnt/data".to_owned(),
                bytes: None,
                erase: true,
            };
            locate_volume(&all, &wanted).map_err(|refusal| refusal.reason)
        };
        for name in own {
            let why = at("1", name).unwrap_err();
            assert!(why.contains("a machined installation"), "{name}: {why}");
        }
        let there = at("2", "etcd");
        assert_eq!(
            there,
            Ok(VolumeLocation::Existing(&all[1].partitions[0])),
            "a dedicated etcd disk is a valid volume"
        );
    }

    #[test]
    fn multipath_disk_is_selected_by_any_of_its_device_paths() {
        let all = [Disk {
            other_paths: vec!["/dev/sdb".to_owned()],
            ..disk("/dev/sda", "1", 480, DiskContents::Empty)
        }];
        let path = |path: &str| selector_with(|wish| wish.path = Some(path.to_owned()));
        for wish in [DiskSelector::default(), path("/dev/sda"), path("/dev/sdb")] {
            assert_eq!(choose_install_disk(&all, &wish).unwrap().path, "/dev/sda");
        }
        assert!(
            all[0]
                .to_string()
                .contains(", also attached as /dev/sdb: empty")
        );
    }
}
