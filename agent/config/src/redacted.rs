//! Handles configs that were read back from a machine and are submitted again. They have
//! `<redacted>` in place of each secret, which must never be accepted as a value.

use machine_pki::REDACTED;

use crate::document::{CLUSTER_SECRETS, MACHINE_CONFIG};
use crate::path::Path;
use crate::problem::{Fault, Problem};
use crate::read::text;
use crate::report::Report;
use crate::stream::Stream;
use crate::structure;
use crate::yaml::{Body, Node};

/// Removes the `ClusterSecrets` document from a stream if all of its secrets are redacted, so that
/// the machine keeps its current secrets. Line numbers are preserved. Returns `None` for any other
/// stream.
#[must_use]
pub fn without_redacted_secrets(bytes: &[u8]) -> Option<String> {
    let text = text(bytes).ok()?;
    let mut stream = Stream::parse(text);
    stream.take(MACHINE_CONFIG)?;
    let node = stream.take(CLUSTER_SECRETS)?;
    if !is_shown(&node, text) {
        return None;
    }
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    let begins = |line: &&str| line.trim_end() == "---" || line.starts_with("--- ");
    let (before, after) = lines.split_at_checked(node.place.line)?;
    let from = before.iter().rposition(begins).unwrap_or(0);
    let to = after.iter().position(begins);
    let to = to.map_or(lines.len(), |index| node.place.line + index);
    let blank = if to < lines.len() {
        "\n".repeat(to - from)
    } else {
        String::new()
    };
    Some([lines[..from].concat(), blank, lines[to..].concat()].concat())
}

/// Whether the document has secrets and all of them are redacted.
fn is_shown(node: &Node, text: &str) -> bool {
    let mut report = Report::new(node, true);
    let secrets = structure::walk(node, CLUSTER_SECRETS, &mut report).secrets;
    let shown = |range: &std::ops::Range<usize>| {
        text.get(range.clone())
            .is_some_and(|text| text.contains(REDACTED))
    };
    !secrets.is_empty() && secrets.iter().all(shown)
}

/// Returns the problems of a `ClusterSecrets` document in which some or all secrets are redacted.
pub(crate) fn problems(node: &Node, text: &str) -> Vec<Problem> {
    let places = places(node);
    if places.is_empty() {
        return Vec::new();
    }
    let problem = |node: &Node, path: &Path, message: &str, hint: &str| Problem {
        line: node.place.line,
        column: node.place.column,
        path: path.to_string(),
        message: message.to_owned(),
        hint: Some(hint.to_owned()),
        conflicts_with_pod_subnet: false,
    };
    if is_shown(node, text) {
        let hint = "omit this document to keep the machine's current secrets; a new machine needs the real cluster secrets";
        return vec![problem(
            node,
            &Path::root(),
            "all secrets in this document are redacted",
            hint,
        )];
    }
    let hint = "replace it with the real secret, or omit this document to keep the machine's current secrets";
    let each = places.iter();
    each.map(|(path, node)| problem(node, path, "the secret is redacted", hint))
        .collect()
}

/// Reports each value of a `MachineConfig` that contains `<redacted>`, such as a manifest with a
/// Secret.
pub(crate) fn report(node: &Node, report: &mut Report<'_>) {
    for (path, _) in places(node) {
        let fault = Fault::new(format!("contains {REDACTED}, the placeholder for a hidden secret"));
        report.later(&path, fault.hint("restore the original value"));
    }
}

/// Returns the scalars that contain `<redacted>`, with their paths.
fn places(node: &Node) -> Vec<(Path, &Node)> {
    let mut found = Vec::new();
    let mut left = vec![(Path::root(), node)];
    while let Some((path, node)) = left.pop() {
        match &node.body {
            Body::Scalar { text, .. } if text.contains(REDACTED) => found.push((path, node)),
            Body::Scalar { .. } | Body::Refused => {}
            Body::List(entries) => {
                let entries = entries.iter().enumerate().rev();
                left.extend(entries.map(|(index, node)| (path.index(index), node)));
            }
            Body::Map(entries) => {
                let entries = entries.iter().rev();
                let entries = entries.filter_map(|(key, node)| Some((key.text.as_ref()?, node)));
                left.extend(entries.map(|(key, node)| (path.key(key), node)));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::generate::{self, ClusterDescription, NodeDescription};
    use crate::{KubernetesVersion, Role, read};

    /// Returns a control plane's config and secrets, with `more` inserted into the `cluster`
    /// section.
    fn config(more: &str) -> String {
        let now = SystemTime::now();
        let secrets = generate::secrets(now).unwrap();
        let secrets = crate::read_secrets(secrets.expose().as_bytes()).unwrap();
        let node = NodeDescription {
            hostname: "cp1".to_owned(),
            role: Role::ControlPlane,
        };
        let cluster = ClusterDescription {
            name: "demo".to_owned(),
            endpoint: "192.0.2.7:6443".to_owned(),
            kubernetes_version: KubernetesVersion::NEWEST.to_string(),
            nodes: vec![node],
            ..ClusterDescription::default()
        };
        let made = generate::documents(&cluster, &secrets, now).unwrap();
        let config = made[0]
            .config
            .replacen("cluster:\n", &format!("cluster:\n{more}"), 1);
        format!("{config}---\n{}", made[0].secrets.expose())
    }

    #[test]
    fn what_a_machine_shows_is_taken_again_without_its_secrets() {
        let whole = read(config("").as_bytes()).unwrap();
        let shown = whole.redacted();
        let (machine, secrets) = shown.split_once("\n---\n").unwrap();
        // The two documents may come in either order. The config keeps its line numbers, so that
        // errors point to the right line.
        for text in [shown.clone(), format!("{secrets}\n---\n{machine}\n")] {
            let refused = read(text.as_bytes()).unwrap_err();
            assert_eq!(refused.iter().count(), 1, "{refused}");
            assert!(
                refused.to_string().contains("all secrets in this document are redacted"),
                "{refused}"
            );
            let kept = without_redacted_secrets(text.as_bytes()).unwrap();
            let bundle = read(kept.as_bytes()).unwrap();
            assert_eq!((&bundle.config, bundle.secrets), (&whole.config, None));
            let line = |text: &str| text.lines().position(|line| line == "kind: MachineConfig");
            assert_eq!(line(&kept), line(&text));
        }
        assert_eq!(
            without_redacted_secrets(config("").as_bytes()),
            None,
            "real secrets must not be dropped"
        );
    }

    #[test]
    fn what_stands_for_a_secret_never_replaces_one() {
        let secret = "  extraManifests:\n  - |\n    apiVersion: v1\n    kind: Secret\n    metadata: {name: a, namespace: b}\n    \
                      stringData: {password: correct-horse}\n";
        let whole = config(secret);
        let shown = read(whole.as_bytes()).unwrap().redacted();
        assert!(!shown.contains("correct-horse"));
        let kept = without_redacted_secrets(shown.as_bytes()).unwrap();
        let refused = read(kept.as_bytes()).unwrap_err().to_string();
        assert!(
            refused.contains("cluster.extraManifests[0]")
                && refused.contains("the placeholder for a hidden secret"),
            "{refused}"
        );

        // A document that mixes real and redacted secrets is rejected, not dropped.
        let (machine, _) = whole.split_once("\n---\n").unwrap();
        let token = "encryptionKey: <redacted>";
        let some = whole.lines().map(|line| {
            if line.starts_with("encryptionKey:") {
                token
            } else {
                line
            }
        });
        let some = some.collect::<Vec<_>>().join("\n");
        assert!(some.contains(token) && some.starts_with(machine));
        assert_eq!(without_redacted_secrets(some.as_bytes()), None);
        let refused = read(some.as_bytes()).unwrap_err();
        assert_eq!(refused.iter().count(), 1, "{refused}");
        assert!(
            refused.to_string().contains("encryptionKey: the secret is redacted"),
            "{refused}"
        );
    }
}
