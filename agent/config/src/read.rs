//! Parses and validates a document stream, and returns either a valid config or all problems.

use std::ops::Range;

use machine_pki::Secret;
use serde::de::DeserializeOwned;

use crate::bundle::ConfigBundle;
use crate::document::{API_VERSION, CLUSTER_SECRETS_KIND, MACHINE_CONFIG_KIND};
use crate::document::{MachineDocument, SecretsDocument};
use crate::machine::MachineConfig;
use crate::path::DocumentPath;
use crate::problem::{ConfigValidationError, ConfigValidationErrors, ValueError};
use crate::redacted;
use crate::report::ProblemReport;
use crate::rules;
use crate::secrets::ClusterSecrets;
use crate::stream::DocumentStream;
use crate::structure::{self, SchemaCheckedDocument};
use crate::types::{KubernetesVersion, Role};
use crate::yaml::YamlNode;

/// The maximum size of a config: 1 MiB. Real configs are smaller than 32 KiB.
pub const MAX_CONFIG_SIZE: usize = 1024 * 1024;

/// Parses and validates a stream of one `MachineConfig` and an optional `ClusterSecrets` document.
/// This is the only way to create a [`MachineConfig`].
///
/// # Errors
///
/// Returns all problems of the stream, sorted by line.
pub fn parse_and_validate(bytes: &[u8]) -> Result<ConfigBundle, ConfigValidationErrors> {
    parse_config_with_options(bytes, false, None)
}

/// Like [`parse_and_validate`], for a config that a machine has already accepted and stored. Skips the rules that
/// were added in later releases.
///
/// # Errors
///
/// Returns all problems of the stream, sorted by line.
pub fn parse_stored_config(bytes: &[u8]) -> Result<ConfigBundle, ConfigValidationErrors> {
    parse_config_with_options(bytes, true, None)
}

/// Parses and validates a document stream. If `version` is set, it overrides
/// `cluster.kubernetesVersion`.
pub(crate) fn parse_config_with_options(
    bytes: &[u8],
    stored: bool,
    version: Option<KubernetesVersion>,
) -> Result<ConfigBundle, ConfigValidationErrors> {
    let text = checked_text(bytes, stored)?;
    let mut stream = DocumentStream::parse(text);
    let (mut config, mut secrets, mut secret_ranges) = (None, None, Vec::new());
    let mut recipient = rules::SecretsValidationContext::default();
    let machine = stream.take_document_of_kind(MACHINE_CONFIG_KIND);
    if let Some(node) = &machine {
        let mut report = ProblemReport::new(node, stored);
        let mut found: (_, MachineDocument) =
            deserialize_document(node, MACHINE_CONFIG_KIND, &mut report);
        if let Some(version) = version {
            found.1.cluster.kubernetes_version = version.to_string();
        }
        redacted::report_redacted_values(node, &mut report);
        recipient = rules::SecretsValidationContext {
            role: rules::role_if_valid(&found.1, &report),
            hostname: rules::hostname_if_valid(&found.1, &report),
            external_etcd: rules::uses_external_etcd(&found.1, &report),
            encrypts_disks: found.1.machine.encryption.is_some(),
            uploads_backups: rules::uploads_etcd_backups_to_s3(&found.1),
        };
        config = rules::validate_machine_config(found.1, &mut report);
        stream.add_problems_from_report(report);
    } else if stream.problems.is_empty() {
        let hint = format!(
            "add a document with apiVersion: {API_VERSION} and kind: {MACHINE_CONFIG_KIND}"
        );
        return Err(ConfigValidationErrors::for_whole_input(
            "the input has no MachineConfig document",
            hint,
        ));
    }
    if let Some(node) = stream.take_document_of_kind(CLUSTER_SECRETS_KIND)
        && stream
            .record_problems_and_return_is_valid(redacted::redacted_secret_problems(&node, text))
    {
        let mut report = ProblemReport::new(&node, stored);
        let (structure, document): (SchemaCheckedDocument, SecretsDocument) =
            deserialize_document(&node, CLUSTER_SECRETS_KIND, &mut report);
        // The required secrets depend on the role, so they cannot be validated without a valid
        // role.
        if recipient.role.is_some() {
            secrets = rules::secrets(document, &recipient, &mut report);
        }
        secret_ranges.extend(structure.secrets);
        stream.add_problems_from_report(report);
    }
    stream.fail_if_any_problems()?;
    let (Some(config), Some(machine)) = (config, machine) else {
        return Err(unexplained_failure());
    };
    secret_ranges.extend(secret_manifest_ranges(&config, &machine));
    secret_ranges.sort_by_key(|range| range.start);
    Ok(ConfigBundle {
        config,
        secrets,
        source: Secret::new(text.to_owned()),
        secret_ranges,
    })
}

/// Parses and validates the cluster's secrets file, from which machine configs are generated. The
/// stream must contain exactly one complete `ClusterSecrets` document.
///
/// # Errors
///
/// Returns all problems of the stream, sorted by line.
pub fn parse_secrets_file(bytes: &[u8]) -> Result<ClusterSecrets, ConfigValidationErrors> {
    let text = checked_utf8_text(bytes)?;
    let mut stream = DocumentStream::parse(text);
    if let Some(other) = stream.take_document_of_kind(MACHINE_CONFIG_KIND) {
        stream.add_problem(
            &other,
            ValueError::new("the cluster secrets file must not contain a MachineConfig"),
        );
    }
    let Some(node) = stream.take_document_of_kind(CLUSTER_SECRETS_KIND) else {
        stream.fail_if_any_problems()?;
        let hint = format!(
            "add a document with apiVersion: {API_VERSION} and kind: {CLUSTER_SECRETS_KIND}"
        );
        return Err(ConfigValidationErrors::for_whole_input(
            "the input has no ClusterSecrets document",
            hint,
        ));
    };
    if !stream.record_problems_and_return_is_valid(redacted::redacted_secret_problems(&node, text))
    {
        stream.fail_if_any_problems()?;
    }
    let mut report = ProblemReport::new(&node, false);
    let (_, document): (SchemaCheckedDocument, SecretsDocument) =
        deserialize_document(&node, CLUSTER_SECRETS_KIND, &mut report);
    let recipient = rules::SecretsValidationContext {
        role: Some(Role::ControlPlane),
        ..rules::SecretsValidationContext::default()
    };
    let secrets = rules::secrets(document, &recipient, &mut report);
    stream.add_problems_from_report(report);
    stream.fail_if_any_problems()?;
    secrets.ok_or_else(unexplained_failure)
}

/// Whether a stream has a `ClusterSecrets` document but no `MachineConfig`.
#[must_use]
pub fn has_only_secrets(bytes: &[u8]) -> bool {
    let Ok(text) = checked_utf8_text(bytes) else {
        return false;
    };
    let mut stream = DocumentStream::parse(text);
    stream.take_document_of_kind(CLUSTER_SECRETS_KIND).is_some()
        && stream.take_document_of_kind(MACHINE_CONFIG_KIND).is_none()
}

/// Returns the input as text. Fails if the input is too large, is not UTF-8, is a script or a Git
/// LFS pointer, or has a merge conflict.
pub fn checked_utf8_text(bytes: &[u8]) -> Result<&str, ConfigValidationErrors> {
    checked_text(bytes, false)
}

fn checked_text(bytes: &[u8], stored: bool) -> Result<&str, ConfigValidationErrors> {
    if bytes.len() > MAX_CONFIG_SIZE {
        return Err(ConfigValidationErrors::for_whole_input(
            "the input is larger than the limit of 1 MiB for a config",
            "check that this is the right file; configs are usually smaller than 32 KiB",
        ));
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let valid_prefix = bytes.get(..error.valid_up_to()).unwrap_or_default();
        let valid_prefix = std::str::from_utf8(valid_prefix).unwrap_or_default();
        let line = valid_prefix.rsplit('\n').next().unwrap_or_default();
        let problem = ConfigValidationError {
            line: valid_prefix.matches('\n').count() + 1,
            column: line.chars().count() + 1,
            path: String::new(),
            message: "the config file is not valid UTF-8".to_owned(),
            hint: Some("save the config file as UTF-8".to_owned()),
            conflicts_with_pod_subnet: false,
        };
        ConfigValidationErrors::new(vec![problem], 0)
    })?;
    // Earlier releases accepted a conflict marker inside a quoted value.
    if !stored && let Some(error) = crate::unusable_content::git_leftover_error("the file", text) {
        let hint = error.hint.unwrap_or_default();
        return Err(ConfigValidationErrors::for_whole_input(error.message, hint));
    }
    // A config may start with `#!` too, but then it has an `apiVersion:` line.
    let mut lines = text.lines();
    if text.starts_with("#!") && !lines.any(|line| line.starts_with("apiVersion:")) {
        return Err(ConfigValidationErrors::for_whole_input(
            "the input is a script, not a config",
            "machines do not run scripts; generate a MachineConfig with: machinectl gen config",
        ));
    }
    Ok(text)
}

/// Checks a document against the schema and deserializes it. Invalid values are reported and
/// replaced by placeholders, so deserialization cannot fail.
fn deserialize_document<T: DeserializeOwned>(
    node: &YamlNode,
    kind: &str,
    report: &mut ProblemReport<'_>,
) -> (SchemaCheckedDocument, T) {
    let mut structure = structure::check_against_schema(node, kind, report);
    let value = std::mem::take(&mut structure.value);
    let document = serde_json::from_value(value);
    (
        structure,
        document.expect("the schema check returns only values that match the document's type"),
    )
}

fn unexplained_failure() -> ConfigValidationErrors {
    ConfigValidationErrors::for_whole_input(
        "the config failed validation for an unknown reason",
        "config validation gave no reason; please report this as a bug",
    )
}

/// Returns the byte ranges of the inline manifests that contain a Kubernetes Secret, so that they
/// can be redacted.
fn secret_manifest_ranges(config: &MachineConfig, root: &YamlNode) -> Vec<Range<usize>> {
    let cluster = DocumentPath::root().key("cluster");
    let addon = config.network_addon().manifests();
    let manifest_lists = [
        (cluster.key("extraManifests"), config.extra_manifests()),
        (cluster.key("networkAddon").key("manifests"), addon),
    ];
    let mut secret_ranges = Vec::new();
    for (at, manifests) in manifest_lists {
        for (index, manifest) in manifests.iter().enumerate() {
            if rules::contains_secret(manifest)
                && let Some(node) = root.get_path(&at.index(index))
            {
                secret_ranges.push(node.bytes.clone());
            }
        }
    }
    secret_ranges
}
