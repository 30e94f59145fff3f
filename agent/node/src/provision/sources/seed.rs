//! Reads a NoCloud seed: the small disk with `user-data` and `network-config` files that a
//! hypervisor attaches to a machine.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use machine_pki::Secret;
use rustix::fs::OFlags;

use crate::host::systemd::Systemd;

/// The udev symlink to a disk labeled `cidata` (image/tree/usr/lib/udev/rules.d).
pub const DEVICE: &str = "/dev/machined/seed";

/// The systemd unit that mounts the seed.
const MOUNT: &str = "run-machined\\x2dseed.mount";

const USER_DATA: &str = "/run/machined-seed/user-data";
const NETWORK_CONFIG: &str = "/run/machined-seed/network-config";

/// The files of a seed. Each can be used even if the other cannot.
pub struct Seed {
    pub user_data: anyhow::Result<Secret>,
    pub network_config: Option<anyhow::Result<String>>,
}

/// Mounts and reads the NoCloud seed. Returns `None` if the device does not exist.
pub async fn read(device: &Path) -> anyhow::Result<Option<Seed>> {
    if !device.exists() {
        return Ok(None);
    }
    let systemd = Systemd::default();
    systemd.start(MOUNT).await?;
    let seed = tokio::task::spawn_blocking(|| Seed {
        user_data: user_data(),
        network_config: network_config(),
    });
    let seed = seed.await;
    systemd.stop(MOUNT).await?;
    Ok(Some(seed?))
}

fn user_data() -> anyhow::Result<Secret> {
    let text = text(Path::new(USER_DATA)).context("cannot read user-data from the NoCloud seed")?;
    ensure!(
        !is_cloud_init(text.expose()),
        "the NoCloud seed's user-data is in cloud-init format; replace it with a MachineConfig"
    );
    Ok(text)
}

/// Some tools write an empty file if no network was set.
fn network_config() -> Option<anyhow::Result<String>> {
    let path = Path::new(NETWORK_CONFIG);
    let text = path
        .exists()
        .then(|| text(path).map(|text| text.expose().to_owned()));
    text.filter(|text| !text.as_ref().is_ok_and(|text| text.trim().is_empty()))
}

/// Reads a text file from an untrusted disk. Rejects symlinks, special files and oversized files.
fn text(path: &Path) -> anyhow::Result<Secret> {
    let mut options = File::options();
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let file = options
        .read(true)
        .custom_flags(flags.bits().cast_signed())
        .open(path)?;
    ensure!(file.metadata()?.is_file(), "the path is not a regular file");
    let most = machined_proto::DOCUMENT_LIMIT as u64;
    let mut bytes = Vec::new();
    file.take(most + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= most, "the file is larger than {most} bytes");
    super::decode(bytes).context("the file is neither UTF-8 nor UTF-16 text")
}

fn is_cloud_init(text: &str) -> bool {
    let first = text.lines().next().unwrap_or_default();
    // Users often start user-data with `#cloud-config` out of habit, and YAML treats that line as a
    // comment.
    let is_comment = first.starts_with("#cloud-") || first.starts_with("#!");
    (is_comment && !text.contains("machined/v1")) || first.starts_with("Content-Type: multipart")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_machine_without_a_seed_has_none_and_cloud_inits_words_are_known() {
        assert!(read(Path::new("/nowhere")).await.unwrap().is_none());
        for text in ["#cloud-config\nusers: []", "#!/bin/sh\n", "#cloud-boothook"] {
            assert!(is_cloud_init(text), "{text}");
        }
        assert!(!is_cloud_init("#cloud-config\napiVersion: machined/v1\n"));
        assert!(!is_cloud_init("# cp1\napiVersion: machined/v1\n"));
    }

    #[test]
    fn only_a_file_of_a_configs_size_is_read() {
        let disk = tempfile::tempdir().unwrap();
        let at = |name: &str| disk.path().join(name);
        crate::durable::replace(&at("good"), b"apiVersion", 0o600).unwrap();
        assert_eq!(text(&at("good")).unwrap().expose(), "apiVersion");
        crate::durable::replace(&at("utf16"), b"\xff\xfea\0p\0i\0", 0o600).unwrap();
        assert_eq!(text(&at("utf16")).unwrap().expose(), "api");
        std::os::unix::fs::symlink("good", at("link")).unwrap();
        std::fs::create_dir(at("folder")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, at("pipe"), 0o600.into()).unwrap();
        File::create(at("large")).unwrap().set_len(1 << 40).unwrap();
        for (name, why) in [
            ("link", "symbolic links"),
            ("folder", "not a regular file"),
            ("pipe", "not a regular file"),
            ("large", "larger than"),
        ] {
            let told = text(&at(name)).unwrap_err().to_string();
            assert!(told.contains(why), "{name}: {told}");
        }
    }
}
