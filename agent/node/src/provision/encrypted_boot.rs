//! Unlocks the encrypted system volumes early in the boot (`machined-unlock.service`).
//!
//! Nothing here formats a volume: one that stays locked or has a damaged header is left unchanged.

use std::path::Path;
use std::time::{Duration, Instant};

use machine_pki::Secret;
use machine_plan::render::files::RenderedFile;
use machine_plan::storage::layout::SystemVolume;

use crate::host::console::ConsoleInput;
use crate::host::{firmware, programs};
use crate::storage::encryption::EncryptedVolume;
use crate::storage::encryption::luks::{LuksDevice, has_luks_header};
use crate::storage::encryption::tang::{NoTangServer, drivers};
use crate::storage::encryption::unlock::{KeyPrompt, LockedVolume};
use crate::storage::system_disks::current_layout;
use crate::upgrade::trial;
use crate::{boot, files};

/// The directory in which udev links each system volume under its name.
const VOLUME_LINKS_DIR: &str = "/dev/machined";

/// How long the TPM is tried before the machine asks for the recovery key or rolls back.
pub(super) const TPM_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a trial boot waits for a Tang server before it rolls back. After a power cut, the switches
/// and the servers may return long after this machine.
const TRIAL_TANG_TIMEOUT: Duration = Duration::from_secs(3600);

/// Adds [`TRIAL_TANG_TIMEOUT`] to the 20 minutes that the initrd's `trial.conf` allows for the boot. The
/// file's name sorts after that one.
const TRIAL_LIMIT_FILE: &str = "/run/systemd/system/multi-user.target.d/wait-for-tang.conf";
const TRIAL_LIMIT: &str = "[Unit]\nJobTimeoutSec=80min\n";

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
    // An installer that comes first in the boot order cannot see that a mirrored or encrypted disk
    // has booted, and would stop redirecting to the disk.
    firmware::delete_variable(firmware::BOOT_REDIRECTED_TO_DISK_VARIABLE);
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
        let mut opened = locked.open_with_tpm_until(deadline).await;
        if let Err(error) = &opened
            && error.is::<NoTangServer>()
            && trial::trial_in_progress()
        {
            boot::write_to_consoles(&format!(
                "machined: this trial boot waits up to an hour before it rolls back, because {error}"
            ));
            if let Err(error) = extend_trial_limit().await {
                tracing::warn!("cannot extend the time limit of the trial boot: {error:#}");
            }
            opened = locked
                .wait_for_tang_until(deadline + TRIAL_TANG_TIMEOUT)
                .await;
        }
        let unlocked_by = match opened {
            Ok(unlocked_by) => unlocked_by,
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
        volume
            .store_unlock_record(&locked.luks, unlocked_by)
            .await?;
    }
    if current_layout().tang
        && let Err(error) = drivers::record_os_modules()
    {
        tracing::warn!("cannot record the kernel modules of the OS image: {error:#}");
    }
    Ok(())
}

/// During a reload, systemd computes the deadline of each queued job again.
async fn extend_trial_limit() -> anyhow::Result<()> {
    files::write_atomically(&RenderedFile::world_readable(TRIAL_LIMIT_FILE, TRIAL_LIMIT))?;
    programs::run(
        "systemctl",
        &["daemon-reload"],
        "",
        Duration::from_secs(120),
    )
    .await
    .map(drop)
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
