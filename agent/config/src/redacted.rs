//! Handles configs that were read back from a machine and are submitted again. They have
//! `<redacted>` in place of each secret, which must never be accepted as a value.

use machine_pki::REDACTED;

use crate::document::{CLUSTER_SECRETS_KIND, MACHINE_CONFIG_KIND};
use crate::path::DocumentPath;
use crate::problem::{ConfigValidationError, ValueError};
use crate::read::checked_utf8_text;
use crate::report::ProblemReport;
use crate::stream::DocumentStream;
use crate::structure;
use crate::yaml::{YamlNode, YamlValue};

/// Removes the `ClusterSecrets` document from a stream if all of its secrets are redacted, so that
/// the machine keeps its current secrets. Line numbers are preserved. Returns `None` for any other
/// stream.
#[must_use]
pub fn without_redacted_secrets_document(bytes: &[u8]) -> Option<String> {
    let text = checked_utf8_text(bytes).ok()?;
    let mut stream = DocumentStream::parse(text);
    stream.take_document_of_kind(MACHINE_CONFIG_KIND)?;
    let node = stream.take_document_of_kind(CLUSTER_SECRETS_KIND)?;
    if !is_fully_redacted(&node, text) {
        return None;
    }
    let lines: Vec<_> = text.split_inclusive('\n').collect();
    let is_separator = |line: &&str| line.trim_end() == "---" || line.starts_with("--- ");
    let (before, after) = lines.split_at_checked(node.place.line)?;
    let from = before.iter().rposition(is_separator).unwrap_or(0);
    let to = after.iter().position(is_separator);
    let to = to.map_or(lines.len(), |index| node.place.line + index);
    let blank = if to < lines.len() {
        "\n".repeat(to - from)
    } else {
        String::new()
    };
    Some([lines[..from].concat(), blank, lines[to..].concat()].concat())
}

/// Whether the document has secrets and all of them are redacted.
fn is_fully_redacted(node: &YamlNode, text: &str) -> bool {
    let mut report = ProblemReport::new(node, true);
    let secrets = structure::check_against_schema(node, CLUSTER_SECRETS_KIND, &mut report).secrets;
    let is_redacted = |range: &std::ops::Range<usize>| {
        text.get(range.clone())
            .is_some_and(|text| text.contains(REDACTED))
    };
    !secrets.is_empty() && secrets.iter().all(is_redacted)
}

/// Returns the problems of a `ClusterSecrets` document in which some or all secrets are redacted.
pub(crate) fn redacted_secret_problems(node: &YamlNode, text: &str) -> Vec<ConfigValidationError> {
    let redacted_values = find_redacted(node);
    if redacted_values.is_empty() {
        return Vec::new();
    }
    let problem =
        |node: &YamlNode, path: &DocumentPath, message: &str, hint: &str| ConfigValidationError {
            line: node.place.line,
            column: node.place.column,
            path: path.to_string(),
            message: message.to_owned(),
            hint: Some(hint.to_owned()),
            conflicts_with_pod_subnet: false,
        };
    if is_fully_redacted(node, text) {
        let hint = "omit the redacted ClusterSecrets document to keep the machine's current \
                    secrets; a new machine needs the real cluster secrets";
        return vec![problem(
            node,
            &DocumentPath::root(),
            "all secrets in this document are redacted, so they cannot be used",
            hint,
        )];
    }
    let hint = "replace the <redacted> placeholder with the real secret, or omit this document to keep the machine's current secrets";
    let each = redacted_values.iter();
    each.map(|(path, node)| {
        problem(
            node,
            path,
            "the secret in the ClusterSecrets is a <redacted> placeholder, so it cannot be used",
            hint,
        )
    })
    .collect()
}

/// Reports each value of a `MachineConfig` that contains `<redacted>`, such as a manifest with a
/// Secret.
pub(crate) fn report_redacted_values(node: &YamlNode, report: &mut ProblemReport<'_>) {
    for (path, _) in find_redacted(node) {
        let error = ValueError::new(format!(
            "contains {REDACTED}, the placeholder for a hidden secret"
        ));
        report.reject_unless_stored_config(
            &path,
            error.with_hint(
                "restore the original config value in place of the <redacted> placeholder",
            ),
        );
    }
}

/// Returns the scalars that contain `<redacted>`, with their paths.
fn find_redacted(node: &YamlNode) -> Vec<(DocumentPath, &YamlNode)> {
    let mut found = Vec::new();
    let mut pending = vec![(DocumentPath::root(), node)];
    while let Some((path, node)) = pending.pop() {
        match &node.body {
            YamlValue::Scalar { text, .. } if text.contains(REDACTED) => found.push((path, node)),
            YamlValue::Scalar { .. } | YamlValue::Unsupported => {}
            YamlValue::List(entries) => {
                let entries = entries.iter().enumerate().rev();
                pending.extend(entries.map(|(index, node)| (path.index(index), node)));
            }
            YamlValue::Map(entries) => {
                let entries = entries.iter().rev();
                let entries = entries.filter_map(|(key, node)| Some((key.text.as_ref()?, node)));
                pending.extend(entries.map(|(key, node)| (path.key(key), node)));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::generate::{self, ClusterGenerationInput, NodeHostnameAndRole};
    use crate::{KubernetesVersion, Role, parse_and_validate};

    /// Returns a control plane's config and secrets, with `more` inserted into the `cluster`
    /// section.
    fn config(more: &str) -> String {
        let now = SystemTime::now();
        let secrets = generate::generate_secrets_yaml(now).unwrap();
        let secrets = crate::parse_secrets_file(secrets.expose().as_bytes()).unwrap();
        let node = NodeHostnameAndRole {
            hostname: "cp1".to_owned(),
            role: Role::ControlPlane,
        };
        let cluster = ClusterGenerationInput {
            name: "demo".to_owned(),
            endpoint: "192.0.2.7:6443".to_owned(),
            kubernetes_version: KubernetesVersion::NEWEST.to_string(),
            nodes: vec![node],
            ..ClusterGenerationInput::default()
        };
        let generated = generate::generate_node_documents(&cluster, &secrets, now).unwrap();
        let config = generated[0]
            .config
            .replacen("cluster:\n", &format!("cluster:\n{more}"), 1);
        format!("{config}---\n{}", generated[0].secrets.expose())
    }

    #[test]
    fn redacted_config_is_accepted_after_dropping_its_secrets_document() {
        let whole = parse_and_validate(config("").as_bytes()).unwrap();
        let shown = whole.redacted_yaml();
        let (machine, secrets) = shown.split_once("\n---\n").unwrap();
        // The two documents may come in either order. The config keeps its line numbers, so that
        // errors point to the right line.
        for text in [shown.clone(), format!("{secrets}\n---\n{machine}\n")] {
            let problems = parse_and_validate(text.as_bytes()).unwrap_err();
            assert_eq!(problems.iter().count(), 1, "{problems}");
            assert!(
                problems
                    .to_string()
                    .contains("all secrets in this document are redacted"),
                "{problems}"
            );
            let kept = without_redacted_secrets_document(text.as_bytes()).unwrap();
            let bundle = parse_and_validate(kept.as_bytes()).unwrap();
            assert_eq!((&bundle.config, bundle.secrets), (&whole.config, None));
            let line = |text: &str| text.lines().position(|line| line == "kind: MachineConfig");
            assert_eq!(line(&kept), line(&text));
        }
        assert_eq!(
            without_redacted_secrets_document(config("").as_bytes()),
            None,
            "real secrets must not be dropped"
        );
    }

    #[test]
    fn redacted_placeholder_is_rejected_in_extra_manifests_and_among_real_secrets() {
        let secret = "  extraManifests:\n  - |\n    apiVersion: v1\n    kind: Secret\n    metadata: {name: a, namespace: b}\n    \
                      stringData: {password: correct-horse}\n";
        let whole = config(secret);
        let shown = parse_and_validate(whole.as_bytes())
            .unwrap()
            .redacted_yaml();
        assert!(!shown.contains("correct-horse"));
        let kept = without_redacted_secrets_document(shown.as_bytes()).unwrap();
        let problems = parse_and_validate(kept.as_bytes()).unwrap_err().to_string();
        assert!(
            problems.contains("cluster.extraManifests[0]")
                && problems.contains("the placeholder for a hidden secret"),
            "{problems}"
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
        assert_eq!(without_redacted_secrets_document(some.as_bytes()), None);
        let problems = parse_and_validate(some.as_bytes()).unwrap_err();
        assert_eq!(problems.iter().count(), 1, "{problems}");
        assert!(
            problems
                .to_string()
                .contains("encryptionKey: the secret in the ClusterSecrets is a <redacted>"),
            "{problems}"
        );
    }
}
