//! Reads the recipes from the manual, so that the tests run exactly what users copy.

use anyhow::{Context, ensure};
use qemu_tests::{RoutedCluster, emulated};
use serde_json::{Map, Value, json};

const PAGES: [&str; 2] = [
    include_str!("../../../docs/operations/cilium.md"),
    include_str!("../../../docs/operations/addon-recipes.md"),
];

/// Returns the manual's first YAML example that contains `text`.
pub(crate) fn example(text: &str) -> anyhow::Result<&'static str> {
    let blocks = PAGES.iter().flat_map(|page| page.split("```"));
    let mut examples = blocks.filter_map(|block| block.strip_prefix("yaml\n"));
    let example = examples.find(|example| example.contains(text));
    example.with_context(|| format!("the manual has no example with {text:?}"))
}

/// Returns a section of `emulation.yaml`, which is empty with KVM.
pub(crate) fn emulation_settings(section: &str) -> anyhow::Result<Map<String, Value>> {
    if !emulated() {
        return Ok(Map::new());
    }
    let mut sections: Value = serde_saphyr::from_str(include_str!("emulation.yaml"))?;
    Ok(serde_json::from_value(sections[section].take())?)
}

/// Adds a chart's recipe to the cluster file. The chart comes from a directory instead of its repository.
pub(crate) fn add_chart(cluster: &RoutedCluster<'_>, name: &str) -> anyhow::Result<()> {
    let mut recipe: Value = serde_saphyr::from_str(example(&format!("charts:\n  {name}:\n"))?)?;
    let chart = recipe["charts"][name].as_object_mut().context("no chart")?;
    chart.remove("repository");
    chart.insert("chart".to_owned(), format!("./{name}").into());
    chart["values"] = json!([chart["values"], emulation_settings(name)?]);
    let built = std::fs::read_to_string(cluster.home().join(name).join("Chart.yaml"))?;
    let built: Value = serde_saphyr::from_str(&built)?;
    ensure!(
        chart
            .remove("version")
            .is_none_or(|version| version == built["version"]),
        "the manual does not name version {} of {name}",
        built["version"]
    );
    cluster.edit_cluster_file(|file| {
        file["charts"][name] = recipe["charts"][name].take();
        if let Some(patches) = file["config"].as_array_mut() {
            patches.extend(recipe.get("config").cloned());
        }
    })
}
