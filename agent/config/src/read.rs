//! Parses and validates a document stream, and returns either a valid config or all problems.

use std::ops::Range;

use machine_pki::Secret;
use serde::de::DeserializeOwned;

use crate::bundle::Bundle;
use crate::document::{API_VERSION, CLUSTER_SECRETS, MACHINE_CONFIG};
use crate::document::{MachineDocument, SecretsDocument};
use crate::machine::MachineConfig;
use crate::path::Path;
use crate::problem::{Fault, Problem, Problems};
use crate::redacted;
use crate::report::Report;
use crate::rules;
use crate::secrets::ClusterSecrets;
use crate::stream::Stream;
use crate::structure::{self, Structure};
use crate::types::{KubernetesVersion, Role};
use crate::yaml::Node;

/// The maximum size of a config: 1 MiB. Real configs are smaller than 32 KiB.
pub const LARGEST: usize = 1024 * 1024;

/// Parses and validates a stream of one `MachineConfig` and an optional `ClusterSecrets` document.
/// This is the only way to create a [`MachineConfig`].
///
/// # Errors
///
/// Returns all problems of the stream, sorted by line.
pub fn read(bytes: &[u8]) -> Result<Bundle, Problems> {
    read_as(bytes, false, None)
}

/// Like [`read`], for a config that a machine has already accepted and stored. Skips the rules that
/// were added in later releases.
///
/// # Errors
///
/// Returns all problems of the stream, sorted by line.
pub fn read_stored(bytes: &[u8]) -> Result<Bundle, Problems> {
    read_as(bytes, true, None)
}

/// Parses and validates a document stream. If `version` is set, it overrides
/// `cluster.kubernetesVersion`.
pub(crate) fn read_as(
    bytes: &[u8],
    stored: bool,
    version: Option<KubernetesVersion>,
) -> Result<Bundle, Problems> {
    let text = text(bytes)?;
    let mut stream = Stream::parse(text);
    let (mut config, mut secrets, mut hidden) = (None, None, Vec::new());
    let mut holder = rules::Holder::default();
    let machine = stream.take(MACHINE_CONFIG);
    if let Some(node) = &machine {
        let mut report = Report::new(node, stored);
        let mut found: (_, MachineDocument) = shape(node, MACHINE_CONFIG, &mut report);
        if let Some(version) = version {
            found.1.cluster.kubernetes_version = version.to_string();
        }
        redacted::report(node, &mut report);
        holder = rules::Holder {
            role: rules::role(&found.1, &report),
            hostname: rules::hostname(&found.1, &report),
            external_etcd: rules::external_etcd(&found.1, &report),
            sends_backups: rules::sends_backups(&found.1),
        };
        config = rules::machine(found.1, &mut report);
        stream.absorb(report);
    } else if stream.problems.is_empty() {
        let hint = format!("add a document with apiVersion: {API_VERSION} and kind: {MACHINE_CONFIG}");
        return Err(Problems::whole_input(
            "the input has no MachineConfig document",
            hint,
        ));
    }
    if let Some(node) = stream.take(CLUSTER_SECRETS)
        && stream.accepts(redacted::problems(&node, text))
    {
        let mut report = Report::new(&node, stored);
        let (structure, document): (Structure, SecretsDocument) =
            shape(&node, CLUSTER_SECRETS, &mut report);
        // The required secrets depend on the role, so they cannot be validated without a valid
        // role.
        if holder.role.is_some() {
            secrets = rules::secrets(document, &holder, &mut report);
        }
        hidden.extend(structure.secrets);
        stream.absorb(report);
    }
    stream.finish()?;
    let (Some(config), Some(machine)) = (config, machine) else {
        return Err(unexplained());
    };
    hidden.extend(secret_manifests(&config, &machine));
    hidden.sort_by_key(|range| range.start);
    Ok(Bundle {
        config,
        secrets,
        source: Secret::new(text.to_owned()),
        hidden,
    })
}

/// Parses and validates the cluster's secrets file, from which machine configs are generated. The
/// stream must contain exactly one complete `ClusterSecrets` document.
///
/// # Errors
///
/// Returns all problems of the stream, sorted by line.
pub fn read_secrets(bytes: &[u8]) -> Result<ClusterSecrets, Problems> {
    let text = text(bytes)?;
    let mut stream = Stream::parse(text);
    if let Some(other) = stream.take(MACHINE_CONFIG) {
        stream.problem(
            &other,
            Fault::new("the cluster secrets file must not contain a MachineConfig"),
        );
    }
    let Some(node) = stream.take(CLUSTER_SECRETS) else {
        stream.finish()?;
        let hint = format!("add a document with apiVersion: {API_VERSION} and kind: {CLUSTER_SECRETS}");
        return Err(Problems::whole_input(
            "the input has no ClusterSecrets document",
            hint,
        ));
    };
    if !stream.accepts(redacted::problems(&node, text)) {
        stream.finish()?;
    }
    let mut report = Report::new(&node, false);
    let (_, document): (Structure, SecretsDocument) = shape(&node, CLUSTER_SECRETS, &mut report);
    let holder = rules::Holder {
        role: Some(Role::ControlPlane),
        ..rules::Holder::default()
    };
    let secrets = rules::secrets(document, &holder, &mut report);
    stream.absorb(report);
    stream.finish()?;
    secrets.ok_or_else(unexplained)
}

/// Whether a stream has a `ClusterSecrets` document but no `MachineConfig`.
#[must_use]
pub fn holds_secrets_alone(bytes: &[u8]) -> bool {
    let Ok(text) = text(bytes) else { return false };
    let mut stream = Stream::parse(text);
    stream.take(CLUSTER_SECRETS).is_some() && stream.take(MACHINE_CONFIG).is_none()
}

/// Returns the input as text. Fails if the input is too large, is not UTF-8, or is a script.
pub fn text(bytes: &[u8]) -> Result<&str, Problems> {
    if bytes.len() > LARGEST {
        return Err(Problems::whole_input(
            "the input is larger than the limit of 1 MiB",
            "check that this is the right file; configs are usually smaller than 32 KiB",
        ));
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let good = bytes.get(..error.valid_up_to()).unwrap_or_default();
        let good = std::str::from_utf8(good).unwrap_or_default();
        let line = good.rsplit('\n').next().unwrap_or_default();
        let problem = Problem {
            line: good.matches('\n').count() + 1,
            column: line.chars().count() + 1,
            path: String::new(),
            message: "the input is not valid UTF-8".to_owned(),
            hint: Some("save the file as UTF-8".to_owned()),
            conflicts_with_pod_subnet: false,
        };
        Problems::new(vec![problem], 0)
    })?;
    // A config may start with `#!` too, but then it has an `apiVersion:` line.
    let mut lines = text.lines();
    if text.starts_with("#!") && !lines.any(|line| line.starts_with("apiVersion:")) {
        return Err(Problems::whole_input(
            "the input is a script, not a config",
            "machines do not run scripts; generate a MachineConfig with: machinectl gen config",
        ));
    }
    Ok(text)
}

/// Checks a document against the schema and deserializes it. Invalid values are reported and
/// replaced by placeholders, so deserialization cannot fail.
fn shape<T: DeserializeOwned>(node: &Node, kind: &str, report: &mut Report<'_>) -> (Structure, T) {
    let mut structure = structure::walk(node, kind, report);
    let value = std::mem::take(&mut structure.value);
    let document = serde_json::from_value(value);
    (
        structure,
        document.expect("the schema check returns only values that match the document's type"),
    )
}

fn unexplained() -> Problems {
    Problems::whole_input("the config is invalid", "validation gave no reason; please report this as a bug")
}

/// Returns the byte ranges of the inline manifests that contain a Kubernetes Secret, so that they
/// can be redacted.
fn secret_manifests(config: &MachineConfig, root: &Node) -> Vec<Range<usize>> {
    let cluster = Path::root().key("cluster");
    let addon = config.network_addon().manifests();
    let places = [
        (cluster.key("extraManifests"), config.extra_manifests()),
        (cluster.key("networkAddon").key("manifests"), addon),
    ];
    let mut hidden = Vec::new();
    for (at, manifests) in places {
        for (index, manifest) in manifests.iter().enumerate() {
            if rules::holds_secret(manifest)
                && let Some(node) = root.at(&at.index(index))
            {
                hidden.push(node.bytes.clone());
            }
        }
    }
    hidden
}
