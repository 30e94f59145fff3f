//! Keeps values that came from encrypted patches out of the configs in a support archive.

use machine_cluster::file::field_changes;

/// Starts the comment in which a rendered config lists its fields from encrypted files.
const COMMENT_START: &str = "# Fields from encrypted files";

/// Returns a config unchanged if it has no fields from encrypted files. Otherwise returns one line
/// per field, with the same values hidden as in `machinectl diff`.
pub(super) fn hide(config: String) -> String {
    if !config.lines().any(|line| line.starts_with(COMMENT_START)) {
        return config;
    }
    let mut lines = vec!["# Values from encrypted files are redacted.\n".to_owned()];
    for field in field_changes("", &config) {
        if let Some(value) = field.new {
            lines.push(format!("{}: {value}\n", field.path));
        }
    }
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_from_encrypted_files_are_hidden() {
        let config = "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  hostname: cp1\n  nodeLabels: {site: hunter2}\n";
        assert_eq!(hide(config.to_owned()), config);
        let shown = hide(format!(
            "{COMMENT_START}, which diffs hide: [\"machine.nodeLabels.site\"]\n{config}"
        ));
        assert!(
            shown.contains("cp1") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}
