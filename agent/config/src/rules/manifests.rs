//! Validates the inline Kubernetes manifests in a config.

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::yaml::{self, YamlNode};

/// Checks that each manifest is valid YAML and that each object has `apiVersion`, `kind` and a
/// name. The API server validates the rest.
pub(super) fn validate(manifests: &[String], at: &DocumentPath, report: &mut ProblemReport<'_>) {
    for (index, manifest) in manifests.iter().enumerate() {
        let at = at.index(index);
        if !report.is_path_valid(&at) {
            continue;
        }
        for error in manifest_errors(manifest) {
            report.reject_value(&at, error);
        }
    }
}

fn manifest_errors(manifest: &str) -> Vec<ValueError> {
    let mut problems = Vec::new();
    let objects = yaml::parse(manifest, &mut problems);
    if let Some(problem) = problems.into_iter().next() {
        let message = format!("line {} of the manifest: {}", problem.line, problem.message);
        return vec![ValueError {
            message,
            hint: problem.hint,
            conflicts_with_pod_subnet: false,
        }];
    }
    let objects: Vec<YamlNode> = objects
        .into_iter()
        .filter(|object| !object.is_null())
        .collect();
    if objects.is_empty() {
        return vec![
            ValueError::new("the manifest contains no objects")
                .with_hint("write the manifest's YAML as a block after \"|\""),
        ];
    }
    if let [only] = objects.as_slice()
        && let Some(text) = only.text()
    {
        return vec![not_a_manifest_error(text)];
    }
    objects
        .iter()
        .filter_map(|object| check_required_fields(object).err())
        .collect()
}

/// Returns the error for a string in place of a manifest. Many tools accept a URL or file name
/// here, but machines never fetch manifests.
fn not_a_manifest_error(text: &str) -> ValueError {
    let is_file_name = [".yaml", ".yml", ".json"]
        .iter()
        .any(|end| text.ends_with(end));
    let message = if text.contains("://") {
        "is a URL, not a manifest"
    } else if is_file_name {
        "is a file name, not a manifest"
    } else {
        "is plain text, not a manifest"
    };
    ValueError::new(message).with_hint(
        "write the manifest's YAML as a block after |, or embed a file with machinectl gen config \
         --manifest FILE",
    )
}

fn check_required_fields(object: &YamlNode) -> Result<(), ValueError> {
    let line = object.place.line;
    let is_set = |node: Option<&YamlNode>| {
        node.is_some_and(|node| !node.is_null() && node.text().is_some_and(|t| !t.is_empty()))
    };
    let missing = if !is_set(object.get("apiVersion")) {
        "apiVersion"
    } else if !is_set(object.get("kind")) {
        "kind"
    } else if !is_set(
        object
            .get("metadata")
            .and_then(|metadata| metadata.get("name")),
    ) {
        "metadata.name"
    } else {
        return Ok(());
    };
    Err(ValueError::new(format!(
        "the object on line {line} of the manifest has no {missing}"
    ))
    .with_hint("every object in a manifest needs apiVersion, kind and metadata.name"))
}

/// Whether a manifest defines the cluster DNS Service, `kube-system/kube-dns`.
pub(super) fn defines_dns_service(manifest: &str) -> bool {
    let objects = yaml::parse(manifest, &mut Vec::new());
    objects.iter().any(|object| {
        let metadata = |key| {
            object
                .get("metadata")
                .and_then(|metadata| metadata.get(key))
        };
        object.get("kind").and_then(YamlNode::text) == Some("Service")
            && metadata("namespace").and_then(YamlNode::text) == Some("kube-system")
            && metadata("name").and_then(YamlNode::text) == Some("kube-dns")
    })
}

/// Whether a manifest contains a Secret, so that it must be redacted.
pub(crate) fn contains_secret(manifest: &str) -> bool {
    let objects = yaml::parse(manifest, &mut Vec::new());
    objects
        .iter()
        .any(|object| object.get("kind").and_then(YamlNode::text) == Some("Secret"))
}
