//! The record of a scheduled conversion, which waits on the EFI system partition for the next boot.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Read};
use std::path::Path;

use anyhow::Context;
use machine_pki::Secret;
use machine_plan::storage::encryption::tang::TangSettings;
use machine_plan::storage::layout::SystemVolume;
use serde::{Deserialize, Serialize, Serializer};
use zeroize::Zeroizing;

use crate::durable;
use crate::host::tpm;
use crate::ledger::ConfigSubmission;
use crate::provision::install::state::PreInstallFiles;
use crate::storage::encryption::sealed::SealedText;
use crate::storage::encryption::tang::sealed_config::TangSealedText;
use crate::storage::layout::MirrorSpec;
use crate::upgrade::boot_loader::esp::MountedEsp;

/// The [`PendingConversion`] on the EFI system partition, and its name while it is being written.
const CONVERSION_FILES: [&str; 2] = ["conversion.json", ".conversion.json.new"];

/// A machine's first config, with everything that the new state volume needs.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FirstConfig {
    #[serde(serialize_with = "serialize_exposed")]
    text: Secret,
    by: String,
    sent_ms: Option<i64>,
    pub carried: PreInstallFiles,
}

fn serialize_exposed<S: Serializer>(secret: &Secret, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(secret.expose())
}

impl FirstConfig {
    pub fn new(submission: &ConfigSubmission) -> Self {
        Self {
            text: Secret::new(submission.text.clone()),
            by: submission.by.clone(),
            sent_ms: submission.sent_ms,
            carried: PreInstallFiles::read(),
        }
    }

    pub fn to_submission(&self) -> anyhow::Result<ConfigSubmission> {
        let text = self.text.expose().to_owned();
        let bundle = machine_config::parse_and_validate(text.as_bytes())
            .map_err(|problems| anyhow::anyhow!("the config is not valid: {problems}"))?;
        Ok(ConfigSubmission {
            sent_ms: self.sent_ms,
            ..ConfigSubmission::new(text, bundle, self.by.clone())
        })
    }
}

/// A first config in the form in which it is written to the disk.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum StoredConfig {
    Plain(FirstConfig),
    /// A [`FirstConfig`] that only this machine's TPM can decrypt.
    TpmSealed(SealedText),
    /// The same from an earlier release, as a systemd credential.
    Sealed(String),
    /// A [`FirstConfig`] that needs both the TPM and a Tang server.
    TangSealed(TangSealedText),
}

impl StoredConfig {
    pub async fn seal(config: &FirstConfig, tang: Option<&TangSettings>) -> anyhow::Result<Self> {
        let text = Secret::new(serde_json::to_string(config)?);
        if let Some(settings) = tang {
            return TangSealedText::seal(&text, settings)
                .await
                .map(Self::TangSealed);
        }
        let sealed = SealedText::seal(&text).await;
        sealed
            .map(Self::TpmSealed)
            .context("cannot seal the config to the TPM")
    }

    pub async fn open(&self) -> anyhow::Result<FirstConfig> {
        let text = match self {
            Self::Plain(config) => return Ok(config.clone()),
            Self::TpmSealed(sealed) => sealed.unseal().await?,
            Self::TangSealed(sealed) => sealed.unseal().await?,
            Self::Sealed(sealed) => tpm::unseal_credential(sealed).await?,
        };
        Ok(serde_json::from_str(text.expose())?)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PendingMirror {
    pub spec: MirrorSpec,
    pub has_second_disk: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PendingConversion {
    /// The mirror to create. `None` if the volumes keep their partitions or arrays.
    pub mirror: Option<PendingMirror>,
    /// The volumes that are replaced. The list is fixed in advance, because a volume that was being
    /// encrypted at a power cut looks like one that is to be kept.
    pub volumes: Vec<SystemVolume>,
    pub config: StoredConfig,
}

impl PendingConversion {
    pub async fn write_to(&self, esp_device: &Path) -> anyhow::Result<()> {
        let esp = MountedEsp::mount(esp_device).await?;
        erase_request(esp.mount_point())?;
        let bytes = Zeroizing::new(serde_json::to_vec(self)?);
        durable::write_atomically(&esp.mount_point().join(CONVERSION_FILES[0]), &bytes, 0o600)
            .context("cannot write the config to the boot partition")
    }

    /// Returns `None` if there is no request. A boot partition that cannot be mounted counts as
    /// having none, because a reset must still work then.
    pub async fn read_from(esp_device: &Path) -> anyhow::Result<Option<Self>> {
        let Ok(esp) = MountedEsp::mount(esp_device).await else {
            return Ok(None);
        };
        let Ok(bytes) = std::fs::read(esp.mount_point().join(CONVERSION_FILES[0])) else {
            return Ok(None);
        };
        serde_json::from_slice(&Zeroizing::new(bytes))
            .context("cannot parse the conversion request on the boot partition")
    }
}

/// Removes a conversion request from the boot partition at `root`. The request may contain the
/// cluster's keys, so it is overwritten first, which FAT does in place.
pub(in crate::provision) fn erase_request(root: &Path) -> anyhow::Result<()> {
    for path in CONVERSION_FILES.map(|name| root.join(name)) {
        let erase = || {
            let mut file = match OpenOptions::new().write(true).open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                file => file?,
            };
            let length = file.metadata()?.len();
            std::io::copy(&mut std::io::repeat(0).take(length), &mut file)?;
            file.sync_all()?;
            durable::remove_without_sync(&path)?;
            durable::sync(root)
        };
        erase().with_context(|| format!("cannot erase {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    mod real {
        use super::*;
        use crate::testing::tpm::TestTpm;

        #[tokio::test]
        async fn first_config_from_an_earlier_release_still_opens() {
            let mut device = TestTpm::enter_root();
            device.power_on();
            let config = r#"{"text":"a config","by":"admin","sentMs":null,"carried":{}}"#;
            let sealed = TestTpm::seal_credential(config).await.unwrap();
            let stored: StoredConfig =
                serde_json::from_value(serde_json::json!({ "sealed": sealed })).unwrap();
            assert_eq!(stored.open().await.unwrap().text.expose(), "a config");
        }
    }

    #[test]
    fn erasing_a_conversion_request_overwrites_the_keys_in_it() {
        let root = tempfile::tempdir().unwrap();
        let blocks = CONVERSION_FILES.map(|name| {
            let (path, blocks) = (
                root.path().join(name),
                root.path().join(format!("blocks{name}")),
            );
            crate::durable::steps::write_without_sync(&path, b"a CA key").unwrap();
            // The link shows what stays on the disk after the file is removed.
            std::fs::hard_link(&path, &blocks).unwrap();
            blocks
        });
        erase_request(root.path()).unwrap();
        erase_request(root.path()).unwrap();
        for (name, blocks) in CONVERSION_FILES.iter().zip(blocks) {
            assert!(!root.path().join(name).exists());
            assert_eq!(std::fs::read(blocks).unwrap(), [0; 8]);
        }
    }
}
