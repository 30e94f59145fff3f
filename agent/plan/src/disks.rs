//! Selects the disk to install on and the disks for data volumes, without accidentally overwriting
//! existing data.

use std::fmt;

use machine_config::{DataVolume, DiskSelector, is_system_partition};

/// The minimum size of the install disk. It holds the boot loader, two OS slots, etcd's data and
/// the machine's state.
pub const LEAST: u64 = 11_000_000_000;

/// The reason why a disk with a mounted file system is unusable.
pub const IN_USE: &str = "the disk is in use";

/// A disk that was detected on the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// The disk's device path, such as `/dev/sda`.
    pub path: String,
    /// Additional device paths of the same disk, if it is attached through several paths
    /// (multipath).
    pub others: Vec<String>,
    /// The disk's model, or an empty string if unknown.
    pub model: String,
    /// The disk's serial number, or an empty string if unknown.
    pub serial: String,
    /// The disk's World Wide Name, or an empty string if unknown.
    pub wwn: String,
    /// The disk's size in bytes.
    pub bytes: u64,
    /// Whether the disk is an external (USB) device.
    pub usb: bool,
    /// The reason why the disk cannot be used, if any.
    pub unusable: Option<&'static str>,
    /// What the disk currently contains.
    pub holds: Holds,
    pub parts: Vec<Part>,
}

/// A partition of a detected disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The partition's device path.
    pub path: String,
    /// The partition's name in the partition table.
    pub name: String,
    /// Whether the partition contains a file system.
    pub formatted: bool,
}

/// What a disk contains. This determines whether the disk may be overwritten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holds {
    /// The disk has no recognizable contents.
    Nothing,
    /// The disk contains an installation that did not finish.
    Unfinished,
    /// The disk contains a complete machined installation.
    Machine,
    /// The disk contains an installation that still has its state but cannot boot.
    Damaged,
    /// The disk contains other data that may still be needed. The string describes the data.
    Data(String),
}

impl Holds {
    /// Whether the disk contains a machined installation, intact or damaged.
    pub fn is_machine(&self) -> bool {
        matches!(self, Self::Machine | Self::Damaged)
    }

    fn is_free(&self) -> bool {
        matches!(self, Self::Nothing | Self::Unfinished)
    }
}

impl fmt::Display for Holds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("empty"),
            Self::Unfinished => f.write_str("an unfinished install"),
            Self::Machine => f.write_str("a machined installation"),
            Self::Damaged => f.write_str("a machined installation whose boot partition is damaged"),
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
        write!(f, ", {}", Size(self.bytes))?;
        if !self.serial.is_empty() {
            write!(f, ", serial {}", self.serial)?;
        }
        if !self.others.is_empty() {
            write!(f, ", also attached as {}", self.others.join(" and "))?;
        }
        match self.unusable {
            Some(why) => write!(f, ": {why}"),
            None => write!(f, ": {}", self.holds),
        }
    }
}

/// A size in bytes that is displayed in decimal GB or TB, as on a disk's label.
pub struct Size(pub u64);

impl fmt::Display for Size {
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
pub struct Refusal {
    /// The problem, followed by a list of the machine's disks.
    pub why: String,
    /// A hint on how to fix the problem.
    pub next: String,
}

/// Returns the disk to install on, if exactly one disk matches and it may be overwritten.
/// `selector.path` must be the device itself, not a symlink.
pub fn choose<'a>(disks: &'a [Disk], wish: &DiskSelector) -> Result<&'a Disk, Refusal> {
    let refusal = |why: String, next: &str| Err(refusal(disks, &why, next));
    let usable = |disk: &&Disk| disk.unusable.is_none() && disk.bytes >= LEAST;
    let disk = if wish.is_empty() {
        // Without a selector, never pick a USB drive or a disk that contains data.
        let free = |disk: &&Disk| usable(disk) && !disk.usb && disk.holds.is_free();
        let free: Vec<&Disk> = disks.iter().filter(free).collect();
        match free.as_slice() {
            [disk] => *disk,
            [] => return refusal(format!("there is no empty disk of at least {}", Size(LEAST)), NAME),
            several => return refusal(format!("more than one disk is empty: {}", paths(several)), NAME),
        }
    } else {
        one(disks, wish)?
    };
    if let Some(why) = disk.unusable {
        return refusal(
            format!("disk {} cannot be used: {why}", disk.path),
            "choose another disk",
        );
    }
    if disk.bytes < LEAST {
        let why = format!("disk {} is smaller than the required {}", disk.path, Size(LEAST));
        return refusal(why, "choose another disk");
    }
    if !disk.holds.is_free() && !wish.names_one() {
        let why = format!("disk {} is not empty: {}", disk.path, disk.holds);
        return refusal(
            why,
            "to erase all data on the disk, select it by its serial or wwn",
        );
    }
    Ok(disk)
}

/// The location of a data volume: an existing partition, or the disk on which to create the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeAt<'a> {
    /// The volume exists on this partition, which has the volume's name.
    There(&'a Part),
    /// The volume does not exist yet, and is to be created on this disk.
    Nowhere(&'a Disk),
}

/// Finds the partition of a data volume, or the disk on which to create it. `wanted.disk.path` must
/// be the device itself, not a symlink.
pub fn volume<'a>(disks: &'a [Disk], wanted: &DataVolume) -> Result<VolumeAt<'a>, Refusal> {
    let disk = one(disks, &wanted.disk)?;
    // A volume's disk has exactly one partition. On a disk with more, a system partition's name
    // belongs to an OS installation and not to a volume.
    let systems = |part: &Part| disk.parts.len() > 1 && is_system_partition(&part.name);
    let own = |part: &&Part| part.name == wanted.name && part.formatted && !systems(part);
    if let Some(part) = disk.parts.iter().find(own) {
        return Ok(VolumeAt::There(part));
    }
    let may_go = wanted.erase && wanted.disk.names_one() && !disk.holds.is_machine();
    let why = match disk.unusable {
        Some(why) => why.to_owned(),
        None if disk.holds.is_free() || may_go => return Ok(VolumeAt::Nowhere(disk)),
        None => format!("the disk is not empty: {}", disk.holds),
    };
    let next = match disk.holds {
        Holds::Machine | Holds::Damaged => "choose another disk, or first wipe this disk on another system",
        _ => "to erase all data on the disk, set erase: true and select the disk by its serial or wwn",
    };
    Err(refusal(
        disks,
        &format!("cannot use {} for the volume: {why}", disk.path),
        next,
    ))
}

/// Whether any disk matches the selector.
pub fn is_there(disks: &[Disk], wish: &DiskSelector) -> bool {
    disks.iter().any(|disk| fits(wish, disk))
}

const NAME: &str = "select one disk, for example by its serial number";

/// Returns the only disk that matches the selector. Fails if no disk or several disks match.
pub(crate) fn one<'a>(disks: &'a [Disk], wish: &DiskSelector) -> Result<&'a Disk, Refusal> {
    let fitting: Vec<&Disk> = disks.iter().filter(|disk| fits(wish, disk)).collect();
    match fitting.as_slice() {
        [disk] => Ok(*disk),
        [] => Err(refusal(
            disks,
            &format!("no disk matches {wish}"),
            "compare the disk selector with the listed disks",
        )),
        several => Err(refusal(
            disks,
            &format!("more than one disk ({}) matches {wish}", paths(several)),
            NAME,
        )),
    }
}

fn paths(disks: &[&Disk]) -> String {
    let paths: Vec<&str> = disks.iter().map(|disk| disk.path.as_str()).collect();
    paths.join(" and ")
}

fn refusal(disks: &[Disk], why: &str, next: &str) -> Refusal {
    let list: Vec<String> = disks.iter().map(|disk| format!("\n  {disk}")).collect();
    let list = if list.is_empty() {
        " No disk was detected on this machine; a driver may be missing.".to_owned()
    } else {
        format!(" Disks on this machine:{}", list.concat())
    };
    Refusal {
        why: format!("{why}.{list}"),
        next: next.to_owned(),
    }
}

fn fits(wish: &DiskSelector, disk: &Disk) -> bool {
    // Some serial numbers are padded with spaces, and letter case is not significant.
    let same = |wish: &Option<String>, has: &str| {
        wish.as_ref()
            .is_none_or(|wish| !has.is_empty() && wish.trim().eq_ignore_ascii_case(has.trim()))
    };
    same(&wish.serial, &disk.serial)
        && same(&wish.wwn, &disk.wwn)
        && wish
            .path
            .as_ref()
            .is_none_or(|path| *path == disk.path || disk.others.contains(path))
        && wish.model_fits(&disk.model)
        && wish.size.as_ref().is_none_or(|size| size.fits(disk.bytes))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn disk(path: &str, serial: &str, gigabytes: u64, holds: Holds) -> Disk {
        Disk {
            path: path.to_owned(),
            others: Vec::new(),
            model: "Acme X1".to_owned(),
            serial: serial.to_owned(),
            wwn: format!("0x{serial}"),
            bytes: gigabytes * 1_000_000_000,
            usb: false,
            unusable: None,
            holds,
            parts: Vec::new(),
        }
    }

    fn by(change: impl FnOnce(&mut DiskSelector)) -> DiskSelector {
        let mut wish = DiskSelector::default();
        change(&mut wish);
        wish
    }

    #[test]
    fn the_least_disk_holds_what_the_image_puts_on_it() {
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
        assert_eq!(LEAST, needed.next_multiple_of(1_000_000_000));
    }

    #[test]
    fn exactly_one_disk_may_be_meant_and_data_only_by_its_own_name() {
        let data = || Holds::Data("ext4 \"photos\"".to_owned());
        let stick = Disk {
            usb: true,
            ..disk("/dev/sdz", "s", 64, Holds::Nothing)
        };
        let all = [
            disk("/dev/a", "1", 480, data()),
            disk("/dev/b", "2", 480, Holds::Nothing),
            disk("/dev/c", "3", 8, Holds::Nothing),
            stick,
        ];
        let path = |wish: DiskSelector| choose(&all, &wish).map(|disk| disk.path.as_str());
        let serial = |text: &str| by(|wish| wish.serial = Some(text.to_owned()));
        let size = |text: &str| by(|wish| wish.size = Some(text.parse().unwrap()));
        assert_eq!(
            path(DiskSelector::default()),
            Ok("/dev/b"),
            "without a selector, the only empty disk is chosen"
        );
        assert_eq!(path(serial("1")), Ok("/dev/a"), "selecting a disk by serial allows erasing its data");
        assert_eq!(
            path(by(|wish| wish.wwn = Some("0X2".to_owned()))),
            Ok("/dev/b")
        );
        assert_eq!(path(size("64GB")), Ok("/dev/sdz"), "a USB drive is used if the selector matches it");
        for (wish, why) in [
            (
                by(|wish| wish.path = Some("/dev/a".to_owned())),
                "disk /dev/a is not empty: ext4",
            ),
            (size("480GB"), "more than one disk (/dev/a and /dev/b) matches size 480GB"),
            (
                by(|wish| wish.model = Some("Acme*".to_owned())),
                "more than one disk (/dev/a and /dev/b and /dev/c",
            ),
            (serial("9"), "no disk matches serial 9"),
            (serial("3"), "disk /dev/c is smaller than the required 11 GB"),
        ] {
            let refusal = choose(&all, &wish).unwrap_err();
            assert!(refusal.why.starts_with(why), "{}", refusal.why);
            assert!(
                refusal
                    .why
                    .contains("\n  /dev/b Acme X1, 480 GB, serial 2: empty")
            );
        }
        let two = [all[1].clone(), disk("/dev/d", "4", 480, Holds::Unfinished)];
        let refusal = choose(&two, &DiskSelector::default()).unwrap_err();
        assert!(
            refusal.why.starts_with("more than one disk is empty: /dev/b and /dev/d"),
            "{}",
            refusal.why
        );
        assert!(choose(&[], &DiskSelector::default()).is_err());
        let busy = [Disk {
            unusable: Some("the machine runs from it"),
            ..all[1].clone()
        }];
        let refusal = choose(&busy, &serial("2")).unwrap_err();
        assert!(refusal.why.contains("runs from it"), "{}", refusal.why);
    }

    #[test]
    fn a_volume_is_known_again_and_takes_nobodys_data_unasked() {
        let part = Part {
            path: "/dev/a1".to_owned(),
            name: "data".to_owned(),
            formatted: true,
        };
        let data = || Holds::Data("ext4 \"data\"".to_owned());
        let old = Disk {
            parts: vec![part.clone()],
            ..disk("/dev/a", "1", 480, data())
        };
        let all = [
            old,
            disk("/dev/b", "2", 480, Holds::Nothing),
            disk("/dev/c", "3", 480, data()),
        ];
        let wanted = |serial: &str, name: &str, erase| DataVolume {
            name: name.to_owned(),
            disk: by(|wish| wish.serial = Some(serial.to_owned())),
            mount_path: "/var/mnt/data".to_owned(),
            bytes: None,
            erase,
        };
        let at = |serial: &str, name: &str, erase| volume(&all, &wanted(serial, name, erase));
        assert_eq!(
            at("1", "data", true),
            Ok(VolumeAt::There(&part)),
            "an existing volume keeps its data, even with erase: true"
        );
        assert_eq!(at("2", "data", false), Ok(VolumeAt::Nowhere(&all[1])));
        assert!(
            at("3", "data", false)
                .unwrap_err()
                .next
                .contains("erase: true")
        );
        assert_eq!(at("3", "data", true), Ok(VolumeAt::Nowhere(&all[2])));
        assert!(at("1", "other", false).is_err());
        assert!(at("9", "data", true).is_err());
        let is_there = |serial: &str| is_there(&all, &wanted(serial, "data", false).disk);
        assert!(is_there("1") && !is_there("9"));
    }

    #[test]
    fn a_partition_of_a_machines_own_disk_is_no_volume() {
        let part = |name: &str| Part {
            path: format!("/dev/a-{name}"),
            name: name.to_owned(),
            formatted: true,
        };
        let own = ["esp", "usr-1", "usr-verity-1", "etcd", "state"];
        let machines = Disk {
            parts: own.map(part).to_vec(),
            ..disk("/dev/a", "1", 480, Holds::Machine)
        };
        let etcds = Disk {
            parts: vec![part("etcd")],
            ..disk("/dev/b", "2", 480, Holds::Data("ext4 \"etcd\"".to_owned()))
        };
        let all = [machines, etcds];
        let at = |serial: &str, name: &str| {
            let wanted = DataVolume {
                name: name.to_owned(),
                disk: by(|wish| wish.serial = Some(serial.to_owned())),
                mount_path: "/var/mnt/data".to_owned(),
                bytes: None,
                erase: true,
            };
            volume(&all, &wanted).map_err(|refusal| refusal.why)
        };
        for name in own {
            let why = at("1", name).unwrap_err();
            assert!(why.contains("a machined installation"), "{name}: {why}");
        }
        let there = at("2", "etcd");
        assert_eq!(there, Ok(VolumeAt::There(&all[1].parts[0])), "a dedicated etcd disk is a valid volume");
    }

    #[test]
    fn a_disk_is_known_by_each_way_to_it() {
        let all = [Disk {
            others: vec!["/dev/sdb".to_owned()],
            ..disk("/dev/sda", "1", 480, Holds::Nothing)
        }];
        let path = |path: &str| by(|wish| wish.path = Some(path.to_owned()));
        for wish in [DiskSelector::default(), path("/dev/sda"), path("/dev/sdb")] {
            assert_eq!(choose(&all, &wish).unwrap().path, "/dev/sda");
        }
        assert!(all[0].to_string().contains(", also attached as /dev/sdb: empty"));
    }
}
