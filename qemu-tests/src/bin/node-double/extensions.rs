//! Mocks `machined-extensions.service`. It mounts nothing, and reports the agent's default set as merged.
//! VM tests cover the real unit and the boot entries.

use std::path::Path;

use qemu_tests::put;
use serde_json::{Map, Value, json};

pub(crate) const UNIT: &str = "machined-extensions.service";

const REPORT: &str = "/run/machined-extensions/report.json";

/// Like the real unit, activates at most one set in a boot.
pub(crate) fn activate() -> anyhow::Result<()> {
    let text = std::fs::read_to_string("/etc/machined-extensions/default-set")?;
    if Path::new(REPORT).exists() || text.trim().is_empty() {
        return Ok(());
    }
    let (mut set, mut merged) = (Map::new(), Map::new());
    for (name, id) in text
        .split_whitespace()
        .filter_map(|pair| pair.split_once('='))
    {
        let manifest = std::fs::read(format!(
            "/var/lib/machined/extensions/builds/{id}/manifest.json"
        ))?;
        let manifest: Value = serde_json::from_slice(&manifest)?;
        set.insert(name.to_owned(), id.into());
        merged.insert(name.to_owned(), json!({ "version": manifest["version"] }));
    }
    std::fs::create_dir_all("/run/machined-extensions")?;
    put(
        Path::new(REPORT),
        &json!({ "set": set, "merged": merged, "isFinished": true }).to_string(),
    )
}
