//! Imports Talos Linux machine configs (v1alpha1).
//!
//! `machine` and `cluster` read the single-document format of older Talos releases. `documents`
//! reads the separate documents of newer releases. `sources` merges a config with its patches, and
//! `links` combines all settings of each network interface.

mod cluster;
mod components;
mod documents;
mod encryption;
mod environment;
mod ethernet;
mod expression;
mod extensions;
mod features;
mod images;
mod install;
mod kubelet;
mod kubernetes;
mod link;
mod links;
mod machine;
mod names;
mod network;
mod network_documents;
pub(crate) mod patches;
mod registries;
mod rules;
mod sources;
mod storage;
mod system;
mod takeover;
mod unsupported;

use machine_config::KubernetesVersion;
use machine_config::syntax::{YamlNode, YamlValue, YamlWriter};

use super::draft::field_path;
use super::input::{InputValue, ValueOrigin};
use super::state::ImportState;
use super::validation::RequiredFieldsAndOverrideFlags;
use super::{
    ImportError, ImportOptions, ImportedConfig, InputFile, LiveCluster, apply_options,
    existing_config,
};
use documents::CrossDocumentSettings;
use takeover::IdentityDocuments;
pub use takeover::{import_talos_secrets, import_talos_takeover};

/// The fields that a config requires, and how to set them in a Talos config or on the command line.
const TALOS_REQUIREMENTS: RequiredFieldsAndOverrideFlags = RequiredFieldsAndOverrideFlags {
    flags: &["--hostname", "--name", "--endpoint", "--kubernetes-version"],
    required_fields: &[
        (
            "machine.role",
            "the Talos config does not set the machine's role",
            "set machine.type to controlplane or worker",
        ),
        (
            "machine.hostname",
            "the machine's hostname is not set",
            "pass --hostname, set machine.network.hostname, or add a HostnameConfig",
        ),
        (
            "cluster.name",
            "the Talos config does not set the cluster name",
            "pass --name, or set cluster.clusterName",
        ),
        (
            "cluster.controlPlaneEndpoint",
            "the Talos config does not set the control plane endpoint",
            "pass --endpoint, or set cluster.controlPlane.endpoint",
        ),
    ],
};

/// Converts the machine config of one Talos machine, with any patches, into a `MachineConfig`.
///
/// # Errors
///
/// Returns all problems in the input, and all required values that neither the input nor the
/// options specify.
pub fn import_talos(
    sources: &[InputFile],
    options: &ImportOptions,
) -> Result<ImportedConfig, ImportError> {
    sources::resolve_finding_locations(convert(sources, options, None), sources)
}

/// Converts the config. `live` is the running cluster if the import is for a takeover.
fn convert(
    sources: &[InputFile],
    options: &ImportOptions,
    live: Option<&LiveCluster>,
) -> Result<ImportedConfig, ImportError> {
    let mut state = ImportState::default();
    state.unknown_field_message = "is not a known Talos field";
    state.is_talos = true;
    state.files.clone_from(&options.files);
    let (config, mut documents, deletions) = sources::read_and_merge(sources, &mut state);
    if !state.problems.is_empty() {
        return Err(state.into_error());
    }
    state.is_talos_takeover = live.is_some();
    let identity = live.map(|_| IdentityDocuments::take(config.as_ref(), &mut documents));
    if let Some(endpoint) = &options.endpoint {
        state.endpoint = Some((endpoint.clone(), ValueOrigin::Flag("--endpoint")));
    }
    let mut collected = CrossDocumentSettings::default();
    let mut machine = None;
    state.import_section_with(config, |state, section| {
        for name in ["version", "debug", "persist"] {
            let _ = section.take(name);
        }
        cluster::import_cluster(section.take("cluster"), options, state);
        machine = section.take("machine");
    });
    documents.import_prerequisite_documents(&mut collected, &mut state);
    machine::import_machine_section(machine, options, &mut collected.links, &mut state);
    documents::import_deletions_of_defaults(deletions, &mut collected, &mut state);
    documents.import_remaining(&mut collected, &mut state);
    // A worker's config lacks some cluster settings. Copy them from another machine's config in the
    // output directory.
    if let Some((name, config)) = &options.existing_config {
        existing_config::copy_cluster_section(name, config, &mut state);
    }
    apply_overrides(options, &mut state);
    documents::import_cross_document_settings(
        collected,
        options.network_addon.is_some(),
        &mut state,
    );
    apply_options(options, &mut state);
    if let Some((identity, live)) = identity.zip(live) {
        identity.adapt_draft(live, &mut state);
    }
    state.finish(&TALOS_REQUIREMENTS)
}

/// Applies the command line options, which override the input. Defaults the Kubernetes version to
/// the newest.
fn apply_overrides(options: &ImportOptions, state: &mut ImportState) {
    let version = ["cluster", "kubernetesVersion"];
    let fields = [
        (["machine", "hostname"], &options.hostname, "--hostname"),
        (["cluster", "name"], &options.name, "--name"),
        (["cluster", "image"], &options.image, "--image"),
        (version, &options.kubernetes_version, "--kubernetes-version"),
    ];
    for (path, option, flag) in fields {
        let Some(option) = option else { continue };
        let other = state
            .draft
            .string_at(&path)
            .is_some_and(|text| text != option);
        if let Some(origin @ ValueOrigin::File { .. }) = state.draft.origin(&path)
            && other
        {
            state.skip_overridden(&origin, flag);
        }
        state
            .draft
            .set(field_path(&path), option.as_str(), ValueOrigin::Flag(flag));
    }
    if !state.draft.has(&field_path(&version)) {
        let newest = KubernetesVersion::NEWEST.to_string();
        let implicit = ValueOrigin::Implicit("the Kubernetes version");
        state.draft.set(field_path(&version), newest, implicit);
    }
}

/// Renders a mapping as YAML text. Returns `None` for other values.
fn mapping_to_yaml(item: &InputValue) -> Option<String> {
    matches!(item.node.body, YamlValue::Map(_)).then(|| {
        let mut out = YamlWriter::empty();
        out.write_document(&item.node);
        out.finish()
    })
}

/// Returns the text of a mapping's scalar field, if present.
fn field_text<'n>(item: &'n InputValue, name: &str) -> Option<&'n str> {
    item.node.get(name).and_then(YamlNode::text)
}
