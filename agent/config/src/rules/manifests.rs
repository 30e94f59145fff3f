//! Validates the inline Kubernetes manifests in a config.

use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::yaml::{self, Node};

/// Checks that each manifest is valid YAML and that each object has `apiVersion`, `kind` and a
/// name. The API server validates the rest.
pub(super) fn judge(manifests: &[String], at: &Path, report: &mut Report<'_>) {
    for (index, manifest) in manifests.iter().enumerate() {
        let at = at.index(index);
        if !report.sound(&at) {
            continue;
        }
        for fault in faults(manifest) {
            report.value(&at, fault);
        }
    }
}

fn faults(manifest: &str) -> Vec<Fault> {
    let mut problems = Vec::new();
    let objects = yaml::parse(manifest, &mut problems);
    if let Some(problem) = problems.into_iter().next() {
        let message = format!("line {} of the manifest: {}", problem.line, problem.message);
        return vec![Fault {
            message,
            hint: problem.hint,
            conflicts_with_pod_subnet: false,
        }];
    }
    let objects: Vec<Node> = objects
        .into_iter()
        .filter(|object| !object.is_nothing())
        .collect();
    if objects.is_empty() {
        return vec![Fault::new("the manifest contains no objects").hint("write the manifest's YAML as a block after \"|\"")];
    }
    if let [one] = objects.as_slice()
        && let Some(text) = one.text()
    {
        return vec![no_manifest(text)];
    }
    objects
        .iter()
        .filter_map(|object| nameless(object).err())
        .collect()
}

/// Returns the error for a string in place of a manifest. Many tools accept a URL or file name
/// here, but machines never fetch manifests.
fn no_manifest(text: &str) -> Fault {
    let ends = [".yaml", ".yml", ".json"]
        .iter()
        .any(|end| text.ends_with(end));
    let what = if text.contains("://") {
        "is a URL, not a manifest"
    } else if ends {
        "is a file name, not a manifest"
    } else {
        "is plain text, not a manifest"
    };
    Fault::new(what)
        .hint("write the manifest's YAML as a block after |, or embed a file with machinectl gen config --manifest FILE")
}

fn nameless(object: &Node) -> Result<(), Fault> {
    let line = object.place.line;
    let says = |node: Option<&Node>| {
        node.is_some_and(|node| !node.is_nothing() && node.text().is_some_and(|t| !t.is_empty()))
    };
    let missing = if !says(object.get("apiVersion")) {
        "apiVersion"
    } else if !says(object.get("kind")) {
        "kind"
    } else if !says(
        object
            .get("metadata")
            .and_then(|metadata| metadata.get("name")),
    ) {
        "metadata.name"
    } else {
        return Ok(());
    };
    Err(Fault::new(format!(
        "the object on line {line} of the manifest has no {missing}"
    ))
    .hint("every object needs apiVersion, kind and metadata.name"))
}

/// Whether a manifest defines the cluster DNS Service, `kube-system/kube-dns`.
pub(super) fn brings_dns(manifest: &str) -> bool {
    let objects = yaml::parse(manifest, &mut Vec::new());
    objects.iter().any(|object| {
        let metadata = |key| {
            object
                .get("metadata")
                .and_then(|metadata| metadata.get(key))
        };
        object.get("kind").and_then(Node::text) == Some("Service")
            && metadata("namespace").and_then(Node::text) == Some("kube-system")
            && metadata("name").and_then(Node::text) == Some("kube-dns")
    })
}

/// Whether a manifest contains a Secret, so that it must be redacted.
pub(crate) fn holds_secret(manifest: &str) -> bool {
    let objects = yaml::parse(manifest, &mut Vec::new());
    objects
        .iter()
        .any(|object| object.get("kind").and_then(Node::text) == Some("Secret"))
}
