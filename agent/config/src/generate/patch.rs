//! Merges a base config and the user's patch files into a generated config.

use machine_pki::Secret;

use super::{ClusterGenerationInput, GenerateError, NodeHostnameAndRole};
use crate::merge::{apply_merge_patch, field_mut, fill_missing_fields, retain_fields};
use crate::merge_warnings::{MergeChecker, mark_missing_values};
use crate::path::DocumentPath;
use crate::problem::{ConfigValidationError, ConfigValidationErrors, ValueError};
use crate::unusable_content::{find_unusable_value, git_leftover_error};
use crate::write::YamlWriter;
use crate::yaml::{self, SourcePosition, YamlNode, YamlValue};

/// A partial `MachineConfig` that is merged into generated configs.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigPatch {
    /// The patch's name in error messages, usually a file name.
    pub name: String,
    /// The patch's YAML. Mappings are merged, `null` removes a field, and any other value replaces
    /// the existing one.
    pub text: Secret,
    /// The hostname or role to which the patch applies. `None` applies it to all machines.
    pub target: Option<String>,
}

impl ConfigPatch {
    fn applies_to(&self, node: &NodeHostnameAndRole) -> bool {
        let target = self.target.as_deref();
        target.is_none_or(|target| target == node.hostname || target == node.role.as_str())
    }
}

/// The `machine` fields that are inherited from the base config, because they are usually the same
/// on all machines.
const INHERITED_MACHINE_FIELDS: [&str; 4] = ["encryption", "nodeAddress", "certSANs", "containerd"];

/// The size of each patch's range of line numbers. A value keeps its position when it is merged, so
/// the line number identifies its patch.
const LINES_PER_PATCH: usize = 1 << 25;

/// Returns the config's text after merging in the base config and the machine's patches. Adds a
/// warning for each setting that a patch probably removes by accident.
pub(super) fn apply_patches(
    config: String,
    cluster: &ClusterGenerationInput,
    node: &NodeHostnameAndRole,
    warnings: &mut Vec<String>,
) -> Result<String, GenerateError> {
    let patches = cluster.patches.iter().enumerate();
    let mut patches = patches
        .filter(|(_, patch)| patch.applies_to(node))
        .peekable();
    if cluster.base_config.is_none() && patches.peek().is_none() {
        return Ok(config);
    }
    let mut document = parse_single_mapping("the generated config", &config)?;
    if let Some(base) = &cluster.base_config {
        let mut base = parse_machine_document("the cluster's existing config", base.expose())?;
        if let Some(machine) = field_mut(&mut base, "machine") {
            retain_fields(machine, |key| INHERITED_MACHINE_FIELDS.contains(&key));
        }
        retain_fields(&mut base, |key| matches!(key, "machine" | "cluster"));
        fill_missing_fields(&mut document, base);
    }
    let mut checker = MergeChecker {
        locate: &|place| {
            let patch = cluster
                .patches
                .get((place.line / LINES_PER_PATCH).checked_sub(1)?)?;
            Some(format!("{}:{}", patch.name, place.line % LINES_PER_PATCH))
        },
        generated: "the command line or the existing config",
        warnings,
    };
    for (index, patch) in patches {
        // A templated patch may be empty.
        if !parse_documents(&patch.name, patch.text.expose())?.is_empty() {
            let mut root = parse_single_mapping(&patch.name, patch.text.expose())?;
            if let Some((place, path, error)) = find_unusable_value(&root) {
                return Err(patch_error_at(&patch.name, place, &path.to_string(), error));
            }
            mark_missing_values(&mut root, patch.text.expose());
            root.shift_lines((index + 1) * LINES_PER_PATCH);
            checker.check(&document, &root);
            apply_merge_patch(&mut document, root);
        }
    }
    let mut out = YamlWriter::empty();
    out.write_document(&document);
    Ok(out.finish())
}

/// Prefixes each problem that a patch caused with the patch's file name, line and column.
pub(super) fn add_patch_positions_to_problems(
    problems: ConfigValidationErrors,
    cluster: &ClusterGenerationInput,
    node: &NodeHostnameAndRole,
) -> ConfigValidationErrors {
    let mut positions = Vec::new();
    for patch in cluster
        .patches
        .iter()
        .filter(|patch| patch.applies_to(node))
    {
        if let Ok(root) = parse_single_mapping(&patch.name, patch.text.expose()) {
            collect_positions(&root, &DocumentPath::root(), &patch.name, &mut positions);
        }
    }
    problems.edit_each_error(|problem| {
        // If no patch sets the field, use its closest parent. Among equal matches, the last patch
        // wins.
        let covers_problem = |path: &str| match problem.path.strip_prefix(path) {
            Some("") => true,
            Some(rest) => rest.starts_with(['.', '[']) && !matches!(path, "machine" | "cluster"),
            None => false,
        };
        let found = positions.iter().filter(|(path, _)| covers_problem(path));
        let Some((_, location)) = found.max_by_key(|(path, _)| path.len()) else {
            return;
        };
        problem.path = format!("{location} {}", problem.path);
    })
}

fn collect_positions(
    node: &YamlNode,
    path: &DocumentPath,
    name: &str,
    positions: &mut Vec<(String, String)>,
) {
    let location = format!("{name}:{}:{}", node.place.line, node.place.column);
    positions.push((path.to_string(), location));
    match &node.body {
        YamlValue::Map(entries) => {
            for (key, child) in entries {
                let path = path.key(key.text.as_deref().unwrap_or_default());
                collect_positions(child, &path, name, positions);
            }
        }
        YamlValue::List(entries) => {
            for (index, child) in entries.iter().enumerate() {
                collect_positions(child, &path.index(index), name, positions);
            }
        }
        _ => {}
    }
}

fn parse_documents(name: &str, text: &str) -> Result<Vec<YamlNode>, GenerateError> {
    if let Some(error) = git_leftover_error("the file", text) {
        let start = SourcePosition { line: 1, column: 1 };
        return Err(patch_error_at(name, start, "", error));
    }
    let mut problems = Vec::new();
    let mut roots = yaml::parse(text, &mut problems);
    roots.retain(|root| !root.is_null());
    if problems.is_empty() {
        Ok(roots)
    } else {
        Err(patch_error(name, ConfigValidationErrors::new(problems, 0)))
    }
}

fn patch_error(name: &str, problems: ConfigValidationErrors) -> GenerateError {
    GenerateError::InvalidPatch {
        name: name.to_owned(),
        problems,
    }
}

/// Returns the first document that has a `machine` section. A machine's file may also contain its
/// secrets.
fn parse_machine_document(name: &str, text: &str) -> Result<YamlNode, GenerateError> {
    let mut roots = parse_documents(name, text)?;
    let own = |root: &YamlNode| root.get("machine").is_some();
    match roots.iter().position(own) {
        Some(index) => Ok(roots.swap_remove(index)),
        None => Err(not_a_mapping_error(name)),
    }
}

fn parse_single_mapping(name: &str, text: &str) -> Result<YamlNode, GenerateError> {
    let mut roots = parse_documents(name, text)?;
    let (Some(root), true) = (roots.pop(), roots.is_empty()) else {
        return Err(not_a_mapping_error(name));
    };
    let is_mapping = matches!(root.body, YamlValue::Map(_));
    match check_patch_syntax(&root) {
        Ok(()) if is_mapping => Ok(root),
        Ok(()) => Err(not_a_mapping_error(name)),
        Err((place, error)) => {
            let path = if is_mapping { PATCH_DIRECTIVE } else { "" };
            Err(patch_error_at(name, place, path, error))
        }
    }
}

/// Refuses the patch formats of other tools: strategic merge directives and JSON patches.
pub fn check_patch_syntax(root: &YamlNode) -> Result<(), (SourcePosition, ValueError)> {
    if matches!(root.body, YamlValue::Map(_))
        && let Some(place) = find_directive(root)
    {
        let error = ValueError::new("this Kubernetes and Talos patch directive is not supported")
            .with_hint(
                "in a config patch, use null to remove a field; any value other than a mapping \
                 replaces the existing value",
            );
        return Err((place, error));
    }
    if root
        .list_entries()
        .iter()
        .any(|entry| entry.get("op").is_some())
    {
        let error = ValueError::new("the file is a JSON patch (RFC 6902), which is not supported")
            .with_hint(
                "write the patch as the part of the config that changes, such as cluster: {name: \
                 test}; null removes a field",
            );
        return Err((root.place, error));
    }
    Ok(())
}

/// The key of a strategic merge patch directive, which is not supported.
const PATCH_DIRECTIVE: &str = "$patch";

fn find_directive(node: &YamlNode) -> Option<SourcePosition> {
    match &node.body {
        YamlValue::Map(entries) => entries.iter().find_map(|(key, child)| {
            let own = key.text.as_deref() == Some(PATCH_DIRECTIVE);
            own.then_some(key.place).or_else(|| find_directive(child))
        }),
        YamlValue::List(entries) => entries.iter().find_map(find_directive),
        _ => None,
    }
}

fn not_a_mapping_error(name: &str) -> GenerateError {
    let error = ValueError::new(
        "a config patch or base config must contain exactly one YAML mapping with MachineConfig \
         fields",
    )
    .with_hint(
        "start the config patch with machine: or cluster:, with the fields to change below it",
    );
    patch_error_at(name, SourcePosition { line: 1, column: 1 }, "", error)
}

fn patch_error_at(
    name: &str,
    place: SourcePosition,
    path: &str,
    error: ValueError,
) -> GenerateError {
    let problem = ConfigValidationError {
        line: place.line,
        column: place.column,
        path: path.to_owned(),
        message: error.message,
        hint: error.hint,
        conflicts_with_pod_subnet: false,
    };
    patch_error(name, ConfigValidationErrors::new(vec![problem], 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(base: &str, patch: &str) -> String {
        let mut base = parse_single_mapping("a", base).unwrap();
        apply_merge_patch(&mut base, parse_single_mapping("b", patch).unwrap());
        let mut out = YamlWriter::empty();
        out.write_document(&base);
        out.finish()
    }

    #[test]
    fn patch_merges_mappings_and_replaces_other_values() {
        let base = "one:\n  two: 1.20\n  list: [x, y]\nword: \"no\"\n";
        assert_eq!(
            merged(base, "one: {list: [zz], more: {flag: true}}\nword: null\n"),
            "one:\n  two: 1.20\n  list:\n    - zz\n  more:\n    flag: true\n"
        );
        assert_eq!(merged(base, "one: 1\n"), "one: 1\nword: \"no\"\n");
        let deletes = parse_single_mapping("c", "a:\n  b: {$patch: delete}\n").unwrap_err();
        assert!(
            deletes
                .to_string()
                .contains("2:7 $patch: this Kubernetes and Talos patch directive is not supported"),
            "{deletes}"
        );
        let json = parse_single_mapping("c", "- {op: replace, path: /cluster/name, value: a}\n");
        assert!(json.unwrap_err().to_string().contains("is a JSON patch"));
        assert!(
            parse_single_mapping("c", "- a\n").is_err()
                && parse_single_mapping("c", "a: 1\n---\nb: 1\n").is_err()
        );
    }

    #[test]
    fn fill_adds_missing_fields_and_keeps_existing_values() {
        let mut base = parse_single_mapping("a", "one: {two: 1}\n").unwrap();
        fill_missing_fields(
            &mut base,
            parse_single_mapping("b", "one: {two: 2, three: 3}\nfour: [4]\n").unwrap(),
        );
        let mut out = YamlWriter::empty();
        out.write_document(&base);
        assert_eq!(out.finish(), "one:\n  two: 1\n  three: 3\nfour:\n  - 4\n");
    }
}
