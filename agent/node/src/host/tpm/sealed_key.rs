//! A random key that only this machine's TPM can recover: the volume key of a small LUKS2 file.
//!
//! `systemd-creds` would be simpler, but its primary key needs the owner password and is subject to
//! lockout. A LUKS file uses the TPM exactly as the system volumes do.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use data_encoding::BASE64;
use machine_pki::{Secret, random_encryption_key};
use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use super::{ENROL_OPTIONS, is_present, run};

const FORMAT: &str = "luksFormat --type=luks2 --cipher=aes-xts-plain64 --key-size=256 \
    --luks2-metadata-size=16k --luks2-keyslots-size=512k --key-file=- --pbkdf=pbkdf2 --pbkdf-force-iterations=1000";

/// `cryptsetup` prints a volume key only for a passphrase, so the TPM first authorizes a new one.
const ADD_PASSPHRASE: &str = "luksAddKey --new-keyfile=- --token-only --token-type systemd-tpm2 \
    --pbkdf=pbkdf2 --pbkdf-force-iterations=1000";
const PRINT_KEY: &str = "luksDump --dump-volume-key --key-file=-";

const FILE_BYTES: u64 = 2 << 20;
const KEY_DIGITS: usize = 64;

// The stored parts of the file: the first copy of the header, and the second key slot.
const HEADER_BYTES: usize = 16 << 10;
const SLOT_OFFSET: u64 = 160 << 10;
const SLOT_BYTES: usize = 128 << 10;

/// The stored form of the key, which has 192 KiB of base64.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SealedKey {
    header: String,
    slot: String,
}

impl SealedKey {
    /// Seals a new key, and returns it after the TPM has unsealed it once.
    pub async fn generate() -> anyhow::Result<(Self, Secret)> {
        ensure!(is_present(), "no TPM 2.0 was found");
        let file = MemoryLuksFile::new()?;
        file.cryptsetup(FORMAT).await?;
        let mut arguments: Vec<&str> = ENROL_OPTIONS.to_vec();
        arguments.push(&file.path);
        let enrolled = run("systemd-cryptenroll", &arguments, file.passphrase.expose()).await;
        enrolled.context("the TPM cannot seal a key")?;
        let sealed = Self {
            header: file.read_base64(0, HEADER_BYTES)?,
            slot: file.read_base64(SLOT_OFFSET, SLOT_BYTES)?,
        };
        let key = sealed.unseal().await?;
        Ok((sealed, key))
    }

    /// Returns the key in hexadecimal.
    pub async fn unseal(&self) -> anyhow::Result<Secret> {
        ensure!(is_present(), "no TPM 2.0 was found");
        let file = MemoryLuksFile::new()?;
        file.write_base64(0, &self.header)?;
        file.write_base64(SLOT_OFFSET, &self.slot)?;
        file.cryptsetup(ADD_PASSPHRASE)
            .await
            .context("the TPM did not release the key")?;
        let output = file.cryptsetup(PRINT_KEY).await?;
        let (_, digits) = output.expose().split_once("MK dump:").unwrap_or_default();
        let mut key = String::with_capacity(digits.len());
        key.extend(digits.split_whitespace());
        let key = Secret::new(key);
        ensure!(
            key.expose().len() == KEY_DIGITS,
            "cannot find the key in the output of cryptsetup luksDump"
        );
        Ok(key)
    }
}

/// A file that has no name on any file system, with a passphrase that is used only once.
struct MemoryLuksFile {
    file: File,
    path: String,
    passphrase: Secret,
}

impl MemoryLuksFile {
    fn new() -> anyhow::Result<Self> {
        let file = File::from(memfd_create("sealed-key", MemfdFlags::CLOEXEC)?);
        file.set_len(FILE_BYTES)?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        Ok(Self {
            file,
            path,
            passphrase: random_encryption_key()?,
        })
    }

    async fn cryptsetup(&self, command: &str) -> anyhow::Result<Secret> {
        let mut arguments: Vec<&str> = command.split(' ').collect();
        arguments.extend(["--batch-mode", self.path.as_str()]);
        run("cryptsetup", &arguments, self.passphrase.expose())
            .await
            .map(Secret::new)
    }

    fn read_base64(&self, offset: u64, length: usize) -> anyhow::Result<String> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(BASE64.encode(&bytes))
    }

    fn write_base64(&self, offset: u64, text: &str) -> anyhow::Result<()> {
        let bytes = BASE64
            .decode(text.as_bytes())
            .context("the sealed key is damaged")?;
        Ok(self.file.write_all_at(&bytes, offset)?)
    }
}
