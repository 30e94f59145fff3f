//! Unlocks the encrypted system volumes early in the boot (`machined-unlock.service`).
//!
//! Nothing here formats a volume: one that stays locked or has a damaged header is left unchanged.

use std::path::Path;
use std::time::{Duration, Instant};

use machine_pki::Secret;
use machine_plan::storage::encryption::UnlockedBy;
use machine_plan::storage::layout::SystemVolume;

use crate::boot;
use crate::host::console::ConsoleInput;
use crate::host::programs;
use crate::storage::encryption::EncryptedVolume;
use crate::storage::encryption::luks::{LuksDevice, has_luks_header};
use crate::storage::encryption::unlock::{KeyPrompt, LockedVolume};
use crate::upgrade::trial;

/// The directory in which udev links each system volume under its name.
const VOLUME_LINKS_DIR: &str = "/dev/machined";

/// How long the TPM is tried before the machine asks for the recovery key or rolls back.
pub(super) const TPM_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The machine's screen and serial console, which do not show typed text while this exists.
struct ConsolePrompt(ConsoleInput);

impl ConsolePrompt {
    fn open() -> Self {
        let input = ConsoleInput::open();
        input.set_echo(false);
        Self(input)
    }
}

impl Drop for ConsolePrompt {
    fn drop(&mut self) {
        self.0.set_echo(true);
    }
}

impl KeyPrompt for ConsolePrompt {
    fn show(&mut self, text: &str) {
        boot::write_to_consoles(text);
    }

    fn next_line(&mut self) -> Option<Secret> {
        self.0.next_line().map(Secret::new)
    }
}

/// Unlocks each system volume that is encrypted. Waits for an operator if the TPM cannot.
pub async fn unlock_system_volumes() -> anyhow::Result<()> {
    unlock_all().await.inspect_err(|error| {
        boot::write_to_consoles(&format!(
            "machined: cannot unlock the system volumes: {error:#}"
        ));
    })
}

async fn unlock_all() -> anyhow::Result<()> {
    let deadline = Instant::now() + TPM_WAIT_TIMEOUT;
    let (mut typed_key, mut prompt) = (None, None);
    for system_volume in [SystemVolume::State, SystemVolume::Etcd] {
        let volume = EncryptedVolume::System(system_volume);
        let device = Path::new(VOLUME_LINKS_DIR).join(system_volume.name());
        // A conversion in this boot leaves its volumes unlocked.
        if volume.unlock_record().is_some() || !has_luks_header(&device)? {
            continue;
        }
        let locked = LockedVolume::new(volume, LuksDevice::new(&device));
        let unlocked_by = match locked.open_with_tpm_until(deadline).await {
            Ok(()) => UnlockedBy::Tpm,
            Err(error) => {
                let reason = format!("{error:#}");
                tracing::error!("cannot unlock the {} volume: {reason}", volume.name());
                roll_back_if_on_trial(volume, &reason).await?;
                let prompt = prompt.get_or_insert_with(ConsolePrompt::open);
                locked
                    .open_with_prompt(&reason, &mut typed_key, prompt)
                    .await?
            }
        };
        volume.store_unlock_record(&locked.luks, unlocked_by)?;
    }
    Ok(())
}

/// Reboots into the previous boot entry if this is a trial boot. A typed key would let the trial
/// pass, and the machine would keep a version that needs the key at every boot.
async fn roll_back_if_on_trial(volume: EncryptedVolume, reason: &str) -> anyhow::Result<()> {
    let why = format!(
        "the {} volume could not be unlocked: {reason}",
        volume.name()
    );
    if !trial::fail_trial_without_state(&why).await? {
        return Ok(());
    }
    boot::write_to_consoles(&format!("machined: rolling back because {why}"));
    Err(programs::force_reboot().await)
}
