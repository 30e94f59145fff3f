//! Merges a base config and the user's patch files into a generated config.

use machine_pki::Secret;

use super::{ClusterDescription, GenerateError, NodeDescription};
use crate::merge::{field, fill, overlay, retain};
use crate::path::Path;
use crate::problem::{Fault, Problem, Problems};
use crate::write::Writer;
use crate::yaml::{self, Body, Node, Place};

/// A partial `MachineConfig` that is merged into generated configs.
#[derive(Debug, Clone, PartialEq)]
pub struct Patch {
    /// The patch's name in error messages, usually a file name.
    pub name: String,
    /// The patch's YAML. Mappings are merged, `null` removes a field, and any other value replaces
    /// the existing one.
    pub text: Secret,
    /// The hostname or role to which the patch applies. `None` applies it to all machines.
    pub whom: Option<String>,
}

impl Patch {
    fn is_for(&self, node: &NodeDescription) -> bool {
        let whom = self.whom.as_deref();
        whom.is_none_or(|whom| whom == node.hostname || whom == node.role.as_str())
    }
}

/// The `machine` fields that are inherited from the base config, because they are usually the same
/// on all machines.
const SHARED: [&str; 3] = ["nodeAddress", "certSANs", "containerd"];

/// Returns the config's text after merging in the base config and the machine's patches.
pub(super) fn patched(
    config: String,
    cluster: &ClusterDescription,
    node: &NodeDescription,
) -> Result<String, GenerateError> {
    let mut patches = cluster
        .patches
        .iter()
        .filter(|patch| patch.is_for(node))
        .peekable();
    if cluster.like.is_none() && patches.peek().is_none() {
        return Ok(config);
    }
    let mut document = root("the generated config", &config)?;
    if let Some(like) = &cluster.like {
        let mut like = first("the cluster's existing config", like.expose())?;
        if let Some(machine) = field(&mut like, "machine") {
            retain(machine, |key| SHARED.contains(&key));
        }
        retain(&mut like, |key| matches!(key, "machine" | "cluster"));
        fill(&mut document, like);
    }
    for patch in patches {
        // A templated patch may be empty.
        if !parsed(&patch.name, patch.text.expose())?.is_empty() {
            overlay(&mut document, root(&patch.name, patch.text.expose())?);
        }
    }
    let mut out = Writer::empty();
    out.node(&document);
    Ok(out.finish())
}

/// Prefixes each problem that a patch caused with the patch's file name, line and column.
pub(super) fn placed(
    problems: Problems,
    cluster: &ClusterDescription,
    node: &NodeDescription,
) -> Problems {
    let mut places = Vec::new();
    for patch in cluster.patches.iter().filter(|patch| patch.is_for(node)) {
        if let Ok(root) = root(&patch.name, patch.text.expose()) {
            collect(&root, &Path::root(), &patch.name, &mut places);
        }
    }
    problems.told_by(|problem| {
        // If no patch sets the field, use its closest parent. Among equal matches, the last patch
        // wins.
        let around = |path: &str| match problem.path.strip_prefix(path) {
            Some("") => true,
            Some(rest) => rest.starts_with(['.', '[']) && !matches!(path, "machine" | "cluster"),
            None => false,
        };
        let found = places.iter().filter(|(path, _)| around(path));
        let Some((_, spot)) = found.max_by_key(|(path, _)| path.len()) else {
            return;
        };
        problem.path = format!("{spot} {}", problem.path);
    })
}

fn collect(node: &Node, path: &Path, name: &str, places: &mut Vec<(String, String)>) {
    let spot = format!("{name}:{}:{}", node.place.line, node.place.column);
    places.push((path.to_string(), spot));
    match &node.body {
        Body::Map(entries) => {
            for (key, child) in entries {
                let path = path.key(key.text.as_deref().unwrap_or_default());
                collect(child, &path, name, places);
            }
        }
        Body::List(entries) => {
            for (index, child) in entries.iter().enumerate() {
                collect(child, &path.index(index), name, places);
            }
        }
        _ => {}
    }
}

fn parsed(name: &str, text: &str) -> Result<Vec<Node>, GenerateError> {
    let mut problems = Vec::new();
    let mut roots = yaml::parse(text, &mut problems);
    roots.retain(|root| !root.is_nothing());
    if problems.is_empty() {
        Ok(roots)
    } else {
        Err(refused(name, Problems::new(problems, 0)))
    }
}

fn refused(name: &str, problems: Problems) -> GenerateError {
    GenerateError::Patch {
        name: name.to_owned(),
        problems,
    }
}

/// Returns the first document that has a `machine` section. A machine's file may also contain its
/// secrets.
fn first(name: &str, text: &str) -> Result<Node, GenerateError> {
    let mut roots = parsed(name, text)?;
    let own = |root: &Node| root.get("machine").is_some();
    match roots.iter().position(own) {
        Some(index) => Ok(roots.swap_remove(index)),
        None => Err(no_mapping(name)),
    }
}

fn root(name: &str, text: &str) -> Result<Node, GenerateError> {
    let mut roots = parsed(name, text)?;
    match (roots.pop(), roots.is_empty()) {
        (Some(root), true) if matches!(root.body, Body::Map(_)) => match directive(&root) {
            Some(place) => {
                let fault = Fault::new("this Kubernetes and Talos patch directive is not supported")
                    .hint("use null to remove a field; any value other than a mapping replaces the existing value");
                Err(one(name, place, DIRECTIVE, fault))
            }
            None => Ok(root),
        },
        (Some(root), true) if root.entries().iter().any(|entry| entry.get("op").is_some()) => {
            let fault = Fault::new("the file is a JSON patch (RFC 6902), which is not supported")
                .hint("write the part of the config that changes, such as cluster: {name: test}; null removes a field");
            Err(one(name, root.place, "", fault))
        }
        _ => Err(no_mapping(name)),
    }
}

/// The key of a strategic merge patch directive, which is not supported.
const DIRECTIVE: &str = "$patch";

fn directive(node: &Node) -> Option<Place> {
    match &node.body {
        Body::Map(entries) => entries.iter().find_map(|(key, child)| {
            let own = key.text.as_deref() == Some(DIRECTIVE);
            own.then_some(key.place).or_else(|| directive(child))
        }),
        Body::List(entries) => entries.iter().find_map(directive),
        _ => None,
    }
}

fn no_mapping(name: &str) -> GenerateError {
    let fault = Fault::new("the file must contain exactly one YAML mapping")
        .hint("write machine: or cluster:, with the fields to change below it");
    one(name, Place { line: 1, column: 1 }, "", fault)
}

fn one(name: &str, place: Place, path: &str, fault: Fault) -> GenerateError {
    let problem = Problem {
        line: place.line,
        column: place.column,
        path: path.to_owned(),
        message: fault.message,
        hint: fault.hint,
        conflicts_with_pod_subnet: false,
    };
    refused(name, Problems::new(vec![problem], 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(base: &str, patch: &str) -> String {
        let mut base = root("a", base).unwrap();
        overlay(&mut base, root("b", patch).unwrap());
        let mut out = Writer::empty();
        out.node(&base);
        out.finish()
    }

    #[test]
    fn a_patch_merges_mappings_and_replaces_the_rest() {
        let base = "one:\n  two: 1.20\n  list: [x, y]\nword: \"no\"\n";
        assert_eq!(
            merged(base, "one: {list: [zz], more: {flag: true}}\nword: null\n"),
            "one:\n  two: 1.20\n  list:\n    - zz\n  more:\n    flag: true\n"
        );
        assert_eq!(merged(base, "one: 1\n"), "one: 1\nword: \"no\"\n");
        let deletes = root("c", "a:\n  b: {$patch: delete}\n").unwrap_err();
        assert!(
            deletes
                .to_string()
                .contains("2:7 $patch: this Kubernetes and Talos patch directive is not supported"),
            "{deletes}"
        );
        let json = root("c", "- {op: replace, path: /cluster/name, value: a}\n");
        assert!(json.unwrap_err().to_string().contains("is a JSON patch"));
        assert!(root("c", "- a\n").is_err() && root("c", "a: 1\n---\nb: 1\n").is_err());
    }

    #[test]
    fn what_is_missing_is_filled_in_and_nothing_else() {
        let mut base = root("a", "one: {two: 1}\n").unwrap();
        fill(
            &mut base,
            root("b", "one: {two: 2, three: 3}\nfour: [4]\n").unwrap(),
        );
        let mut out = Writer::empty();
        out.node(&base);
        assert_eq!(out.finish(), "one:\n  two: 1\n  three: 3\nfour:\n  - 4\n");
    }
}
