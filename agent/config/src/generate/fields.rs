//! Edits the text of a `ClusterSecrets` document without reformatting it.

use machine_pki::Secret;

use crate::document::CLUSTER_SECRETS_KIND;

/// Replaces the top-level fields `names` in a document stream with the lines in `fields`, and leaves
/// all other lines unchanged. A field that does not start a line is not found.
pub(super) fn replace_top_level_fields(text: &Secret, names: &[&str], fields: &Secret) -> Secret {
    let (text, fields) = (text.expose(), fields.expose());
    let line_ending = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let is_field = |line: &str| names.iter().any(|name| line.starts_with(name));
    let is_kind = |line: &str| line.starts_with("kind:") && line.contains(CLUSTER_SECRETS_KIND);
    let insert_after = text.lines().position(is_field);
    let insert_after = insert_after.or_else(|| text.lines().position(is_kind));
    // Allocate enough up front: a reallocation would leave copies of the secrets in memory.
    let mut new = String::with_capacity(2 * (text.len() + fields.len()));
    let mut is_in_old_field = false;
    for (number, line) in text.lines().enumerate() {
        is_in_old_field =
            is_field(line) || (is_in_old_field && (line.is_empty() || line.starts_with(' ')));
        let kept = (!is_in_old_field || line.is_empty()).then_some(line);
        let inserted = fields.lines().filter(|_| Some(number) == insert_after);
        for line in kept.into_iter().chain(inserted) {
            new.push_str(line);
            new.push_str(line_ending);
        }
    }
    Secret::new(new)
}
