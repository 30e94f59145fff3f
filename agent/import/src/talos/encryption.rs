//! Imports Talos's encryption of the STATE and EPHEMERAL partitions.

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::documents::{CrossDocumentSettings, take_document_name};

const USE_TPM_HINT: &str = "use machine.encryption, which needs a TPM 2.0 and adds a recovery key";

/// Talos's key types other than the TPM, each with the reason why it has no equivalent.
const OTHER_KEY_TYPES: [(&str, &str); 3] = [
    (
        "static",
        "a static disk passphrase is not supported: it would be stored on the disk that it protects",
    ),
    (
        "nodeID",
        "a disk key derived from the machine's UUID is not supported: the UUID is not a secret",
    ),
    (
        "kms",
        "a disk key from a key management server is not supported: disks are unlocked before the network starts",
    ),
];

/// Imports `machine.systemDiskEncryption`.
pub(super) fn import_system_disk_encryption(item: Option<InputValue>, state: &mut ImportState) {
    state.import_section_with(item, |state, section| {
        for partition in ["state", "ephemeral"] {
            import_encryption(section.take(partition), state);
        }
    });
}

/// Imports a `VolumeConfig` document, of which only the encryption has an equivalent.
pub(super) fn import_volume_document(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let name = take_document_name(section, state);
    let encryption = section.take("encryption");
    let (why, instead) = (
        "the system partitions are fixed by the OS image",
        "use machine.volumes for additional disks",
    );
    if ["STATE", "EPHEMERAL", "ETCD"].contains(&name.as_str()) {
        import_encryption(encryption, state);
    } else {
        state.skip_unless_default(encryption, &[], why, instead);
    }
    for field in ["provisioning", "mount", "filesystem", "trim", "scrub"] {
        state.skip_unless_default(section.take(field), &[], why, instead);
    }
}

fn import_encryption(item: Option<InputValue>, state: &mut ImportState) {
    state.import_section_with(item, |state, section| {
        let why =
            "the encryption's parameters are fixed: LUKS2 with AES-256-XTS and 4096-byte sectors";
        for (field, same) in [
            ("provider", "luks2"),
            ("cipher", "aes-xts-plain64"),
            ("keySize", "512"),
            ("blockSize", "4096"),
            ("options", ""),
            ("allowDiscards", "true"),
        ] {
            state.skip_unless_default(section.take(field), &[same], why, "no action is needed");
        }
        for key in state.expect_list(section.take("keys")) {
            state.import_section_with(Some(key), import_key);
        }
    });
}

fn import_key(state: &mut ImportState, section: &mut InputSection) {
    let _ = (section.take("slot"), section.take("lockToState"));
    // Talos writes a key type without settings as `{}`, so an empty value counts too.
    for (name, why) in OTHER_KEY_TYPES {
        if let Some(item) = section.take(name) {
            state.record_skipped(&item.origin, why, USE_TPM_HINT);
        }
    }
    let Some(tpm) = section.take("tpm") else {
        return;
    };
    let path = field_path(&["machine", "encryption", "unlock"]);
    if !state.draft.has(&path) {
        state.record_note(
            &tpm.origin,
            "the disk key is sealed to the TPM and bound to no PCR, so it protects a disk that \
             leaves the machine, but not a stolen machine",
            "see docs/operations/encryption.md",
        );
        state.draft.set(path, "tpm", tpm.origin);
    }
}
