//! Computes which data a machine reset erases, and the reasons to refuse the reset.

use machine_config::DiskSelector;
use serde::{Deserialize, Serialize};

use crate::disks::{self, Disk, IN_USE};

/// The data that a reset wipes in addition to the state partition, which is always wiped. The
/// default value wipes nothing extra.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wipe {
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
    pub fn of(disk: &Disk) -> Self {
        Self {
            serial: disk.serial.clone(),
            wwn: disk.wwn.clone(),
            bytes: disk.bytes,
        }
    }

    /// Returns the text that identifies the disk in the response to a dry run. The client sends
    /// this text back to confirm the reset.
    pub fn token(&self) -> String {
        format!(
            "serial={:?} wwn={:?} bytes={}",
            self.serial, self.wwn, self.bytes
        )
    }

    /// Returns the disk with this identifier, or `None` unless exactly one disk matches. A disk
    /// with neither a serial number nor a WWN never matches.
    pub fn find<'a>(&self, disks: &'a [Disk]) -> Option<&'a Disk> {
        let named = !self.serial.is_empty() || !self.wwn.is_empty();
        let mut found = disks.iter().filter(|disk| named && Self::of(disk) == *self);
        found.next().filter(|_| found.next().is_none())
    }
}

/// How much data a reset wipes. Each scope includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Wipes only the state partition.
    State,
    /// Also wipes etcd's data.
    Etcd,
    /// Also wipes all local disks.
    Everything,
}

/// The facts about a machine's disks that are needed to plan a reset.
#[derive(Debug, Clone, Default)]
pub struct Storage {
    /// All disks attached to the machine.
    pub disks: Vec<Disk>,
    /// The device path of the state partition.
    pub state: String,
    /// The config's selector for the disk with etcd's data, unless that data is on the system disk.
    pub etcd: Option<DiskSelector>,
    /// The reason why the wipe request cannot be passed to the next boot, if there is one.
    pub unfit: Option<String>,
    /// The devices of the disks that a CSI driver has mounted or mapped for pods.
    pub pod_volumes: Vec<String>,
    /// Whether a NoCloud seed is attached.
    pub has_seed: bool,
}

/// The preview of a reset: what it wipes and keeps, and why it is refused, as lines for the
/// operator.
#[derive(Debug, Default)]
pub struct Loss {
    /// The wipe targets to store in the reset operation.
    pub wipe: Wipe,
    /// Descriptions of the data that the reset erases.
    pub lost: Vec<String>,
    /// Descriptions of the data that the reset keeps.
    pub kept: Vec<String>,
    /// The reasons why the reset is refused. Empty if the reset is allowed.
    pub refused: Vec<String>,
    /// Warnings to show before the operator confirms the reset.
    pub warnings: Vec<String>,
}

impl Loss {
    /// Refuses the reset if it would wipe a disk that is not among the `confirmed`
    /// [tokens](DiskId::confirmation_token).
    pub fn require_confirmed(&mut self, confirmed: &[String]) {
        let tokens = self.wipe.disks.iter().map(DiskId::token);
        self.refused.extend(tokens.filter(|token| !confirmed.contains(token)).map(|token| {
            format!("a disk has appeared since you confirmed the list of disks to wipe ({token}): run the command again to see the new list")
        }));
    }
}

/// Computes what a reset with this scope erases and keeps. `named` lists additional disks to wipe,
/// by serial number or WWN.
pub fn loss(storage: &Storage, scope: Scope, named: &[String]) -> Loss {
    let (mut loss, all) = (Loss::default(), &storage.disks);
    loss.wipe.etcd = scope >= Scope::Etcd;
    loss.refused.extend(storage.unfit.clone());
    loss.warnings.extend(storage.has_seed.then(|| {
        "a NoCloud seed (a device labelled cidata) is attached: after the reset the machine reads \
         its first config from that device, unless you detach or wipe it".to_owned()
    }));
    let own = all
        .iter()
        .find(|disk| disk.parts.iter().any(|part| part.path == storage.state));
    let on = own.map_or_else(|| "the system disk".to_owned(), shown);
    loss.lost.push(format!(
        "configs, keys, logs, containers and local etcd backups on {on}"
    ));
    if loss.wipe.etcd {
        loss.lost.push(format!("the etcd partition on {on}"))
    } else {
        loss.kept
            .push("etcd data and the machine's cluster membership".to_owned())
    }
    let is = |disk: &Disk, name: &str| {
        [&disk.serial, &disk.wwn]
            .iter()
            .any(|id| !id.is_empty() && id.eq_ignore_ascii_case(name.trim()))
    };
    if own.is_none()
        && (scope == Scope::Everything
            || !named.is_empty()
            || (loss.wipe.etcd && storage.etcd.is_some()))
    {
        loss.refused.push(
            "cannot identify the system disk; for the reason, run: machinectl logs machined"
                .to_owned(),
        );
        return loss;
    }
    for name in named {
        match all.iter().filter(|disk| is(disk, name)).collect::<Vec<_>>()[..] {
            [] => loss
                .refused
                .push(format!("no disk has the serial number or WWN {name:?}")),
            [disk] if Some(disk) == own => loss.refused.push(format!(
                "disk {name} is the system disk, and a reset keeps the OS on it: remove it from the disks to wipe"
            )),
            [_] => {}
            ref several => loss.refused.push(format!(
                "several disks have the identifier {name}: select one by its WWN ({})",
                several
                    .iter()
                    .map(|disk| disk.wwn.as_str())
                    .collect::<Vec<_>>()
                    .join(", ")
            )),
        }
    }
    let etcds = storage
        .etcd
        .as_ref()
        .and_then(|wish| disks::one(all, wish).ok());
    if loss.wipe.etcd && storage.etcd.is_some() && etcds.is_none() {
        loss.kept
            .push("the disk of the etcd volume, because that disk was not found".to_owned());
    }
    for disk in all.iter().filter(|disk| Some(*disk) != own) {
        let foreign = disk.unusable.filter(|why| *why != IN_USE);
        let of_etcd = Some(disk) == etcds;
        let mut paths = disk.others.iter().chain([&disk.path]);
        let of_pod = paths.any(|path| storage.pod_volumes.contains(path));
        let meant = named.iter().any(|name| is(disk, name))
            || (of_etcd && loss.wipe.etcd)
            || (scope == Scope::Everything && foreign.is_none() && !disk.usb && !of_pod);
        let id = DiskId::of(disk);
        let against = match id.find(all) {
            None => Some(
                "the disk has no unique serial number or WWN, so it could be confused with \
                 another disk after the reboot. Give the disk a serial number in the hypervisor, \
                 or keep its data with --wipe state",
            ),
            Some(_) if of_etcd && !loss.wipe.etcd => {
                Some("the disk holds etcd data, which the selected --wipe scope keeps")
            }
            Some(_) => foreign,
        };
        match (meant, against) {
            (false, _) if of_pod => loss.kept.push(format!("{}, used as a pod volume", shown(disk))),
            (false, _) => loss.kept.push(shown(disk)),
            (true, Some(why)) => loss
                .refused
                .push(format!("cannot wipe {}: {why}", shown(disk))),
            (true, None) => {
                let owner = if of_pod { ", used as a pod volume" } else { "" };
                loss.lost.push(format!("all data on {}{owner}", shown(disk)));
                loss.wipe.disks.push(id);
            }
        }
    }
    loss
}

fn shown(disk: &Disk) -> String {
    let mut facts = vec![disks::Size(disk.bytes).to_string()];
    let id = if disk.serial.is_empty() {
        ("WWN ", &disk.wwn)
    } else {
        ("serial ", &disk.serial)
    };
    for (what, value) in [("", &disk.model), id] {
        facts.extend((!value.is_empty()).then(|| format!("{what}{value}")));
    }
    if let disks::Holds::Data(what) = &disk.holds {
        facts.push(what.clone());
    }
    format!("{} ({})", disk.path, facts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disks::tests::disk;
    use crate::disks::{Holds, Part};

    fn storage() -> Storage {
        let names = ["own", "etcd", "data", "stick", "iscsi"];
        let mut disks = names.map(|name| disk(&format!("/dev/{name}"), name, 480, Holds::Nothing));
        let state = "/dev/own7".to_owned();
        disks[0].parts = vec![Part {
            path: state.clone(),
            name: "state".to_owned(),
            formatted: true,
        }];
        disks[2].unusable = Some(IN_USE);
        disks[3].usb = true;
        disks[4].unusable = Some("it is a network-attached disk");
        let etcd = DiskSelector {
            serial: Some("etcd".to_owned()),
            ..DiskSelector::default()
        };
        Storage {
            disks: disks.into(),
            state,
            etcd: Some(etcd),
            ..Storage::default()
        }
    }

    fn asked(storage: &Storage, scope: Scope, named: &str) -> Loss {
        let named: Vec<_> = named.split_terminator(',').map(str::to_owned).collect();
        loss(storage, scope, &named)
    }

    #[test]
    fn a_reset_that_could_not_be_recorded_is_refused_with_all_other_reasons() {
        let storage = Storage {
            unfit: Some("the boot partition".to_owned()),
            ..storage()
        };
        let refused = asked(&storage, Scope::Etcd, "other").refused;
        assert_eq!((refused.len(), &*refused[0]), (2, "the boot partition"));
    }

    #[test]
    fn only_disks_that_are_meant_are_wiped_and_all_are_listed() {
        for (scope, named, wiped) in [
            (Scope::State, "", ""),
            (Scope::State, "DATA ,data", "data"),
            (Scope::Etcd, "", "etcd"),
            (Scope::Etcd, "stick", "etcd stick"),
            (Scope::Everything, "", "etcd data"),
        ] {
            let loss = asked(&storage(), scope, named);
            let serials: Vec<_> = loss
                .wipe
                .disks
                .iter()
                .map(|id| id.serial.as_str())
                .collect();
            assert_eq!(
                (serials.join(" ").as_str(), loss.refused.len()),
                (wiped, 0),
                "{loss:?}"
            );
            assert_eq!(loss.wipe.etcd, scope != Scope::State);
            for name in ["etcd", "data", "stick", "iscsi"] {
                let list = if wiped.contains(name) {
                    &loss.lost
                } else {
                    &loss.kept
                };
                assert!(
                    list.concat().contains(&format!("serial {name}")),
                    "{loss:?}"
                );
            }
        }
    }

    #[test]
    fn all_that_speaks_against_it_is_said_at_once() {
        let loss = asked(&storage(), Scope::State, "/dev/data,,own,etcd,iscsi");
        let expected = [
            "no disk",
            "no disk",
            "is the system disk",
            "holds etcd data",
            "network-attached",
        ];
        assert_eq!(loss.refused.len(), expected.len(), "{loss:?}");
        for (said, expected) in loss.refused.iter().zip(expected) {
            assert!(said.contains(expected), "{said}");
        }
    }

    #[test]
    fn no_further_disk_is_wiped_where_the_systems_is_not_known() {
        let storage = Storage {
            state: String::new(),
            etcd: None,
            ..storage()
        };
        for (scope, named, refused) in [
            (Scope::Etcd, "", 0),
            (Scope::Etcd, "own", 1),
            (Scope::Everything, "", 1),
        ] {
            let loss = asked(&storage, scope, named);
            assert_eq!(
                (loss.wipe.disks.len(), loss.refused.len()),
                (0, refused),
                "{loss:?}"
            );
        }
    }

    #[test]
    fn a_disk_that_could_be_taken_for_another_is_not_wiped() {
        for serial in ["", "own"] {
            let mut storage = storage();
            storage.disks.iter_mut().for_each(|disk| disk.wwn.clear());
            storage.disks[2].serial = serial.to_owned();
            let loss = asked(&storage, Scope::Everything, "");
            assert!(loss.refused[0].contains("confused with another disk"), "{loss:?}");
            assert!(loss.refused[0].contains("in the hypervisor"), "{loss:?}");
        }
    }

    #[test]
    fn an_attached_seed_is_a_warning_and_no_refusal() {
        let mut storage = storage();
        assert!(asked(&storage, Scope::Etcd, "").warnings.is_empty());
        storage.has_seed = true;
        let loss = asked(&storage, Scope::Etcd, "");
        assert!(loss.refused.is_empty() && loss.warnings[0].contains("cidata"));
    }

    #[test]
    fn a_pods_volume_is_wiped_only_if_it_is_named() {
        let mut storage = storage();
        storage.disks[2].others = vec!["/dev/second-path".to_owned()];
        for device in ["/dev/data", "/dev/second-path"] {
            storage.pod_volumes = vec![device.to_owned()];
            let wipes = |loss: &Loss| loss.wipe.disks.iter().any(|id| id.serial == "data");
            let everything = asked(&storage, Scope::Everything, "");
            assert!(!wipes(&everything) && everything.refused.is_empty());
            assert!(
                everything
                    .kept
                    .concat()
                    .contains("serial data), used as a pod volume")
            );
            let named = asked(&storage, Scope::Everything, "data");
            assert!(wipes(&named) && named.lost.concat().contains("used as a pod volume"));
        }
    }

    #[test]
    fn a_disk_that_appears_after_the_confirmation_refuses_the_reset() {
        let mut storage = storage();
        let listed = asked(&storage, Scope::Everything, "").wipe.disks;
        let confirmed: Vec<_> = listed.iter().map(DiskId::token).collect();
        let refused = |storage: &Storage| {
            let mut loss = asked(storage, Scope::Everything, "");
            loss.require_confirmed(&confirmed);
            loss.refused
        };
        storage.disks.remove(2);
        assert_eq!(
            refused(&storage),
            [""; 0],
            "a shorter list is still confirmed"
        );
        storage
            .disks
            .push(disk("/dev/data", "new", 480, Holds::Nothing));
        assert!(refused(&storage)[0].contains("serial=\"new\""));
    }
}
