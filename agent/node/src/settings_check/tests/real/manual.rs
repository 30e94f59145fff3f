//! Checks the component settings in the manual's YAML examples.

use std::path::{Path, PathBuf};

use machine_plan::render::settings_check::CheckFindings;
use serde_json::Value;

use super::{Image, in_section};
use crate::testing::cluster::cluster;

const SECTIONS: [&str; 6] = [
    "machine.kubelet",
    "cluster.apiServer",
    "cluster.controllerManager",
    "cluster.scheduler",
    "cluster.etcd",
    "cluster.proxy",
];

/// The fields of these sections that depend on the rest of an example, and that no binary checks.
const OTHER_FIELDS: [&str; 5] = ["members", "external", "endpoints", "backup", "backups"];

/// How the manual abbreviates a certificate.
const CERTIFICATE: &str = "\"-----BEGIN CERTIFICATE-----…\"";

fn pages_in(folder: &Path) -> Vec<PathBuf> {
    let paths = folder
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| match path.extension() {
            _ if path.is_dir() => pages_in(&path),
            Some(extension) if extension == "md" => vec![path],
            _ => Vec::new(),
        })
        .collect()
}

/// Returns a patch for each component section, at any depth of an example.
fn component_patches(example: &Value) -> Vec<Value> {
    let own = SECTIONS.iter().filter_map(|section| {
        let pointer = format!("/{}", section.replace('.', "/"));
        let mut settings = example.pointer(&pointer)?.as_object()?.clone();
        settings.retain(|name, _| !OTHER_FIELDS.contains(&name.as_str()));
        Some(in_section(section, &settings.into()))
    });
    let children: Vec<_> = match example {
        Value::Object(fields) => fields.values().collect(),
        Value::Array(items) => items.iter().collect(),
        _ => Vec::new(),
    };
    own.chain(children.into_iter().flat_map(component_patches))
        .collect()
}

#[test]
fn components_accept_every_example_in_the_manual() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let certificate = Value::from(cluster().authority.certificate_pem()).to_string();
    let (image, mut checked) = (Image::new(), 0);
    for page in [pages_in(&root.join("docs")), vec![root.join("README.md")]].concat() {
        let text = std::fs::read_to_string(&page).unwrap();
        let blocks = text.split("```yaml\n").skip(1);
        let blocks = blocks.map(|rest| rest.split("```").next().unwrap());
        for block in blocks.filter(|block| block.contains("machine:") || block.contains("cluster:"))
        {
            let block = block.replace(CERTIFICATE, &certificate);
            let documents: Vec<Value> = serde_saphyr::from_multiple(&block)
                .unwrap_or_else(|error| panic!("{}: {error}", page.display()));
            let patches = component_patches(&documents.into());
            if !patches.is_empty() && !image.checks(&patches).is_empty() {
                let found = image.findings(&patches);
                assert_eq!(found, CheckFindings::default(), "{}", page.display());
                checked += 1;
            }
        }
    }
    assert!(
        checked >= 10,
        "only {checked} examples have component settings"
    );
}
