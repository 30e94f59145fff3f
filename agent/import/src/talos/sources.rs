//! Reads all Talos input files, and merges each document with its patches.

use std::collections::HashMap;

use machine_config::syntax::YamlNode;
use machine_config::{ValueError, foreign_files};

use super::super::documents::{already_imported_error, read_talos_documents};
use super::super::input::{InputValue, ValueOrigin};
use super::super::state::ImportState;
use super::super::{ImportError, ImportFinding, ImportedConfig, InputFile};
use super::documents::TalosDocuments;
use super::patches::{self, Patcher, UnmatchedDeletion};

/// Identifies a Talos document as (kind, name). Both are empty for the main config.
type DocumentId = (String, String);

/// Returns the patched main config, the other documents, and the deletions that refer to Talos
/// defaults.
pub(super) fn read_and_merge(
    sources: &[InputFile],
    state: &mut ImportState,
) -> (Option<InputValue>, TalosDocuments, Vec<UnmatchedDeletion>) {
    let mut files = Vec::new();
    for (index, source) in sources.iter().enumerate() {
        let mut items = read_talos_documents(source, state);
        for item in &mut items {
            patches::encode_file_in_line_numbers(&mut item.node, index + 1);
            item.origin = item.origin.with_path(
                &machine_config::syntax::DocumentPath::root(),
                item.node.place,
            );
        }
        files.push(items);
    }
    // Move the complete config to the front, because a patch may be listed before it.
    let whole = |items: &Vec<InputValue>| items.iter().any(|item| is_complete_config(&item.node));
    if let Some(index) = files.iter().position(whole) {
        files[..=index].rotate_right(1);
    }
    let mut indexes: HashMap<DocumentId, usize> = HashMap::new();
    let mut all: Vec<(DocumentId, Option<InputValue>)> = Vec::new();
    let mut deletions = Vec::new();
    for item in files.into_iter().flatten() {
        let Some(identity) = document_id(&item, state) else {
            continue;
        };
        let index = *indexes.entry(identity.clone()).or_insert(all.len());
        if index == all.len() {
            all.push((identity.clone(), None));
        }
        let before = all[index].1.take();
        if let Some(before) = &before
            && is_complete_config(&before.node)
            && is_complete_config(&item.node)
        {
            let error =
                ValueError::new("the input has more than one complete Talos machine config")
                    .with_hint("import one machine at a time");
            state.record_error(&item.origin, error);
        }
        let origin = before
            .as_ref()
            .map_or(&item.origin, |before| &before.origin)
            .clone();
        let mut patcher = Patcher {
            kind: &identity.0,
            origin: &origin,
            deletions: &mut deletions,
            state: &mut *state,
        };
        let node = patcher.apply(before.map(|before| before.node), item.node);
        all[index].1 = node.map(|node| InputValue { origin, node });
    }
    let (mut config, mut documents) = (None, TalosDocuments::default());
    for ((kind, _), item) in all {
        match (kind.as_str(), item) {
            (_, None) => {}
            ("", item) => config = item,
            (_, Some(item)) => documents.push(item),
        }
    }
    if config.is_none() && state.problems.is_empty() {
        let error = ValueError::new("the input contains no Talos machine config");
        state.record_error(
            &ValueOrigin::Implicit(""),
            error.with_hint(
                "also pass the file that has machine: and cluster:, together with any patches",
            ),
        );
    }
    (config, documents, deletions)
}

/// Returns the document's kind and name. Records an error and returns `None` if it is not a Talos
/// document.
fn document_id(item: &InputValue, state: &mut ImportState) -> Option<DocumentId> {
    let text = |key| item.node.get(key).and_then(YamlNode::text);
    let has = |key| item.node.get(key).is_some();
    let version = text("apiVersion");
    let others = ["trustdinfo", "sops", "talosVersion"]
        .iter()
        .any(|key| has(key));
    if version.is_none() && (has("machine") || has("cluster")) && !others {
        return Some(DocumentId::default());
    }
    if let (Some("v1alpha1"), Some(kind), false) = (version, text("kind"), others) {
        let name = text("name").unwrap_or_default();
        return Some((kind.to_owned(), name.to_owned()));
    }
    let error = match version {
        Some(machine_config::syntax::API_VERSION) => already_imported_error(),
        _ if is_json_patch(&item.node) => {
            ValueError::new("the document is a JSON patch, which cannot be imported").with_hint(
                "apply it first with talosctl machineconfig patch CONFIG --patch @FILE, or \
                 rewrite it as a strategic merge patch",
            )
        }
        _ => foreign_files::foreign_document_error(&item.node).unwrap_or_else(|| {
            let error = ValueError::new("the document is not a Talos machine config");
            error.with_hint("pass a Talos machine config, which has the keys machine: and cluster:")
        }),
    };
    state.record_error(&item.origin, error);
    None
}

/// Whether a document is a complete machine config instead of a patch.
fn is_complete_config(node: &YamlNode) -> bool {
    let machine = node.get("machine").filter(|_| node.get("kind").is_none());
    let has = |key| machine.and_then(|machine| machine.get(key)).is_some();
    let endpoint = node.get("cluster").and_then(|one| one.get("controlPlane"));
    has("type") && (has("token") || endpoint.is_some())
}

fn is_json_patch(node: &YamlNode) -> bool {
    let first = node.list_entries().first();
    first.is_some_and(|entry| entry.get("op").is_some() && entry.get("path").is_some())
}

/// Decodes the line number of each finding, and sets the name of the file that it refers to.
pub(super) fn resolve_finding_locations(
    result: Result<ImportedConfig, ImportError>,
    sources: &[InputFile],
) -> Result<ImportedConfig, ImportError> {
    match result {
        Ok(mut result) => {
            resolve_locations(&mut result.skipped, sources);
            resolve_locations(&mut result.notes, sources);
            Ok(result)
        }
        Err(mut error) => {
            resolve_locations(&mut error.problems, sources);
            Err(error)
        }
    }
}

/// Like [`resolve_finding_locations`], for one list of findings.
pub(super) fn resolve_locations(findings: &mut [ImportFinding], sources: &[InputFile]) {
    for finding in findings.iter_mut() {
        let (file, line) = patches::decode_file_and_line_number(finding.problem.line);
        finding.problem.line = line;
        let source = file.checked_sub(1).and_then(|index| sources.get(index));
        if let Some(source) = source {
            finding.file.clone_from(&source.name);
        }
    }
    findings.sort();
}
