//! Seals data to the machine's TPM, and runs the programs that use it.

mod sealed_key;

use std::path::Path;
use std::time::Duration;

use futures_util::future::BoxFuture;
use machine_pki::Secret;

use crate::host::programs;
pub(crate) use sealed_key::SealedKey;

/// The kernel's resource manager for a TPM 2.0. A TPM 1.2 has none.
const DEVICE: &str = "/dev/tpmrm0";

/// Timeout for one use of the TPM. Some TPMs need a minute to generate their storage key.
pub(crate) const TPM_TIMEOUT: Duration = Duration::from_secs(180);

/// The options with which `systemd-cryptenroll` adds a TPM slot, given a passphrase on stdin. The PCR
/// options are set to empty. By default, systemd binds the key to PCR 7 or to a PCR policy installed
/// on the machine.
pub(crate) const ENROL_OPTIONS: [&str; 6] = [
    "--unlock-key-file=/dev/stdin",
    "--tpm2-device=auto",
    "--tpm2-pcrs=",
    "--tpm2-pcrlock=",
    "--tpm2-public-key=",
    "--tpm2-with-pin=no",
];

/// Whether the kernel has found a TPM 2.0.
pub(crate) fn is_present() -> bool {
    Path::new(DEVICE).exists()
}

/// A TPM response code that an operator can act on. systemd reports all of them as "State not recoverable".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum TpmError {
    #[error(
        "the TPM has an owner password and no storage root key (TPM error 0x9a2); clear the TPM in the firmware's settings"
    )]
    OwnerPassword,
    #[error(
        "the TPM is in dictionary attack lockout (TPM error 0x921); leave the machine on until the lockout ends"
    )]
    Lockout,
    #[error("the TPM has been cleared or replaced since the key was sealed (TPM error 0x1df)")]
    OtherRootKey,
    #[error(
        "the TPM has no storage root key, so it may have been cleared or replaced (TPM error 0x18b)"
    )]
    NoRootKey,
}

/// Finds the response code that the TPM library has logged.
fn parse_tpm_error(stderr: &str) -> Option<anyhow::Error> {
    let known = [
        ("(0x000009a2)", TpmError::OwnerPassword),
        ("(0x00000921)", TpmError::Lockout),
        ("(0x000001df)", TpmError::OtherRootKey),
        ("(0x0000018b)", TpmError::NoRootKey),
    ];
    let (_, error) = known.into_iter().find(|(code, _)| stderr.contains(*code))?;
    Some(error.into())
}

/// Runs a program that may use the TPM. If another system has evicted the storage root key, recreates
/// that key and retries: the TPM derives the same key again unless it has been cleared.
pub(crate) async fn run(program: &str, arguments: &[&str], input: &str) -> anyhow::Result<String> {
    let result = run_once(program, arguments, input).await;
    let cause = result
        .as_ref()
        .err()
        .and_then(|error| error.downcast_ref::<TpmError>());
    if cause != Some(&TpmError::NoRootKey) {
        return result;
    }
    if let Err(error) = run_once("/usr/lib/systemd/systemd-tpm2-setup", &["--early=yes"], "").await
    {
        tracing::warn!("cannot recreate the TPM's storage root key: {error:#}");
    }
    run_once(program, arguments, input).await
}

fn run_once<'a>(
    program: &'a str,
    arguments: &'a [&'a str],
    input: &'a str,
) -> BoxFuture<'a, anyhow::Result<String>> {
    Box::pin(programs::run_with_error_parser(
        program,
        arguments,
        input,
        TPM_TIMEOUT,
        parse_tpm_error,
    ))
}

/// Decrypts text that an earlier release has sealed with `systemd-creds`.
pub(crate) async fn unseal_credential(sealed: &str) -> anyhow::Result<Secret> {
    let arguments = ["decrypt", "--name=machined", "-", "-"];
    run("systemd-creds", &arguments, sealed)
        .await
        .map(Secret::new)
}

/// Checks that the machine has a TPM that can seal and unseal a LUKS key.
pub(crate) async fn check_works() -> anyhow::Result<()> {
    SealedKey::generate().await.map(drop)
}

/// Fails with advice for the operator unless the TPM can protect encrypted disks.
pub async fn require_for_encryption() -> anyhow::Result<()> {
    let advice = if is_present() {
        "repair the TPM"
    } else {
        "turn on the TPM in the firmware's settings, add a virtual TPM to the VM"
    };
    check_works().await.map_err(|error| {
        anyhow::anyhow!(
            "machine.encryption needs a working TPM 2.0: {error:#}\n\
             next: {advice}, or remove machine.encryption"
        )
    })
}
