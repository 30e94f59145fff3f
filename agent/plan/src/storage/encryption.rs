//! Decides how the key slots of an encrypted volume change.
//!
//! Each volume has one slot for the TPM and one for the recovery key. The steps are ordered so that
//! after a power cut at any point, a key that worked before or a tested new key opens the volume.

pub mod tang;

use serde::{Deserialize, Serialize};

/// The LUKS2 key slots that hold recovery keys. A second slot is in use while the key is being
/// replaced. `cryptsetup` and `systemd-cryptenroll` use the lowest free slot by default, so a key that
/// an operator has added is never mistaken for an old recovery key.
pub const RECOVERY_SLOTS: [u8; 2] = [30, 31];

/// The key with which a volume was unlocked in this boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnlockedBy {
    Tpm,
    TpmAndTang,
    RecoveryKey,
}

impl UnlockedBy {
    /// Returns the value that the API and `machinectl status` show.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tpm => "tpm",
            Self::TpmAndTang => "tpm+tang",
            Self::RecoveryKey => "recovery-key",
        }
    }
}

/// The contents of one of the [`RECOVERY_SLOTS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoverySlotState {
    Empty,
    /// The slot is in use, and the config's key does not open it.
    OtherKey,
    /// The config's key opens the slot, but the header does not record the key's ID yet.
    ConfigKeyWithoutLabel,
    ConfigKey,
}

/// Whether the machine's TPM opens a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TpmSlotState {
    Works,
    /// The TPM works, and the volume has no slot for a TPM.
    Missing,
    /// The TPM works, and the volume's slot was sealed by another TPM or before this TPM was cleared.
    Stale,
    /// The machine has no working TPM, for this reason.
    TpmUnavailable(String),
}

/// One change to a volume's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeySlotStep {
    /// Stores the config's key in this slot. The TPM authorizes the change.
    AddRecoveryKey(u8),
    /// Records the hostname and the key's ID for this slot, which the prompt of a locked machine shows.
    LabelRecoveryKey(u8),
    RemoveRecoveryKey(u8),
    /// `systemd-cryptenroll` does nothing if a slot with the same policy exists, even if the TPM
    /// cannot unseal it. The stale slot is therefore removed in a step of its own.
    RemoveTpmKey,
    /// Seals a new key to the TPM. The recovery key authorizes the change.
    EnrolTpm,
}

/// The reason why a volume lacks one of its two keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeySlotError {
    #[error(
        "the recovery key in the config does not unlock the volume, and cannot be added because the TPM does not unlock the volume either"
    )]
    NoKeyWorks,
    #[error("the next boot will ask for the recovery key, because the TPM is not working: {0}")]
    TpmUnavailable(String),
}

/// Returns the next step after which the config's key, and no earlier recovery key, opens the volume.
pub fn next_recovery_key_step(
    slots: [RecoverySlotState; 2],
    tpm: &TpmSlotState,
) -> Result<Option<KeySlotStep>, KeySlotError> {
    use KeySlotStep::{AddRecoveryKey, LabelRecoveryKey, RemoveRecoveryKey};
    use RecoverySlotState::{ConfigKey, ConfigKeyWithoutLabel, Empty, OtherKey};
    let [first, second] = RECOVERY_SLOTS;
    Ok(Some(match slots {
        [ConfigKey, Empty] | [Empty, ConfigKey] => return Ok(None),
        [ConfigKey, _] => RemoveRecoveryKey(second),
        [_, ConfigKey] => RemoveRecoveryKey(first),
        [ConfigKeyWithoutLabel, _] => LabelRecoveryKey(first),
        [_, ConfigKeyWithoutLabel] => LabelRecoveryKey(second),
        _ if *tpm != TpmSlotState::Works => return Err(KeySlotError::NoKeyWorks),
        [Empty, _] => AddRecoveryKey(first),
        [_, Empty] => AddRecoveryKey(second),
        // The key was changed again while a replacement was interrupted.
        [OtherKey, OtherKey] => RemoveRecoveryKey(second),
    }))
}

/// Returns the next step after which the TPM opens the volume. The caller must have a recovery key
/// that opens the volume.
pub fn next_tpm_step(tpm: &TpmSlotState) -> Result<Option<KeySlotStep>, KeySlotError> {
    match tpm {
        TpmSlotState::Works => Ok(None),
        TpmSlotState::Missing => Ok(Some(KeySlotStep::EnrolTpm)),
        TpmSlotState::Stale => Ok(Some(KeySlotStep::RemoveTpmKey)),
        // The slot is kept, because it works again if the TPM returns.
        TpmSlotState::TpmUnavailable(why) => Err(KeySlotError::TpmUnavailable(why.clone())),
    }
}

#[cfg(test)]
mod tests {
    use RecoverySlotState::{ConfigKey, ConfigKeyWithoutLabel, Empty, OtherKey};

    use super::*;

    const STATES: [RecoverySlotState; 4] = [Empty, OtherKey, ConfigKeyWithoutLabel, ConfigKey];

    #[test]
    fn recovery_key_steps_end_with_one_key_and_never_remove_the_last_recovery_key() {
        for tpm in [
            TpmSlotState::Works,
            TpmSlotState::Missing,
            TpmSlotState::Stale,
        ] {
            for start in STATES
                .into_iter()
                .flat_map(|one| STATES.map(|other| [one, other]))
            {
                let mut slots = start;
                let has_key = |slots: &[_; 2]| {
                    slots.contains(&ConfigKey) || slots.contains(&ConfigKeyWithoutLabel)
                };
                if !has_key(&slots) && tpm != TpmSlotState::Works {
                    assert_eq!(
                        next_recovery_key_step(slots, &tpm),
                        Err(KeySlotError::NoKeyWorks)
                    );
                    continue;
                }
                for _ in 0..4 {
                    let (slot, state) = match next_recovery_key_step(slots, &tpm).unwrap() {
                        Some(KeySlotStep::AddRecoveryKey(slot)) => (slot, ConfigKeyWithoutLabel),
                        Some(KeySlotStep::LabelRecoveryKey(slot)) => (slot, ConfigKey),
                        Some(KeySlotStep::RemoveRecoveryKey(slot)) => (slot, Empty),
                        Some(other) => panic!("{other:?}"),
                        None => break,
                    };
                    let had_key = has_key(&slots);
                    slots[usize::from(slot - RECOVERY_SLOTS[0])] = state;
                    assert!(
                        slots != [Empty; 2] && has_key(&slots) >= had_key,
                        "{start:?}"
                    );
                }
                assert!(
                    slots.contains(&ConfigKey) && slots.contains(&Empty),
                    "{start:?}"
                );
            }
        }
    }

    #[test]
    fn encryption_is_neither_added_to_nor_removed_from_a_machine_in_service() {
        let plain = include_str!("../../../config/tests/documents/accepted/least.yaml");
        let encrypting = plain.replacen("machine:\n", "machine:\n  encryption: {}\n", 1);
        for (text, wants_encryption) in [(plain, false), (&encrypting, true)] {
            let config = machine_config::parse_and_validate(text.as_bytes())
                .unwrap()
                .config;
            for encrypted in [false, true] {
                let layout = crate::storage::layout::DiskLayout {
                    mirrored: false,
                    encrypted,
                    tang: false,
                };
                let result = crate::reconcile::config_change::check_disk_layout(layout, &config);
                let field = result.err().map(|conflict| conflict.field);
                assert_eq!(
                    field,
                    (encrypted != wants_encryption).then_some("machine.encryption")
                );
            }
        }
    }

    #[test]
    fn tang_is_neither_added_to_nor_removed_from_encrypted_volumes() {
        let plain = include_str!("../../../config/tests/documents/accepted/least.yaml");
        let server = format!(
            "{{url: 'http://192.0.2.5', thumbprint: {}}}",
            "A".repeat(43)
        );
        for servers in ["", server.as_str()] {
            let text = plain.replacen(
                "machine:\n",
                &format!("machine:\n  encryption: {{servers: [{servers}]}}\n"),
                1,
            );
            let config = machine_config::parse_and_validate(text.as_bytes())
                .unwrap()
                .config;
            for tang in [false, true] {
                let layout = crate::storage::layout::DiskLayout {
                    mirrored: false,
                    encrypted: true,
                    tang,
                };
                let result = crate::reconcile::config_change::check_disk_layout(layout, &config);
                assert_eq!(result.is_err(), tang == servers.is_empty(), "{result:?}");
            }
        }
    }

    #[test]
    fn replaced_recovery_key_returns_only_if_its_replacement_has_failed() {
        use crate::reconcile::config_change::{check_recovery_key_change, check_same_recovery_key};
        let base =
            include_str!("../../../config/tests/documents/refused/encryption-without-key.yaml");
        let [retired, active, new] = ["b", "c", "d"].map(|letter| {
            let text = format!(
                "{base}diskRecoveryKey: {{hostname: w1, key: {}}}\n",
                letter.repeat(36)
            );
            machine_config::parse_and_validate(text.as_bytes()).unwrap()
        });
        for (applied, failure, is_accepted) in [
            (&active, None, true),
            (&active, Some("state"), true),
            (&new, None, true),
            (&new, Some("state"), false),
            (&retired, None, false),
            (&retired, Some("state"), true),
        ] {
            let result =
                check_recovery_key_change(&active, applied, [&retired].into_iter(), failure);
            assert_eq!(result.is_ok(), is_accepted, "{result:?}");
            assert_eq!(
                check_same_recovery_key(&active, applied).is_ok(),
                *applied == active
            );
        }
    }

    #[test]
    fn tpm_slot_is_kept_while_the_tpm_is_unavailable() {
        let unavailable = TpmSlotState::TpmUnavailable("no device".to_owned());
        assert!(next_tpm_step(&unavailable).is_err());
        assert_eq!(next_tpm_step(&TpmSlotState::Works), Ok(None));
    }
}
