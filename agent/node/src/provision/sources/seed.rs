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

/// The systemd unit that mounts the seed.
const MOUNT_UNIT: &str = "run-machined\\x2dseed.mount";

const USER_DATA: &str = "/run/machined-seed/user-data";
const NETWORK_CONFIG: &str = "/run/machined-seed/network-config";

/// The files of a seed. Each can be used even if the other cannot.
pub struct NoCloudSeed {
    pub user_data: anyhow::Result<Secret>,
    pub network_config: Option<anyhow::Result<String>>,
}

/// Mounts and reads the NoCloud seed. Returns `None` if the device does not exist.
pub async fn read_nocloud_seed(device: &Path) -> anyhow::Result<Option<NoCloudSeed>> {
    if !device.exists() {
        return Ok(None);
    }
    // The task unmounts the seed even if the caller is cancelled.
    tokio::spawn(mount_read_and_unmount()).await?.map(Some)
}

async fn mount_read_and_unmount() -> anyhow::Result<NoCloudSeed> {
    // Two readers would unmount the seed under each other.
    static READER: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _only_reader = READER.lock().await;
    let systemd = Systemd::default();
    systemd.start(MOUNT_UNIT).await?;
    let seed = tokio::task::spawn_blocking(|| NoCloudSeed {
        user_data: read_user_data(Path::new(USER_DATA)),
        network_config: network_config(),
    });
    let seed = seed.await;
    systemd.stop(MOUNT_UNIT).await?;
    Ok(seed?)
}

/// Reads `user-data` with the decoder and the parser of `machinectl validate`, so a valid config is
/// never mistaken for cloud-init data. The caller reports the problems of an invalid config.
fn read_user_data(path: &Path) -> anyhow::Result<Secret> {
    let text = read_untrusted_file(path).context("cannot read user-data from the NoCloud seed")?;
    ensure!(
        !is_cloud_init(text.expose())
            || machine_config::parse_and_validate(text.expose().as_bytes()).is_ok(),
        "the NoCloud seed's user-data is in cloud-init format; replace it with a MachineConfig"
    );
    Ok(text)
}

/// Reads the seed's `network-config`. Returns `None` if the file is missing or empty; some tools
/// write an empty file if no network is set.
fn network_config() -> Option<anyhow::Result<String>> {
    let path = Path::new(NETWORK_CONFIG);
    let text = path
        .exists()
        .then(|| read_untrusted_file(path).map(|text| text.expose().to_owned()));
    text.filter(|text| !text.as_ref().is_ok_and(|text| text.trim().is_empty()))
}

/// Reads a text file from an untrusted disk. Rejects symlinks, special files and oversized files.
fn read_untrusted_file(path: &Path) -> anyhow::Result<Secret> {
    let mut options = File::options();
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let file = options
        .read(true)
        .custom_flags(flags.bits().cast_signed())
        .open(path)?;
    ensure!(file.metadata()?.is_file(), "the path is not a regular file");
    let limit = machined_proto::DOCUMENT_LIMIT as u64;
    let mut bytes = Vec::new();
    file.take(limit + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= limit,
        "the NoCloud seed file is larger than {limit} bytes"
    );
    super::decode(bytes).context("the NoCloud seed file is neither UTF-8 nor UTF-16 text")
}

/// Whether `user-data` is an enrolment bundle instead of a config. A bundle starts with a PEM block,
/// and a config never does.
pub fn is_enrolment_bundle(user_data: &Secret) -> bool {
    let mut lines = user_data.expose().lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| line.starts_with("-----BEGIN "))
}

fn is_cloud_init(text: &str) -> bool {
    let first = text.lines().next().unwrap_or_default();
    // Users often start user-data with `#cloud-config` out of habit, and YAML treats that line as a
    // comment.
    let is_comment = first.starts_with("#cloud-") || first.starts_with("#!");
    (is_comment && !text.contains("machined/v1")) || first.starts_with("Content-Type: multipart")
}

#[cfg(test)]
#[path = "../../../../config/tests/seed_forms/mod.rs"]
mod seed_forms;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_data_is_a_bundle_only_if_it_starts_with_a_pem_block() {
        let is_bundle = |text: &str| is_enrolment_bundle(&Secret::new(text.to_owned()));
        assert!(is_bundle(
            "#cloud-config\r\n\r\n-----BEGIN CERTIFICATE-----\r\n"
        ));
        assert!(!is_bundle(
            "kind: ClusterSecrets\nca: |\n  -----BEGIN CERTIFICATE-----\n"
        ));
        assert!(!is_bundle(""));
    }

    #[test]
    fn seed_reader_accepts_and_rejects_the_same_forms_as_validate() {
        let disk = tempfile::tempdir().unwrap();
        let read = |name: &str, bytes: &[u8]| {
            let path = disk.path().join(name);
            crate::durable::write_atomically(&path, bytes, 0o600).unwrap();
            read_user_data(&path)
        };
        for (name, bytes) in seed_forms::accepted() {
            let text = read(name, &bytes).expect(name);
            let bundle = machine_config::parse_and_validate(text.expose().as_bytes()).expect(name);
            assert_eq!(
                bundle.config.hostname().as_str(),
                seed_forms::HOSTNAME,
                "{name}"
            );
        }
        for (name, bytes) in seed_forms::rejected() {
            let message = read(name, &bytes).expect_err(name).to_string();
            assert!(
                message.contains("is in cloud-init format"),
                "{name}: {message}"
            );
        }
    }

    #[tokio::test]
    async fn missing_seed_is_no_error_and_cloud_init_data_is_distinguished_from_machine_config() {
        assert!(
            read_nocloud_seed(Path::new("/nowhere"))
                .await
                .unwrap()
                .is_none()
        );
        for text in ["#cloud-config\nusers: []", "#!/bin/sh\n", "#cloud-boothook"] {
            assert!(is_cloud_init(text), "{text}");
        }
        assert!(!is_cloud_init("#cloud-config\napiVersion: machined/v1\n"));
        assert!(!is_cloud_init("# cp1\napiVersion: machined/v1\n"));
    }

    #[test]
    fn seed_reader_rejects_symlinks_special_files_and_oversized_files() {
        let disk = tempfile::tempdir().unwrap();
        let at = |name: &str| disk.path().join(name);
        crate::durable::write_atomically(&at("good"), b"apiVersion", 0o600).unwrap();
        assert_eq!(
            read_untrusted_file(&at("good")).unwrap().expose(),
            "apiVersion"
        );
        crate::durable::write_atomically(&at("utf16"), b"\xff\xfea\0p\0i\0", 0o600).unwrap();
        assert_eq!(read_untrusted_file(&at("utf16")).unwrap().expose(), "api");
        std::os::unix::fs::symlink("good", at("link")).unwrap();
        std::fs::create_dir(at("folder")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, at("pipe"), 0o600.into()).unwrap();
        File::create(at("large")).unwrap().set_len(1 << 40).unwrap();
        for (name, expected) in [
            ("link", "symbolic links"),
            ("folder", "not a regular file"),
            ("pipe", "not a regular file"),
            ("large", "larger than"),
        ] {
            let message = read_untrusted_file(&at(name)).unwrap_err().to_string();
            assert!(message.contains(expected), "{name}: {message}");
        }
    }
}
