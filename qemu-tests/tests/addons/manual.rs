//! Adapts the manual's recipes to emulated machines.

use qemu_tests::{RoutedCluster, chart_recipe, emulated};
use serde_json::{Map, Value, json};

/// Returns a section of `emulation.yaml`, which is empty with KVM.
pub(crate) fn emulation_settings(section: &str) -> anyhow::Result<Map<String, Value>> {
    if !emulated() {
        return Ok(Map::new());
    }
    let mut sections: Value = serde_saphyr::from_str(include_str!("emulation.yaml"))?;
    Ok(serde_json::from_value(sections[section].take())?)
}

/// Adds a chart's recipe to the cluster file.
pub(crate) fn add_chart(cluster: &RoutedCluster<'_>, name: &str) -> anyhow::Result<()> {
    let mut recipe = chart_recipe(cluster.home(), name)?;
    let values = &mut recipe["charts"][name]["values"];
    *values = json!([values, emulation_settings(name)?]);
    cluster.edit_cluster_file(|file| {
        file["charts"][name] = recipe["charts"][name].take();
        if let Some(patches) = file["config"].as_array_mut() {
            patches.extend(recipe.get("config").cloned());
        }
    })
}
