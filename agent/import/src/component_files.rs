//! Imports control plane config files, such as an audit policy, that are included as documents in
//! the input.

use machine_config::ComponentKind;
use machine_config::syntax::{YamlNode, YamlWriter};

use super::documents::KubeadmDocuments;
use super::draft::field_path;
use super::state::ImportState;

/// The kind of the API server's encryption config. It is not imported, because the keys come from
/// the cluster secrets.
pub(super) const ENCRYPTION_KIND: &str = "EncryptionConfiguration";

const API_SERVER_GROUP: &str = "apiserver.config.k8s.io/";

/// A component config file, as (kind, `apiVersion` prefix, component, config field, argument that
/// names the file).
type ComponentFile = (
    &'static str,
    &'static str,
    ComponentKind,
    &'static str,
    &'static str,
);
const COMPONENT_FILES: [ComponentFile; 6] = [
    (
        "KubeSchedulerConfiguration",
        "kubescheduler.config.k8s.io/",
        ComponentKind::Scheduler,
        "config",
        "config",
    ),
    (
        "Policy",
        "audit.k8s.io/",
        ComponentKind::ApiServer,
        "auditPolicy",
        "audit-policy-file",
    ),
    (
        "AdmissionConfiguration",
        API_SERVER_GROUP,
        ComponentKind::ApiServer,
        "admissionConfiguration",
        "admission-control-config-file",
    ),
    (
        "AuthenticationConfiguration",
        API_SERVER_GROUP,
        ComponentKind::ApiServer,
        "authenticationConfiguration",
        "authentication-config",
    ),
    (
        "AuthorizationConfiguration",
        API_SERVER_GROUP,
        ComponentKind::ApiServer,
        "authorizationConfiguration",
        "authorization-config",
    ),
    (
        "TracingConfiguration",
        API_SERVER_GROUP,
        ComponentKind::ApiServer,
        "tracingConfiguration",
        "tracing-config-file",
    ),
];

/// Returns the document's kind if it is a known component config file.
pub(super) fn component_file_kind(node: &YamlNode) -> Option<&'static str> {
    let text = |key| node.get(key).and_then(YamlNode::text);
    let (version, kind) = (text("apiVersion")?, text("kind")?);
    if kind == ENCRYPTION_KIND && version.starts_with(API_SERVER_GROUP) {
        return Some(ENCRYPTION_KIND);
    }
    let file = COMPONENT_FILES
        .iter()
        .find(|(known, group, ..)| *known == kind && version.starts_with(group));
    file.map(|(known, ..)| *known)
}

/// Moves each component config file from the input into its config field.
pub(super) fn import_component_files(documents: &mut KubeadmDocuments, state: &mut ImportState) {
    for (kind, _, component_kind, field, flag) in COMPONENT_FILES {
        let Some(item) = documents.take(kind) else {
            continue;
        };
        let mut out = YamlWriter::empty();
        out.write_document(&item.node);
        let component = match component_kind {
            ComponentKind::Scheduler => "scheduler",
            _ => "apiServer",
        };
        let to = field_path(&["cluster", component, field]);
        state.draft.set_if_valid(to, out.finish(), item.origin);
        state.inline_files.push((component_kind, flag, kind));
    }
}
