//! Parses the input files into documents, and checks that each kubeadm document kind is known and
//! occurs only once.

use machine_config::foreign_files::ForeignDocumentKind;
use machine_config::syntax::{
    self, DocumentPath, SourcePosition, YamlNode, YamlValue, closest_match, quote_and_truncate,
};
use machine_config::{ConfigValidationError, ValueError, foreign_files};

use super::draft::field_path;
use super::finding::ImportFinding;
use super::input::{InputValue, ValueOrigin};
use super::state::ImportState;
use super::{InputFile, component_files, configmap, duplicate_keys};

pub(super) const INIT_KIND: &str = "InitConfiguration";
pub(super) const CLUSTER_KIND: &str = "ClusterConfiguration";
pub(super) const JOIN_KIND: &str = "JoinConfiguration";
pub(super) const KUBELET_KIND: &str = "KubeletConfiguration";
pub(super) const PROXY_KIND: &str = "KubeProxyConfiguration";
const STATUS_KIND: &str = "ClusterStatus";
const RESET_KIND: &str = "ResetConfiguration";
const UPGRADE_KIND: &str = "UpgradeConfiguration";

const KUBEADM_API_PREFIX: &str = "kubeadm.k8s.io/";
const KUBEADM_VERSIONS: [&str; 4] = ["v1beta1", "v1beta2", "v1beta3", "v1beta4"];

/// All known document kinds, with their `apiVersion` if it is not in kubeadm's API group.
const KINDS: [(&str, Option<&str>); 8] = [
    (INIT_KIND, None),
    (CLUSTER_KIND, None),
    (JOIN_KIND, None),
    (STATUS_KIND, None),
    (RESET_KIND, None),
    (UPGRADE_KIND, None),
    (KUBELET_KIND, Some("kubelet.config.k8s.io/v1beta1")),
    (PROXY_KIND, Some("kubeproxy.config.k8s.io/v1alpha1")),
];

/// Returns the message and hint for a document kind that is recognized but not imported.
pub(super) fn skip_reason_for_kind(kind: &str) -> (&'static str, &'static str) {
    match kind {
        STATUS_KIND => (
            "is kubeadm's ClusterStatus record of a running cluster, not configuration to import",
            "no action is needed: etcd members are discovered automatically",
        ),
        component_files::ENCRYPTION_KIND => (
            "the EncryptionConfiguration is not imported: Kubernetes Secrets are encrypted with the key in ClusterSecrets instead",
            "no action is needed: Kubernetes Secrets are already encrypted at rest",
        ),
        _ => (
            "the document configures a kubeadm command that machines do not use",
            "remove this document",
        ),
    }
}

/// The kubeadm documents of all input files by kind, and the errors for any other Kubernetes
/// objects in those files.
#[derive(Default)]
pub(super) struct KubeadmDocuments(
    Vec<(&'static str, InputValue)>,
    Vec<(ValueOrigin, ValueError)>,
);

impl KubeadmDocuments {
    pub(super) fn has(&self, kind: &str) -> bool {
        self.0.iter().any(|(found, _)| *found == kind)
    }

    pub(super) fn take(&mut self, kind: &str) -> Option<InputValue> {
        let index = self.0.iter().position(|(found, _)| *found == kind)?;
        Some(self.0.remove(index).1)
    }

    fn put(&mut self, kind: &'static str, node: YamlNode, file: &str, state: &mut ImportState) {
        let origin = file_origin(file, kind, DocumentPath::root(), node.place);
        if let Some((_, first)) = self.0.iter().find(|(found, _)| *found == kind) {
            let message = format!(
                "duplicate document of this kind in the files to import; the first one is at {}",
                first.origin.location()
            );
            let hint = "keep only one document of this kind: each run imports one machine";
            state.record_error(&origin, ValueError::new(message).with_hint(hint));
        } else {
            self.0.push((kind, InputValue { origin, node }));
        }
    }

    /// Returns the documents that have not been taken.
    pub(super) fn into_remaining(self) -> Vec<(&'static str, InputValue)> {
        self.0
    }
}

/// Parses all input files. Records an error for each document that cannot be imported.
pub(super) fn read_kubeadm_documents(
    sources: &[InputFile],
    state: &mut ImportState,
) -> KubeadmDocuments {
    let mut documents = KubeadmDocuments::default();
    for source in sources {
        for node in parse_file(source, state) {
            for (file, node) in configmap::extract_documents(source, node, state) {
                classify_document(node, &file, &mut documents, state);
            }
        }
    }
    // kubeadm ignores other Kubernetes objects next to its own documents.
    for (origin, error) in std::mem::take(&mut documents.1) {
        if documents.0.is_empty() {
            state.record_error(&origin, error)
        } else {
            state.record_skipped(&origin, &error.message, error.hint.unwrap_or_default())
        }
    }
    if documents.0.is_empty() && state.problems.is_empty() {
        let origin = ValueOrigin::Implicit("");
        let hint = "provide a document such as apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration";
        state.record_error(
            &origin,
            ValueError::new("the input contains no kubeadm document").with_hint(hint),
        );
    }
    documents
}

/// Returns all documents of a Talos input file, and unwraps the output of `talosctl get
/// machineconfig`.
pub(super) fn read_talos_documents(source: &InputFile, state: &mut ImportState) -> Vec<InputValue> {
    let mut roots = Vec::new();
    for node in parse_file(source, state) {
        match talos_resource_spec(&node) {
            Some(spec) => roots.extend(parse_spec(source, spec, state)),
            None => roots.push(node),
        }
    }
    let item = |node: YamlNode| InputValue {
        origin: file_origin(&source.name, "", DocumentPath::root(), node.place),
        node,
    };
    roots.into_iter().map(item).collect()
}

/// Returns the `spec` of a resource printed by `talosctl get machineconfig -o yaml`, or `None` for
/// other documents.
fn talos_resource_spec(node: &YamlNode) -> Option<&YamlNode> {
    let kind = node.get("metadata")?.get("type")?.text()?;
    let spec = node
        .get("spec")
        .filter(|_| kind.starts_with("MachineConfig"));
    spec.filter(|spec| !spec.is_null())
}

/// Parses the documents inside `spec`, with line numbers that refer to the enclosing file.
fn parse_spec(source: &InputFile, spec: &YamlNode, state: &mut ImportState) -> Vec<YamlNode> {
    let Some(text) = spec.text() else {
        return vec![spec.clone()];
    };
    let mut nodes = parse(text, &format!("{} spec", source.name), state);
    // The embedded text starts on the line of the `spec` value.
    nodes
        .iter_mut()
        .for_each(|node| node.shift_lines(spec.place.line - 1));
    nodes
}

pub(super) fn parse_file(source: &InputFile, state: &mut ImportState) -> Vec<YamlNode> {
    match machine_config::syntax::checked_utf8_text(&source.bytes) {
        Ok(text) => parse(text, &source.name, state),
        Err(refused) => {
            record_problems(refused, &source.name, state);
            Vec::new()
        }
    }
}

/// Parses YAML text into documents. Records syntax errors and handles duplicate keys.
pub(super) fn parse(text: &str, file: &str, state: &mut ImportState) -> Vec<YamlNode> {
    let mut problems = Vec::new();
    let mut roots = syntax::parse_expanding_aliases(text, &mut problems);
    record_problems(problems, file, state);
    roots.retain(|node| !node.is_null());
    for node in &mut roots {
        if state.is_talos {
            duplicate_keys::reject_duplicates(node, file, &DocumentPath::root(), state)
        } else {
            duplicate_keys::keep_last_duplicate(node, file, &DocumentPath::root(), state)
        }
    }
    roots
}

fn record_problems(
    problems: impl IntoIterator<Item = ConfigValidationError>,
    file: &str,
    state: &mut ImportState,
) {
    let finding = |problem| ImportFinding {
        file: file.to_owned(),
        problem,
    };
    state.problems.extend(problems.into_iter().map(finding));
}

pub(super) fn file_origin(
    file: &str,
    kind: &'static str,
    path: DocumentPath,
    place: SourcePosition,
) -> ValueOrigin {
    ValueOrigin::File {
        file: file.to_owned(),
        kind,
        path,
        place,
    }
}

/// Stores a document under its kind, or records why it cannot be imported.
fn classify_document(
    mut node: YamlNode,
    file: &str,
    documents: &mut KubeadmDocuments,
    state: &mut ImportState,
) {
    if let Some(kind) = component_files::component_file_kind(&node) {
        return documents.put(kind, node, file, state);
    }
    let whole = file_origin(file, "", DocumentPath::root(), node.place);
    // The code below has more specific errors for the configs of kubeadm and Kubernetes.
    if let Some((kind, mut error)) = foreign_files::identify_foreign_document(&node)
        && kind != ForeignDocumentKind::KubernetesConfig
    {
        if embeds_kubeadm_config(&node) {
            error.hint = Some(
                "save the kubeadm config from the cloud-init write_files entry as a file, and \
                 import that file"
                    .to_owned(),
            );
        }
        return if kind == ForeignDocumentKind::KubernetesObject {
            documents.1.push((whole, error))
        } else {
            state.record_error(&whole, error)
        };
    }
    let YamlValue::Map(entries) = &mut node.body else {
        let message = format!(
            "a YAML document must be a mapping, but this one is {}",
            node.describe_type()
        );
        return state.record_error(&whole, ValueError::new(message));
    };
    let mut take_field = |name: &'static str| {
        let index = entries
            .iter()
            .position(|(key, _)| key.text.as_deref() == Some(name))?;
        let (key, value) = entries.remove(index);
        let text = value.text().unwrap_or_default().to_owned();
        Some((text, file_origin(file, "", field_path(&[name]), key.place)))
    };
    let version = take_field("apiVersion").unwrap_or_else(|| (String::new(), whole.clone()));
    let kind = take_field("kind").unwrap_or_else(|| (String::new(), whole.clone()));
    // `KubeletConfiguration` has no `v1`, but files with that version are common.
    let mut read_as = version.0.as_str();
    if kind.0 == KUBELET_KIND && read_as == "kubelet.config.k8s.io/v1" {
        read_as = "kubelet.config.k8s.io/v1beta1";
        let why = "kubelet has no such API version; the document is read as v1beta1";
        state.record_skipped(&version.1, why, format!("change apiVersion to {read_as}"));
    }
    if let Some(right) = corrected_api_version(read_as, &kind.0) {
        let why = format!(
            "this apiVersion is kubeadm's API version, and kubeadm ignores a {} that uses it",
            kind.0
        );
        return state.record_skipped(&version.1, &why, format!("change apiVersion to {right}"));
    }
    match check_kind(read_as, &kind.0) {
        Ok(kind) => documents.put(kind, node, file, state),
        Err((is_version_error, error)) => {
            let origin = if is_version_error {
                &version.1
            } else {
                &kind.1
            };
            state.record_error(origin, error);
        }
    }
}

/// Whether a cloud-init config has a kubeadm document in `write_files`.
fn embeds_kubeadm_config(node: &YamlNode) -> bool {
    let files = node.get("write_files").map(YamlNode::list_entries);
    let mut texts = files.into_iter().flatten();
    texts.any(|file| {
        let text = file.get("content").and_then(YamlNode::text);
        text.is_some_and(|text| text.contains(KUBEADM_API_PREFIX))
    })
}

/// Returns the correct `apiVersion` for a kubelet or kube-proxy document that wrongly uses
/// kubeadm's.
fn corrected_api_version(version: &str, kind: &str) -> Option<&'static str> {
    let number = version.strip_prefix(KUBEADM_API_PREFIX)?;
    let found = KINDS.iter().find(|(name, _)| *name == kind);
    let right = found.and_then(|(_, version)| *version);
    right.filter(|_| KUBEADM_VERSIONS.contains(&number))
}

/// Returns the error for an input document that is already in machined's format.
pub(super) fn already_imported_error() -> ValueError {
    let error = ValueError::new("the document is already a machined config and needs no import");
    error.with_hint("pass the file to machinectl validate or apply-config")
}

/// Returns the known kind, or an error and whether that error concerns `apiVersion` instead of
/// `kind`.
fn check_kind(version: &str, kind: &str) -> Result<&'static str, (bool, ValueError)> {
    let found = KINDS.iter().find(|(name, _)| *name == kind);
    if version.is_empty() {
        let hint = match found {
            Some((_, Some(version))) => (*version).to_owned(),
            _ => format!("the supported versions are {KUBEADM_API_PREFIX}v1beta1 to v1beta4"),
        };
        return Err((
            true,
            ValueError::new("the document to import has no apiVersion").with_hint(hint),
        ));
    }
    if version == machine_config::syntax::API_VERSION {
        return Err((true, already_imported_error()));
    }
    let kubeadm_version = version.strip_prefix(KUBEADM_API_PREFIX);
    if let Some(number) = kubeadm_version
        && !KUBEADM_VERSIONS.contains(&number)
    {
        let error = ValueError::new(format!(
            "unsupported apiVersion {}",
            quote_and_truncate(version)
        ));
        let hint = "kubeadm API versions v1beta1 to v1beta4 are supported; convert older files with kubeadm config migrate";
        return Err((true, error.with_hint(hint)));
    }
    let Some((kind, wanted)) = found else {
        let kinds = || KINDS.iter().map(|(name, _)| *name);
        let error = match kind {
            "" => ValueError::new("the document to import has no kind"),
            kind => ValueError::new(format!(
                "unknown document kind {}",
                quote_and_truncate(kind)
            )),
        };
        let hint = match closest_match(kind, kinds()) {
            Some(suggestion) => format!("did you mean {suggestion}?"),
            None => format!(
                "set the kubeadm document's kind to one of {}",
                kinds().collect::<Vec<_>>().join(", ")
            ),
        };
        return Err((false, error.with_hint(hint)));
    };
    let right = match wanted {
        Some(wanted) => *wanted == version,
        None => kubeadm_version.is_some(),
    };
    if right {
        return Ok(kind);
    }
    let hint = match wanted {
        Some(wanted) => format!("{kind} requires apiVersion {wanted}"),
        None => format!("{kind} requires apiVersion {KUBEADM_API_PREFIX}v1beta1 to v1beta4"),
    };
    let error = ValueError::new(format!(
        "unsupported apiVersion {}",
        quote_and_truncate(version)
    ));
    Err((true, error.with_hint(hint)))
}
