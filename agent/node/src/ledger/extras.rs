//! Records which generation's extra settings each component has run with, and which it has
//! rejected. A component that crashes with new settings falls back to the previous ones, also after
//! a power cut.

use std::path::Path;

use machine_plan::reconcile::extra_settings::ExtraSettingsHistory;

use super::LedgerError;

const FILE: &str = "extras";
const VERSION: u32 = 1;

// Reads the history of extra settings. Returns `None` if the file was never written, and an empty
// history if the file is damaged or from a newer release.
pub(super) fn read_settings_history(directory: &Path) -> Option<ExtraSettingsHistory> {
    let bytes = match std::fs::read(directory.join(FILE)) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return None,
        read => read.unwrap_or_default(),
    };
    let stored = serde_json::from_slice::<ExtraSettingsHistory>(&bytes).ok();
    let stored = stored.filter(|stored| stored.version == VERSION);
    Some(stored.unwrap_or_default())
}

pub(super) fn write_settings_history(
    directory: &Path,
    extras: &ExtraSettingsHistory,
) -> Result<(), LedgerError> {
    let version = VERSION;
    let extras = ExtraSettingsHistory {
        version,
        ..extras.clone()
    };
    super::write_json(directory, FILE, &extras)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable;
    use crate::testing::Scratch;

    #[test]
    fn settings_history_v1_round_trips_and_a_damaged_or_newer_file_reads_as_default() {
        let scratch = Scratch::new();
        assert_eq!(read_settings_history(scratch.path()), None);
        let text = r#"{"version":1,"ran":{"kubelet":{"generation":3,"kubernetes":"v1.37.3"}},"refused":{"kube-apiserver":{"generation":4,"log":["bye"]}}}"#;
        let path = scratch.path().join(FILE);
        durable::write_atomically(&path, text.as_bytes(), 0o600).unwrap();
        let stored = read_settings_history(scratch.path()).unwrap();
        assert_eq!(stored.ran["kubelet"].generation, 3);
        assert_eq!(stored.refused["kube-apiserver"].log, ["bye"]);
        write_settings_history(scratch.path(), &stored).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        for damaged in ["", "{", &text.replace("\"version\":1", "\"version\":2")] {
            durable::write_atomically(&path, damaged.as_bytes(), 0o600).unwrap();
            assert_eq!(
                read_settings_history(scratch.path()),
                Some(ExtraSettingsHistory::default())
            );
        }
    }
}
