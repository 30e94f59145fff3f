//! Writes the disk recovery fields of a `ClusterSecrets` document.

use machine_pki::Secret;

use crate::document::CLUSTER_SECRETS_KIND;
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
    let (text, fields) = (text.expose(), render_disk_recovery_yaml(secrets));
    let line_ending = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let is_field = |line: &str| {
        [SECRET_FIELD, KEY_FIELD]
            .iter()
            .any(|name| line.starts_with(name))
    };
    let is_kind = |line: &str| line.starts_with("kind:") && line.contains(CLUSTER_SECRETS_KIND);
    let insert_after = text.lines().position(is_field);
    let insert_after = insert_after.or_else(|| text.lines().position(is_kind));
    // Allocate enough up front: a reallocation would leave copies of the secrets in memory.
    let mut new = String::with_capacity(2 * (text.len() + fields.expose().len()));
    let mut is_old = false;
    for (number, line) in text.lines().enumerate() {
        is_old = is_field(line) || (is_old && line.starts_with(' '));
        let inserted = fields
            .expose()
            .lines()
            .filter(|_| Some(number) == insert_after);
        for line in (!is_old).then_some(line).into_iter().chain(inserted) {
            new.push_str(line);
            new.push_str(line_ending);
        }
    }
    Secret::new(new)
}
