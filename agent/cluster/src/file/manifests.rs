//! Converts a manifest that `kubectl` accepts to the form that machines accept.

use machine_config::ValueError;
use machine_config::path::DocumentPath;
use machine_config::unusable_content::{SOPS_VALUE_PREFIX, ciphertext_error};
use machine_config::yaml::{self, YamlNode};

use super::render::write;

/// Expands the aliases and lists in the manifest file `name`. A manifest that has neither keeps
/// its text, so that the machines' configs do not change.
pub(super) fn normalize(name: &str, text: String) -> Result<String, ValueError> {
    let mut problems = Vec::new();
    let documents = yaml::parse_expanding_aliases(&text, &mut problems);
    if let Some(problem) = problems.first() {
        let message = format!("line {} of {name}: {}", problem.line, problem.message);
        return Err(ValueError {
            hint: problem.hint.clone(),
            ..ValueError::new(message)
        });
    }
    let (mut objects, mut errors) = (Vec::new(), Vec::new());
    for document in &documents {
        document.visit_texts(&DocumentPath::root(), &mut |_, _, value| {
            if value.trim_start().starts_with(SOPS_VALUE_PREFIX) {
                errors.extend(ciphertext_error(name, value));
            }
        });
        collect_objects(document, &mut objects);
    }
    if let Some(error) = errors.pop() {
        return Err(error);
    }
    // This parser reports anchors and aliases, as a machine would.
    yaml::parse(&text, &mut problems);
    if problems.is_empty() && !documents.iter().any(is_list) {
        return Ok(text);
    }
    if let Some(object) = objects.iter().find(|object| object.get("kind").is_none()) {
        let message = format!(
            "the object on line {} of {name} has no kind",
            object.place.line
        );
        return Err(ValueError::new(message).with_hint(MANIFEST_HINT));
    }
    let texts: Vec<_> = objects.into_iter().map(write).collect();
    Ok(texts.join("---\n"))
}

/// Returns a warning if a value is ciphertext, which a workload may be meant to decrypt.
pub(super) fn ciphertext_warning(name: &str, text: &str) -> Option<String> {
    let mut errors = Vec::new();
    for document in &yaml::parse_expanding_aliases(text, &mut Vec::new()) {
        document.visit_texts(&DocumentPath::root(), &mut |_, _, value| {
            errors.extend(ciphertext_error(name, value));
        });
    }
    errors.pop().map(|error| error.message)
}

pub(super) const MANIFEST_HINT: &str =
    "a file in manifests must contain Kubernetes objects with apiVersion, kind and metadata.name";

fn collect_objects<'n>(node: &'n YamlNode, objects: &mut Vec<&'n YamlNode>) {
    match node.get("items").filter(|_| is_list(node)) {
        Some(items) => {
            for item in items.list_entries() {
                collect_objects(item, objects);
            }
        }
        None if node.is_null() => {}
        None => objects.push(node),
    }
}

/// A custom resource's kind may end in `List` too, but such a resource has a name.
fn is_list(node: &YamlNode) -> bool {
    let kind = node
        .get("kind")
        .and_then(YamlNode::text)
        .unwrap_or_default();
    let name = node
        .get("metadata")
        .and_then(|metadata| metadata.get("name"));
    node.get("items").is_some() && (kind == "List" || (kind.ends_with("List") && name.is_none()))
}
