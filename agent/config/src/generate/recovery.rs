//! Writes the disk recovery fields of a `ClusterSecrets` document.

use machine_pki::Secret;

use super::fields::replace_top_level_fields;
use crate::secrets::DiskRecoverySecrets;
use crate::write::YamlWriter;

const SECRET_FIELD: &str = "diskRecoverySecret";
const KEY_FIELD: &str = "diskRecoveryKey";

pub(super) fn write_fields(out: &mut YamlWriter, secrets: &DiskRecoverySecrets) {
    if let Some(secret) = &secrets.cluster_secret {
        out.write_string_field(0, SECRET_FIELD, secret.expose());
    }
    if let Some(own) = &secrets.machine_key {
        out.write_section_key(0, KEY_FIELD);
        out.write_string_field(2, "hostname", &own.hostname);
        out.write_string_field(2, "key", own.key.passphrase().expose());
    }
}

/// Returns the disk recovery fields as lines of a `ClusterSecrets` document.
#[must_use]
pub fn render_disk_recovery_yaml(secrets: &DiskRecoverySecrets) -> Secret {
    let mut out = YamlWriter::empty();
    write_fields(&mut out, secrets);
    Secret::new(out.finish())
}

/// Replaces the disk recovery fields in a document stream and leaves all other lines unchanged. The
/// caller must parse the result to verify it, because a field that does not start a line is not
/// found.
#[must_use]
pub fn replace_disk_recovery_in_yaml(text: &Secret, secrets: &DiskRecoverySecrets) -> Secret {
    let fields = render_disk_recovery_yaml(secrets);
    replace_top_level_fields(text, &[SECRET_FIELD, KEY_FIELD], &fields)
}
