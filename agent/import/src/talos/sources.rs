//! Reads all Talos input files, and merges each document with its patches.

use std::collections::HashMap;

use machine_config::syntax::Node;
use machine_config::{Fault, foreign_files};

use super::super::account::Account;
use super::super::documents::{own, roots};
use super::super::input::{Item, Origin};
use super::super::{Finding, Imported, Refused, Source};
use super::documents::Documents;
use super::patches::{self, Gone, Patcher};

/// Identifies a Talos document as (kind, name). Both are empty for the main config.
type Identity = (String, String);

/// Returns the patched main config, the other documents, and the deletions that refer to Talos
/// defaults.
pub(super) fn sorted(
    sources: &[Source],
    account: &mut Account,
) -> (Option<Item>, Documents, Vec<Gone>) {
    let mut files = Vec::new();
    for (index, source) in sources.iter().enumerate() {
        let mut items = roots(source, account);
        for item in &mut items {
            patches::mark(&mut item.node, index + 1);
            item.origin = item
                .origin
                .elsewhere(&machine_config::syntax::Path::root(), item.node.place);
        }
        files.push(items);
    }
    // Move the complete config to the front, because a patch may be listed before it.
    let whole = |items: &Vec<Item>| items.iter().any(|item| is_whole(&item.node));
    if let Some(index) = files.iter().position(whole) {
        files[..=index].rotate_right(1);
    }
    let mut places: HashMap<Identity, usize> = HashMap::new();
    let mut all: Vec<(Identity, Option<Item>)> = Vec::new();
    let mut gone = Vec::new();
    for item in files.into_iter().flatten() {
        let Some(identity) = identity(&item, account) else {
            continue;
        };
        let index = *places.entry(identity.clone()).or_insert(all.len());
        if index == all.len() {
            all.push((identity.clone(), None));
        }
        let before = all[index].1.take();
        if let Some(before) = &before
            && is_whole(&before.node)
            && is_whole(&item.node)
        {
            let fault = Fault::new("the input has a second complete machine config").hint("import one machine at a time");
            account.refuse(&item.origin, fault);
        }
        let origin = before
            .as_ref()
            .map_or(&item.origin, |before| &before.origin)
            .clone();
        let mut patcher = Patcher {
            kind: &identity.0,
            origin: &origin,
            gone: &mut gone,
            account: &mut *account,
        };
        let node = patcher.document(before.map(|before| before.node), item.node);
        all[index].1 = node.map(|node| Item { origin, node });
    }
    let (mut config, mut documents) = (None, Documents::default());
    for ((kind, _), item) in all {
        match (kind.as_str(), item) {
            (_, None) => {}
            ("", item) => config = item,
            (_, Some(item)) => documents.push(item),
        }
    }
    if config.is_none() && account.problems.is_empty() {
        let fault = Fault::new("the input contains no Talos machine config");
        account.refuse(
            &Origin::Nowhere(""),
            fault.hint(
                "also pass the file that has machine: and cluster:, together with any patches",
            ),
        );
    }
    (config, documents, gone)
}

/// Returns the document's kind and name. Records an error and returns `None` if it is not a Talos
/// document.
fn identity(item: &Item, account: &mut Account) -> Option<Identity> {
    let text = |key| item.node.get(key).and_then(Node::text);
    let has = |key| item.node.get(key).is_some();
    let version = text("apiVersion");
    let others = ["trustdinfo", "sops", "talosVersion"]
        .iter()
        .any(|key| has(key));
    if version.is_none() && (has("machine") || has("cluster")) && !others {
        return Some(Identity::default());
    }
    if let (Some("v1alpha1"), Some(kind), false) = (version, text("kind"), others) {
        let name = text("name").unwrap_or_default();
        return Some((kind.to_owned(), name.to_owned()));
    }
    let fault = match version {
        Some(machine_config::syntax::API_VERSION) => own(),
        _ if is_json_patch(&item.node) => Fault::new("is a JSON patch, which cannot be imported").hint(
            "apply it first with talosctl machineconfig patch CONFIG --patch @FILE, or rewrite it as a strategic merge patch",
        ),
        _ => foreign_files::of(&item.node).unwrap_or_else(|| {
            let fault = Fault::new("is not a Talos machine config");
            fault.hint("pass a file that has machine: and cluster:")
        }),
    };
    account.refuse(&item.origin, fault);
    None
}

/// Whether a document is a complete machine config instead of a patch.
fn is_whole(node: &Node) -> bool {
    let machine = node.get("machine").filter(|_| node.get("kind").is_none());
    let has = |key| machine.and_then(|machine| machine.get(key)).is_some();
    let endpoint = node.get("cluster").and_then(|one| one.get("controlPlane"));
    has("type") && (has("token") || endpoint.is_some())
}

fn is_json_patch(node: &Node) -> bool {
    let first = node.entries().first();
    first.is_some_and(|entry| entry.get("op").is_some() && entry.get("path").is_some())
}

/// Decodes the line number of each finding, and sets the name of the file that it refers to.
pub(super) fn named(
    made: Result<Imported, Refused>,
    sources: &[Source],
) -> Result<Imported, Refused> {
    let named = |findings: &mut Vec<Finding>| {
        for finding in findings.iter_mut() {
            let (file, line) = patches::unmarked(finding.problem.line);
            finding.problem.line = line;
            let source = file.checked_sub(1).and_then(|index| sources.get(index));
            if let Some(source) = source {
                finding.file.clone_from(&source.name);
            }
        }
        findings.sort();
    };
    match made {
        Ok(mut made) => {
            named(&mut made.left);
            named(&mut made.notes);
            Ok(made)
        }
        Err(mut refused) => {
            named(&mut refused.problems);
            Err(refused)
        }
    }
}
