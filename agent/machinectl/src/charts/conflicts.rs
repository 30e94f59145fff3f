//! Finds objects that a chart shares with another chart or with a built-in add-on.

use std::collections::BTreeMap;

use machine_config::{MachineConfig, ValueError};
use machine_plan::render::{addon_objects, format_kind_and_name};
use serde_json::Value;

use super::record::Chart;

/// Returns the first chart that renders an earlier chart's object differently, and the error.
pub(crate) fn between_charts<'a>(charts: &[&'a Chart]) -> Option<(&'a str, ValueError)> {
    let (mut seen, cluster_scoped) = (BTreeMap::new(), cluster_scoped_kinds(charts));
    for &chart in charts {
        let name = chart.record.name.as_str();
        for object in &chart.content.objects {
            let mut body = object.body.clone();
            if cluster_scoped.contains(&(identity(&body).0, &object.body["kind"]))
                && let Some(metadata) = body["metadata"].as_object_mut()
            {
                metadata.shift_remove("namespace");
            }
            if let Some((earlier, earlier_body)) =
                seen.insert(identity(&body), (name, body.clone()))
                && earlier != name
                && earlier_body != body
            {
                let message = format!(
                    "charts {earlier} and {name} both render {}, with different content",
                    object.id
                );
                let hint = "disable or rename the object in one chart's values, or delete the entry of a released chart";
                return Some((name, ValueError::new(message).with_hint(hint)));
            }
        }
    }
    None
}

/// Returns the group and kind of each custom resource without a namespace that the charts define.
fn cluster_scoped_kinds<'a>(charts: &[&'a Chart]) -> Vec<(String, &'a Value)> {
    let objects = charts.iter().flat_map(|chart| &chart.content.objects);
    objects
        .filter(|object| object.body["kind"] == "CustomResourceDefinition")
        .map(|object| &object.body["spec"])
        .filter(|spec| spec["scope"] == "Cluster")
        .filter_map(|spec| Some((spec["group"].as_str()?.to_owned(), &spec["names"]["kind"])))
        .collect()
}

pub(crate) fn builtin_warning(chart: &Chart, config: &MachineConfig) -> Option<String> {
    let builtin: Vec<_> = addon_objects(config).iter().map(identity).collect();
    let objects = chart.content.objects.iter();
    let replaced: Vec<_> = objects
        .filter(|object| builtin.contains(&identity(&object.body)))
        .map(|object| object.id.as_str())
        .collect();
    (!replaced.is_empty()).then(|| {
        format!(
            "chart {} replaces the built-in {}; disable the built-in add-on, or rename the \
             chart's objects",
            chart.record.name,
            replaced.join(", ")
        )
    })
}

/// Returns the API group, and the kind with the namespace and name.
fn identity(body: &Value) -> (String, String) {
    let version = body["apiVersion"].as_str().unwrap_or_default();
    let (group, _) = version.split_once('/').unwrap_or_default();
    (group.to_owned(), format_kind_and_name(body))
}
