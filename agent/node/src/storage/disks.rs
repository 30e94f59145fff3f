//! Lists the machine's disks with `lsblk` and classifies their contents.

mod blank;
pub(crate) mod boot_block;
pub(crate) mod content;
pub mod health;
mod partition;
mod pod_volumes;
#[cfg(test)]
mod probe_tests;
pub(crate) mod table;

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use machine_config::DiskSelector;
use machine_plan::storage::disks::{DISK_IN_USE_REASON, Disk, DiskContents, DiskPartition};
use serde::Deserialize;

use crate::host::{container, programs};

use blank::{ZeroCheck, mark_unknown_data};
pub(crate) use partition::{
    drop_page_cache, parent_disk, parent_disk_in_sysfs, partition_extent_from_sysfs,
    register_partitions, wait_for_partition,
};

/// The udev symlink to a device labelled `cidata` (image/tree/usr/lib/udev/rules.d).
pub(crate) const SEED_DEVICE: &str = "/dev/machined/seed";

const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

// `lsblk` nests partitions under their disks only if the NAME column is requested.
const COLUMNS: &str = "NAME,KNAME,PATH,TYPE,SIZE,LOG-SEC,MODEL,SERIAL,WWN,TRAN,RO,FSTYPE,LABEL,PARTLABEL,PARTUUID,MOUNTPOINTS";

/// The label of the installer image's ISO file system (image/media.sh).
const INSTALLER_LABEL: &str = "MACHINED";

/// Name prefixes of virtual block devices.
const VIRTUAL_PREFIXES: [&str; 6] = ["drbd", "nbd", "rbd", "ublk", "zd", "zram"];

/// Network transports. Only a running system can reach such disks, so they are pod volumes and
/// never boot disks.
const REMOTE_TRANSPORTS: [&str; 3] = ["iscsi", "rdma", "tcp"];

/// The maximum number of file systems named in the description of a disk's contents.
const MAX_CONTENTS_SHOWN: usize = 4;

#[derive(Deserialize)]
struct LsblkOutput {
    blockdevices: Vec<BlockDevice>,
}

#[derive(Deserialize)]
struct BlockDevice {
    /// The kernel's name, which differs from the path's for device-mapper devices.
    #[serde(default)]
    kname: String,
    path: String,
    r#type: String,
    size: Option<u64>,
    #[serde(rename = "log-sec")]
    sector_bytes: Option<u64>,
    model: Option<String>,
    serial: Option<String>,
    wwn: Option<String>,
    tran: Option<String>,
    ro: bool,
    fstype: Option<String>,
    label: Option<String>,
    partlabel: Option<String>,
    partuuid: Option<String>,
    #[serde(default)]
    mountpoints: Vec<Option<String>>,
    #[serde(default)]
    children: Vec<BlockDevice>,
}

/// Lists all disks, and probes the devices that appear empty for data, with or without a signature.
pub async fn list_disks() -> anyhow::Result<Vec<Disk>> {
    wait_for_udev().await;
    Ok(probe_disks(list_block_devices().await?).await)
}

async fn probe_disks(mut devices: Vec<BlockDevice>) -> Vec<Disk> {
    join_all(devices.iter_mut().map(probe_empty_devices)).await;
    let disks = merge_multipath(devices.into_iter().map(to_disk).collect());
    mark_unknown_data(disks, ZeroCheck::Ends).await
}

/// Lists all disks from udev's data alone, so a disk that appears empty may contain data.
pub(crate) async fn list_disks_without_probing() -> anyhow::Result<Vec<Disk>> {
    wait_for_udev().await;
    list_disks_without_waiting_for_udev().await
}

/// Like [`list_disks_without_probing`], but the details of a new disk may still be missing.
pub(crate) async fn list_disks_without_waiting_for_udev() -> anyhow::Result<Vec<Disk>> {
    let devices = list_block_devices().await?;
    Ok(merge_multipath(devices.into_iter().map(to_disk).collect()))
}

/// A partition has no name until udev has processed it. If udev is not running, `lsblk` probes the
/// devices itself.
async fn wait_for_udev() {
    if let Err(error) = programs::run("udevadm", &["settle"], "", COMMAND_TIMEOUT).await {
        tracing::debug!("cannot wait for udev to settle before listing the disks: {error:#}");
    }
}

/// Returns the disks, and the device paths of the disks that pods use as CSI volumes.
///
/// This uses only udev's data because the agent may not open disks, so a disk that appears empty
/// may contain data.
pub async fn list_disks_and_pod_volumes() -> anyhow::Result<(Vec<Disk>, Vec<String>)> {
    let devices = list_block_devices().await?;
    let pod_volumes = pod_volumes::find_disks_to_keep(&devices, &read_mountinfo()?);
    Ok((
        merge_multipath(devices.into_iter().map(to_disk).collect()),
        pod_volumes,
    ))
}

/// Like [`list_disks`], but a disk that a pod uses as a raw block volume counts as in use too, and
/// an empty disk must also have zeros between its ends.
pub(crate) async fn list_disks_for_rebuild() -> anyhow::Result<Vec<Disk>> {
    let disks = list_disks().await?;
    let pod_volumes = pod_volumes::find_csi_disks(&list_block_devices().await?, &read_mountinfo()?);
    Ok(mark_unsafe_rebuild_targets(disks, &pod_volumes).await)
}

async fn mark_unsafe_rebuild_targets(mut disks: Vec<Disk>, pod_volumes: &[String]) -> Vec<Disk> {
    for disk in &mut disks {
        let mut paths = disk.other_paths.iter().chain([&disk.path]);
        if paths.any(|path| pod_volumes.contains(path)) {
            disk.unusable = Some(DISK_IN_USE_REASON);
        }
    }
    mark_unknown_data(disks, ZeroCheck::EndsAndSamples).await
}

fn read_mountinfo() -> anyhow::Result<String> {
    let mounts = std::fs::read("/proc/self/mountinfo")
        .context("cannot read the mount table to find the disks that pods use as volumes")?;
    Ok(String::from_utf8_lossy(&mounts).into_owned())
}

async fn list_block_devices() -> anyhow::Result<Vec<BlockDevice>> {
    // The only disks that a container machine could find are the host's.
    if container::is_container() {
        return Ok(Vec::new());
    }
    let arguments = ["--json", "--bytes", "--output", COLUMNS];
    let mut devices = parse_lsblk(&programs::run("lsblk", &arguments, "", COMMAND_TIMEOUT).await?)?;
    for device in &mut devices {
        let in_sysfs = Path::new("/sys/block").join(&device.kname);
        device.tran = nvme_fabric(&in_sysfs).or(device.tran.take());
    }
    Ok(devices)
}

/// Returns the network transport of an NVMe over Fabrics disk. `lsblk` reports `nvme` for local and remote disks alike.
fn nvme_fabric(disk_in_sysfs: &Path) -> Option<String> {
    find_nvme_transport(disk_in_sysfs, &REMOTE_TRANSPORTS)
}

fn find_nvme_transport(disk_in_sysfs: &Path, wanted: &[&str]) -> Option<String> {
    // `device` is the controller. With native multipath it is the subsystem, which links to its controllers.
    let device = disk_in_sysfs.join("device");
    let entries = std::fs::read_dir(&device).ok()?.flatten();
    let mut controllers = entries.map(|entry| entry.path()).chain([device.clone()]);
    controllers.find_map(|controller| {
        let transport = std::fs::read_to_string(controller.join("transport")).ok()?;
        wanted
            .contains(&transport.trim())
            .then(|| transport.trim().to_owned())
    })
}

fn parse_lsblk(text: &str) -> anyhow::Result<Vec<BlockDevice>> {
    let listed: LsblkOutput =
        serde_json::from_str(text).context("cannot parse the output of lsblk")?;
    let mut disks = listed.blockdevices;
    disks.retain(BlockDevice::is_disk);
    disks.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(disks)
}

/// Probes a disk and its partitions directly if `lsblk` reports no file system on them.
async fn probe_empty_devices(disk: &mut BlockDevice) {
    if disk.fstype.is_none() {
        disk.fstype = content::describe_existing_data(&disk.path, !disk.children.is_empty()).await;
    }
    for part in &mut disk.children {
        if part.fstype.is_none() && part.children.is_empty() {
            part.fstype = content::describe_existing_data(&part.path, false).await;
        }
    }
}

/// Merges the devices of a multipath disk into one entry. Any of its paths can be used.
fn merge_multipath(disks: Vec<Disk>) -> Vec<Disk> {
    let mut all: Vec<Disk> = Vec::new();
    for disk in disks {
        let is_same_disk = |existing: &&mut Disk| {
            !disk.wwn.is_empty()
                && (&existing.wwn, &existing.serial, existing.bytes)
                    == (&disk.wwn, &disk.serial, disk.bytes)
        };
        match all.iter_mut().find(is_same_disk) {
            Some(existing) => {
                existing.other_paths.push(disk.path);
                existing.unusable = existing.unusable.or(disk.unusable);
                if existing.contents == DiskContents::Empty {
                    existing.contents = disk.contents;
                }
            }
            None => all.push(disk),
        }
    }
    all
}

fn to_disk(device: BlockDevice) -> Disk {
    let text = |text: &Option<String>| text.as_deref().unwrap_or_default().trim().to_owned();
    let is_installer = device.fstype.as_deref() == Some("iso9660")
        && device.label.as_deref() == Some(INSTALLER_LABEL);
    let unusable = match () {
        () if is_installer => Some("the disk is an installer image"),
        () if device.is_remote() => Some("the disk is a network-attached disk"),
        () if device.ro => Some("the disk is read-only"),
        () if device.is_used() => Some(DISK_IN_USE_REASON),
        () => None,
    };
    Disk {
        model: text(&device.model),
        serial: text(&device.serial),
        wwn: text(&device.wwn),
        bytes: device.size.unwrap_or_default(),
        sector_bytes: device.sector_bytes.unwrap_or(512),
        usb: device.tran.as_deref() == Some("usb"),
        unusable,
        contents: device.contents(),
        partitions: device.children.iter().map(to_partition).collect(),
        path: device.path,
        other_paths: Vec::new(),
    }
}

fn to_partition(device: &BlockDevice) -> DiskPartition {
    DiskPartition {
        path: device.path.clone(),
        name: device.partlabel.clone().unwrap_or_default(),
        uuid: device
            .partuuid
            .as_deref()
            .unwrap_or_default()
            .to_ascii_lowercase(),
        formatted: device.fstype.is_some(),
        raid_member: device.fstype.as_deref() == Some("linux_raid_member"),
        seed: matches!(device.label.as_deref(), Some("cidata" | "CIDATA"))
            && matches!(device.fstype.as_deref(), Some("vfat" | "iso9660")),
    }
}

/// Returns the selector with its path resolved, if the path is a udev symlink.
pub fn resolve_selector_path(selector: &DiskSelector) -> DiskSelector {
    let mut selector = selector.clone();
    let real = selector
        .path
        .as_ref()
        .and_then(|path| std::fs::canonicalize(path).ok());
    if let Some(real) = real {
        selector.path = Some(real.display().to_string());
    }
    selector
}

impl BlockDevice {
    /// Whether the device is a real disk. Excludes eMMC boot and RPMB areas, and virtual devices
    /// that pods create.
    fn is_disk(&self) -> bool {
        let name = self.path.trim_start_matches("/dev/");
        let area = name.starts_with("mmcblk") && (name.contains("boot") || name.contains("rpmb"));
        let is_virtual = VIRTUAL_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix));
        self.r#type == "disk" && self.size.is_some_and(|size| size > 0) && !area && !is_virtual
    }

    fn is_remote(&self) -> bool {
        self.tran
            .as_deref()
            .is_some_and(|transport| REMOTE_TRANSPORTS.contains(&transport))
    }

    fn is_used(&self) -> bool {
        self.mountpoints.iter().any(Option::is_some) || self.children.iter().any(Self::is_used)
    }

    fn contents(&self) -> DiskContents {
        let part = |name: &str| {
            let named = |part: &&Self| {
                part.partlabel
                    .as_deref()
                    .is_some_and(|l| l.starts_with(name))
            };
            self.children.iter().find(named)
        };
        if let (Some(esp), Some(_)) = (part("esp"), part("usr-")) {
            // An install writes the first block of the EFI system partition last
            // (install/write.rs).
            let has_run = part("state").or(part("etcd")).is_some();
            return match esp.fstype.as_deref() {
                Some("vfat") => DiskContents::Installation,
                Some(content::UNFINISHED_INSTALL_MARKER) => DiskContents::UnfinishedInstall,
                None if !has_run => DiskContents::UnfinishedInstall,
                _ => DiskContents::DamagedInstallation,
            };
        }
        let mut found = Vec::new();
        self.describe(&mut found);
        match (found.len(), self.children.len()) {
            (0, 0) => DiskContents::Empty,
            (0, 1) => DiskContents::Data("a partition".to_owned()),
            (0, count) => DiskContents::Data(format!("{count} partitions")),
            (count, _) => {
                found.truncate(MAX_CONTENTS_SHOWN);
                let more = if count > MAX_CONTENTS_SHOWN {
                    ", …"
                } else {
                    ""
                };
                DiskContents::Data(format!("{}{more}", found.join(", ")))
            }
        }
    }

    fn describe(&self, found: &mut Vec<String>) {
        if let Some(kind) = &self.fstype {
            let name = self.label.as_ref().or(self.partlabel.as_ref());
            found.push(name.map_or(kind.clone(), |name| format!("{kind} \"{name}\"")));
        }
        for child in &self.children {
            child.describe(found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAMAGED: &str = "a machined installation whose boot partition is damaged";

    fn parse_disk(rest: &str) -> Disk {
        let text = format!(
            r#"{{"blockdevices": [
                {{"path":"/dev/loop0","type":"loop","size":1,"ro":true}},
                {{"path":"/dev/sda","type":"disk","size":480103981056,"model":"Acme SSD  ","serial":"S1",
                  "wwn":"0x5000","tran":"sata","ro":false,"mountpoints":[null]{rest}}}]}}"#
        );
        let mut disks = parse_lsblk(&text).unwrap();
        assert_eq!(disks.len(), 1, "loop devices must not be listed as disks");
        to_disk(disks.remove(0))
    }

    #[test]
    fn nvme_fabric_is_detected_for_tcp_and_rdma_transports_but_not_pcie() {
        for (controller, transport, expected) in [
            ("device", "pcie\n", None),
            ("device", "tcp\n", Some("tcp")),
            ("device/nvme1", "rdma\n", Some("rdma")),
        ] {
            let disk = tempfile::tempdir().unwrap();
            let controller = disk.path().join(controller);
            std::fs::create_dir_all(&controller).unwrap();
            crate::durable::write_atomically(
                &controller.join("transport"),
                transport.as_bytes(),
                0o600,
            )
            .unwrap();
            assert_eq!(nvme_fabric(disk.path()).as_deref(), expected);
        }
    }

    fn parts(parts: &[(&str, &str)]) -> String {
        let part = |(name, kind): &(&str, &str)| {
            let kind = if kind.is_empty() {
                "null".to_owned()
            } else {
                format!("\"{kind}\"")
            };
            format!(
                r#"{{"path":"/dev/sda1","type":"part","size":1,"ro":false,"partlabel":"{name}","fstype":{kind}}}"#
            )
        };
        let parts: Vec<_> = parts.iter().map(part).collect();
        format!(r#","pttype":"gpt","children":[{}]"#, parts.join(","))
    }

    #[test]
    fn disk_contents_are_described_from_lsblk_output() {
        let plain = parse_disk("");
        assert_eq!(
            (plain.model.as_str(), &plain.contents),
            ("Acme SSD", &DiskContents::Empty)
        );
        assert_eq!(plain.unusable, None);
        for (rest, holds) in [
            (r#","pttype":"gpt""#.to_owned(), "empty"),
            (
                r#","fstype":"xfs","label":"photos""#.to_owned(),
                "xfs \"photos\"",
            ),
            (parts(&[("", "")]), "a partition"),
            (
                parts(&[
                    ("a", "ntfs"),
                    ("b", "vfat"),
                    ("c", ""),
                    ("d", "ext4"),
                    ("e", "ext4"),
                    ("f", "swap"),
                ]),
                "ntfs \"a\", vfat \"b\", ext4 \"d\", ext4 \"e\", …",
            ),
            (
                parts(&[("esp", "vfat"), ("usr-1", "erofs"), ("state", "ext4")]),
                "a machined installation",
            ),
            (
                parts(&[("esp", ""), ("usr-1", "erofs")]),
                "an unfinished install",
            ),
            (
                parts(&[
                    ("esp", content::UNFINISHED_INSTALL_MARKER),
                    ("usr-1", "erofs"),
                    ("state", "ext4"),
                ]),
                "an unfinished install",
            ),
            (
                parts(&[("esp", ""), ("usr-1", "erofs"), ("state", "ext4")]),
                DAMAGED,
            ),
            (
                parts(&[("esp", ""), ("usr-1", ""), ("etcd", ""), ("state", "")]),
                DAMAGED,
            ),
            (parts(&[("esp", "unreadable data"), ("usr-1", "")]), DAMAGED),
            (parts(&[("", ""), ("state", "ext4")]), "ext4 \"state\""),
        ] {
            assert_eq!(parse_disk(&rest).contents.to_string(), holds, "{rest}");
        }
        let installer = parse_disk(r#","fstype":"iso9660","label":"MACHINED""#);
        assert!(installer.unusable.is_some());
        let mounted = r#","children":[{"path":"/dev/sda1","type":"part","size":1,"ro":false,"mountpoints":["/var"]}]"#;
        assert_eq!(parse_disk(mounted).unusable, Some("the disk is in use"));
    }

    #[test]
    fn disk_list_skips_emmc_boot_areas_merges_multipath_and_flags_iscsi() {
        let device = |path: &str, more: &str| {
            format!(r#"{{"path":"/dev/{path}","type":"disk","size":64000000000,"ro":false{more}}}"#)
        };
        let wwn = r#","wwn":"0x5000","serial":"S1""#;
        let data = r#","wwn":"0x5000","serial":"S1","fstype":"ext4""#;
        let all = [
            device("mmcblk0", r#","serial":"0x1""#),
            device("mmcblk0boot0", ""),
            device("mmcblk0boot1", ""),
            device("mmcblk0rpmb", ""),
            device("rbd0", ""),
            device("sda", wwn),
            device("sdb", data),
            device("sdc", r#","wwn":"0x5000","serial":"S2""#),
            device("sdd", r#","tran":"iscsi""#),
        ];
        let text = format!(r#"{{"blockdevices":[{}]}}"#, all.join(","));
        let disks = parse_lsblk(&text)
            .unwrap()
            .into_iter()
            .map(to_disk)
            .collect();
        let descriptions: Vec<String> = merge_multipath(disks)
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            descriptions,
            [
                "/dev/mmcblk0, 64 GB, serial 0x1: empty",
                "/dev/sda, 64 GB, serial S1, also attached as /dev/sdb: ext4",
                "/dev/sdc, 64 GB, serial S2: empty",
                "/dev/sdd, 64 GB: the disk is a network-attached disk",
            ]
        );
    }
}
