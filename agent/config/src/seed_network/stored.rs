//! The form in which a machine stores its seed's `network-config`.
//!
//! Earlier releases stored the file itself. They read only version 1, and ignore unknown keys. So
//! that a machine keeps its address after a rollback, the stored form is a translation to version 1,
//! with the original file under an extra key.

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::reader::Reader;
use super::{SeedNetwork, network_config_v1, read};
use crate::problem::ConfigValidationError;

const ORIGINAL_KEY: &str = "machinedOriginalBase64";

impl SeedNetwork {
    /// Returns the text to store for a seed's file. The file may be invalid, so that the machine can
    /// still report the problem after the seed is gone.
    #[must_use]
    pub fn stored_form(original: &str) -> String {
        let seed = Self::parse(original.as_bytes()).unwrap_or_default();
        let (translated, _) = network_config_v1(&seed.settings);
        let mut stored = translated.unwrap_or_else(|| json!({ "version": 1, "config": [] }));
        stored[ORIGINAL_KEY] = BASE64.encode(original.as_bytes()).into();
        format!("{stored:#}\n")
    }

    /// Reads the file that this release or an earlier release stored. An invalid file has empty
    /// settings, and its problems are among the [findings](Self::findings).
    #[must_use]
    pub fn from_stored(stored: &[u8]) -> Self {
        let original = original_file(stored);
        let reader = Reader {
            is_legacy: original.is_none(),
            ..Reader::default()
        };
        read(original.as_deref().unwrap_or(stored), reader).unwrap_or_else(|problems| {
            let mut mistakes: Vec<ConfigValidationError> = problems.into_iter().collect();
            if let Some(first) = mistakes.first_mut() {
                first.message.push_str("; the whole file is ignored");
            }
            Self {
                mistakes,
                ..Self::default()
            }
        })
    }
}

fn original_file(stored: &[u8]) -> Option<Vec<u8>> {
    let stored: Value = serde_json::from_slice(stored).ok()?;
    BASE64
        .decode(stored.get(ORIGINAL_KEY)?.as_str()?.as_bytes())
        .ok()
}
