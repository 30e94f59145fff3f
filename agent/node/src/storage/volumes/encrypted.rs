//! Creates and unlocks the volume at `/var/lib/etcd` on a machine with `machine.encryption`.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use machine_config::{DataVolume, MachineConfig};
use machine_plan::render::ETCD_DATA_DIR;
use machine_plan::storage::disks::{
    UNFINISHED_VOLUME_NAME, VolumeLocation, locate_encrypted_volume,
};
use machine_plan::storage::layout::SystemVolume;

use super::create_partition;
use crate::storage::disks::{self, table};
use crate::storage::encryption::luks::{LuksDevice, has_luks_header};
use crate::storage::encryption::{DiskKeys, EncryptedVolume};
use crate::storage::layout::format_volume;

/// Returns the config's separate etcd volume, if the config encrypts it.
pub(crate) fn encrypted_etcd_volume(config: &MachineConfig) -> Option<&DataVolume> {
    let mut volumes = config.data_volumes().iter();
    volumes.find(|volume| config.encrypts_disks() && volume.mount_path == ETCD_DATA_DIR)
}

/// Fails if the volume already exists without encryption. Once the machine is encrypted it cannot
/// mount that volume, which may have the cluster's only etcd data. Also fails if the volume and the
/// config differ in whether they use Tang.
pub(crate) async fn refuse_unencrypted_volume(
    wanted: &DataVolume,
    uses_tang: bool,
) -> anyhow::Result<()> {
    let resolved = DataVolume {
        disk: disks::resolve_selector_path(&wanted.disk),
        ..wanted.clone()
    };
    let all = disks::list_disks().await?;
    if let Ok(VolumeLocation::Existing(partition)) = locate_encrypted_volume(&all, &resolved) {
        ensure!(
            has_luks_header(Path::new(&partition.path))?,
            "the etcd volume on {} is not encrypted, and is not converted in place\n\
             next: apply the config without machine.encryption, save an etcd snapshot, run machinectl reset --wipe state,etcd, and apply this config again",
            partition.path
        );
        require_same_mode(Path::new(&partition.path), uses_tang).await?;
    }
    Ok(())
}

async fn require_same_mode(device: &Path, uses_tang: bool) -> anyhow::Result<()> {
    let found = LuksDevice::new(device).uses_tang().await?;
    ensure!(
        found == uses_tang,
        "the etcd volume on {} was encrypted {} machine.encryption.servers, and is not converted in place\n\
         next: select an empty disk for the volume, or save its data and erase it with machinectl reset",
        device.display(),
        if found { "with" } else { "without" }
    );
    Ok(())
}

/// Returns the volume's decrypted device. The config with the recovery key is readable by now, so
/// this volume never needs an operator.
pub(super) async fn open_or_create(
    location: VolumeLocation<'_>,
    wanted: &DataVolume,
) -> anyhow::Result<PathBuf> {
    let key =
        DiskKeys::read_rendered().context("the config's recovery key has not been rendered")?;
    let volume = EncryptedVolume::EtcdDisk;
    volume.close().await?;
    let disk = match location {
        VolumeLocation::Existing(partition) => {
            let device = Path::new(&partition.path);
            ensure!(
                has_luks_header(device)?,
                "{} is not encrypted or its LUKS header is damaged, and machine.encryption allows no etcd data in clear text\n\
                 next: select an empty disk for the volume, or save its data and erase it with machinectl reset",
                partition.path
            );
            require_same_mode(device, key.tang.is_some()).await?;
            return volume
                .open_unattended(device, Some(&key.recovery.key))
                .await;
        }
        VolumeLocation::ToCreate(disk) => disk,
    };
    // The partition gets the volume's name last, so after a power cut it is created again.
    let partition = create_partition(disk, wanted, UNFINISHED_VOLUME_NAME, "").await?;
    let decrypted = volume.create_on(&partition, &key).await?;
    format_volume(&decrypted, SystemVolume::Etcd).await?;
    let disk = Path::new(&disk.path);
    for entry in table::read_partitions(disk).await? {
        entry.set_name_and_uuid(disk, &wanted.name, None).await?;
    }
    Ok(decrypted)
}
