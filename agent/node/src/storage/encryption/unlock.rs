//! Unlocks volumes at boot: with the TPM and any Tang servers, or else with a recovery key that an operator types.

use std::time::{Duration, Instant};

use machine_pki::{RecoveryKey, Secret};
use machine_plan::storage::encryption::UnlockedBy;

use super::EncryptedVolume;
use super::luks::{LuksDevice, RecoveryKeyLabel};
use super::tang::{LINK_WAIT_TIMEOUT, NoTangServer, early_network};

const TPM_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const INPUT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often the prompt is repeated, for an operator who attaches to the console later.
const PROMPT_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The place where the machine asks for a recovery key.
pub(crate) trait KeyPrompt {
    fn show(&mut self, text: &str);

    /// Returns a line that has been entered, without waiting for one.
    fn next_line(&mut self) -> Option<Secret>;
}

/// An encrypted volume that has not been unlocked yet.
pub(crate) struct LockedVolume {
    pub luks: LuksDevice,
    pub name: &'static str,
    /// The device-mapper name for the unlocked volume. Without it, keys are only tested.
    pub mapper_name: Option<String>,
}

impl LockedVolume {
    pub fn new(volume: EncryptedVolume, luks: LuksDevice) -> Self {
        Self {
            luks,
            name: volume.name(),
            mapper_name: Some(volume.mapper_name()),
        }
    }

    /// Tries the TPM and any Tang servers until `deadline`, and at least once. The TPM's driver may load late.
    pub async fn open_with_tpm_until(&self, mut deadline: Instant) -> anyhow::Result<UnlockedBy> {
        loop {
            let had_network = early_network::is_started();
            let result = self
                .luks
                .open_automatically(self.mapper_name.as_deref(), true)
                .await;
            // A slow TPM must not use up the time that the links need to come up.
            if !had_network && early_network::is_started() {
                deadline = deadline.max(Instant::now() + LINK_WAIT_TIMEOUT);
            }
            if result.is_ok() || Instant::now() >= deadline {
                return result;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Retries until `deadline` for as long as only a Tang server is missing.
    pub async fn wait_for_tang_until(&self, deadline: Instant) -> anyhow::Result<UnlockedBy> {
        loop {
            match self.open_with_tpm_until(Instant::now()).await {
                Err(error) if error.is::<NoTangServer>() && Instant::now() < deadline => {
                    tokio::time::sleep(TPM_RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// Opens the volume with a recovery key, and enrols the TPM so that the next boot needs no key.
    /// Returns `false` if the key is wrong.
    async fn open_with_key(&self, key: &RecoveryKey, prompt: &mut impl KeyPrompt) -> bool {
        if let Err(error) = self
            .luks
            .open_with_key(self.mapper_name.as_deref(), key)
            .await
        {
            tracing::warn!(
                "recovery key {} does not unlock the {} volume: {error:#}",
                key.id(),
                self.name
            );
            return false;
        }
        let result = if self.luks.uses_tang().await.unwrap_or(false) {
            "the TPM and the Tang servers are tested once the machine has started".to_owned()
        } else {
            match self.luks.reconcile_tpm_key(key).await {
                Ok(()) => "the TPM has been enrolled again".to_owned(),
                Err(error) => format!("{error:#}"),
            }
        };
        prompt.show(&format!(
            "machined: the recovery key has unlocked the {} volume; {result}",
            self.name
        ));
        true
    }

    /// Asks for the recovery key until the volume is unlocked, and keeps trying the TPM meanwhile.
    /// `typed` is the key that has unlocked another volume, and is tried first. Fails only if the
    /// header is damaged, because no key would help then.
    pub async fn open_with_prompt(
        &self,
        reason: &str,
        typed: &mut Option<RecoveryKey>,
        prompt: &mut impl KeyPrompt,
    ) -> anyhow::Result<UnlockedBy> {
        let text = prompt_text(self.name, reason, &self.luks.recovery_key_labels().await?);
        if let Some(key) = typed.as_ref()
            && self.open_with_key(key, prompt).await
        {
            return Ok(UnlockedBy::RecoveryKey);
        }
        let (mut next_prompt, mut next_tpm_attempt) = (Instant::now(), Instant::now());
        loop {
            let line = prompt.next_line();
            if line.is_some() {
                next_prompt = Instant::now();
            }
            match line
                .filter(|line| !line.expose().is_empty())
                .map(|line| RecoveryKey::parse(line.expose()))
            {
                Some(Some(key)) if self.open_with_key(&key, prompt).await => {
                    *typed = Some(key);
                    return Ok(UnlockedBy::RecoveryKey);
                }
                Some(Some(key)) => prompt.show(&format!(
                    "machined: the key that was typed has the ID {}, and does not unlock the \
                     volume",
                    key.id()
                )),
                Some(None) => prompt.show(
                    "machined: the text that was typed is not a recovery key, which has six \
                     groups of six letters",
                ),
                None => {}
            }
            if Instant::now() >= next_prompt {
                prompt.show(&text);
                next_prompt = Instant::now() + PROMPT_REPEAT_INTERVAL;
            }
            if Instant::now() >= next_tpm_attempt {
                if let Ok(unlocked_by) = self.open_with_tpm_until(Instant::now()).await {
                    let subject = if unlocked_by == UnlockedBy::Tpm {
                        "the TPM has"
                    } else {
                        "the TPM and a Tang server have"
                    };
                    prompt.show(&format!(
                        "machined: {subject} unlocked the {} volume",
                        self.name
                    ));
                    return Ok(unlocked_by);
                }
                next_tpm_attempt = Instant::now() + TPM_RETRY_INTERVAL;
            }
            tokio::time::sleep(INPUT_POLL_INTERVAL).await;
        }
    }
}

fn prompt_text(volume: &str, reason: &str, labels: &[RecoveryKeyLabel]) -> String {
    let mut text = format!("machined: the {volume} volume is locked: {reason}\n");
    for RecoveryKeyLabel { hostname, key_id } in labels {
        // The header is not authenticated, so its text must not control the terminal.
        let (hostname, key_id) = (hostname.escape_debug(), key_id.escape_debug());
        text.push_str(&format!(
            "machined: to get the key with ID {key_id}, run: machinectl recovery-key {hostname} \
             --secrets secrets.yaml\n"
        ));
    }
    text + "machined: type the recovery key and press Enter; the key is not shown"
}
