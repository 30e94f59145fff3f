//! Parses the input files into documents, and checks that each kubeadm document kind is known and
//! occurs only once.

use machine_config::foreign_files::ForeignKind;
use machine_config::syntax::{self, Body, Node, Path, Place, nearest, quote};
use machine_config::{Fault, Problem, foreign_files};

use super::account::Account;
use super::draft::at;
use super::finding::Finding;
use super::input::{Item, Origin};
use super::{Source, configmap, doubled, programs};

pub(super) const INIT: &str = "InitConfiguration";
pub(super) const CLUSTER: &str = "ClusterConfiguration";
pub(super) const JOIN: &str = "JoinConfiguration";
pub(super) const KUBELET: &str = "KubeletConfiguration";
pub(super) const PROXY: &str = "KubeProxyConfiguration";
const STATUS: &str = "ClusterStatus";
const RESET: &str = "ResetConfiguration";
const UPGRADE: &str = "UpgradeConfiguration";

const KUBEADM: &str = "kubeadm.k8s.io/";
const KUBEADM_VERSIONS: [&str; 4] = ["v1beta1", "v1beta2", "v1beta3", "v1beta4"];

/// All known document kinds, with their `apiVersion` if it is not in kubeadm's API group.
const KINDS: [(&str, Option<&str>); 8] = [
    (INIT, None),
    (CLUSTER, None),
    (JOIN, None),
    (STATUS, None),
    (RESET, None),
    (UPGRADE, None),
    (KUBELET, Some("kubelet.config.k8s.io/v1beta1")),
    (PROXY, Some("kubeproxy.config.k8s.io/v1alpha1")),
];

/// Returns the message and hint for a document kind that is recognized but not imported.
pub(super) fn of_no_use(kind: &str) -> (&'static str, &'static str) {
    match kind {
        STATUS => (
            "is kubeadm's record of a running cluster, not configuration",
            "no action is needed: etcd members are discovered automatically",
        ),
        programs::ENCRYPTION => (
            "Kubernetes Secrets are encrypted with the key in ClusterSecrets instead",
            "no action is needed",
        ),
        _ => (
            "configures a kubeadm command that machines do not use",
            "remove this document",
        ),
    }
}

/// The kubeadm documents of all input files by kind, and the errors for any other Kubernetes
/// objects in those files.
#[derive(Default)]
pub(super) struct Documents(Vec<(&'static str, Item)>, Vec<(Origin, Fault)>);

impl Documents {
    pub(super) fn has(&self, kind: &str) -> bool {
        self.0.iter().any(|(found, _)| *found == kind)
    }

    pub(super) fn take(&mut self, kind: &str) -> Option<Item> {
        let index = self.0.iter().position(|(found, _)| *found == kind)?;
        Some(self.0.remove(index).1)
    }

    fn put(&mut self, kind: &'static str, node: Node, file: &str, account: &mut Account) {
        let origin = written(file, kind, Path::root(), node.place);
        if let Some((_, first)) = self.0.iter().find(|(found, _)| *found == kind) {
            let message = format!("duplicate document; the first one is at {}", first.origin.spot());
            let hint = "keep only one document of this kind: each run imports one machine";
            account.refuse(&origin, Fault::new(message).hint(hint));
        } else {
            self.0.push((kind, Item { origin, node }));
        }
    }

    /// Returns the documents that have not been taken.
    pub(super) fn rest(self) -> Vec<(&'static str, Item)> {
        self.0
    }
}

/// Parses all input files. Records an error for each document that cannot be imported.
pub(super) fn read(sources: &[Source], account: &mut Account) -> Documents {
    let mut documents = Documents::default();
    for source in sources {
        for node in parsed(source, account) {
            for (file, node) in configmap::open(source, node, account) {
                sort(node, &file, &mut documents, account);
            }
        }
    }
    // kubeadm ignores other Kubernetes objects next to its own documents.
    for (origin, fault) in std::mem::take(&mut documents.1) {
        if documents.0.is_empty() {
            account.refuse(&origin, fault)
        } else {
            account.leave(&origin, &fault.message, fault.hint.unwrap_or_default())
        }
    }
    if documents.0.is_empty() && account.problems.is_empty() {
        let origin = Origin::Nowhere("");
        let hint = "provide a document such as apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration";
        account.refuse(
            &origin,
            Fault::new("the input contains no kubeadm document").hint(hint),
        );
    }
    documents
}

/// Returns all documents of a Talos input file, and unwraps the output of `talosctl get
/// machineconfig`.
pub(super) fn roots(source: &Source, account: &mut Account) -> Vec<Item> {
    let mut roots = Vec::new();
    for node in parsed(source, account) {
        match running(&node) {
            Some(spec) => roots.extend(inside(source, spec, account)),
            None => roots.push(node),
        }
    }
    let item = |node: Node| Item {
        origin: written(&source.name, "", Path::root(), node.place),
        node,
    };
    roots.into_iter().map(item).collect()
}

/// Returns the `spec` of a resource printed by `talosctl get machineconfig -o yaml`, or `None` for
/// other documents.
fn running(node: &Node) -> Option<&Node> {
    let kind = node.get("metadata")?.get("type")?.text()?;
    let spec = node
        .get("spec")
        .filter(|_| kind.starts_with("MachineConfig"));
    spec.filter(|spec| !spec.is_nothing())
}

/// Parses the documents inside `spec`, with line numbers that refer to the enclosing file.
fn inside(source: &Source, spec: &Node, account: &mut Account) -> Vec<Node> {
    let Some(text) = spec.text() else {
        return vec![spec.clone()];
    };
    let mut nodes = parse(text, &format!("{} spec", source.name), account);
    // The embedded text starts on the line of the `spec` value.
    nodes
        .iter_mut()
        .for_each(|node| node.lower(spec.place.line - 1));
    nodes
}

fn parsed(source: &Source, account: &mut Account) -> Vec<Node> {
    match machine_config::syntax::text(&source.bytes) {
        Ok(text) => parse(text, &source.name, account),
        Err(refused) => {
            tell(refused, &source.name, account);
            Vec::new()
        }
    }
}

/// Parses YAML text into documents. Records syntax errors and handles duplicate keys.
pub(super) fn parse(text: &str, file: &str, account: &mut Account) -> Vec<Node> {
    let mut problems = Vec::new();
    let mut roots = syntax::parse_resolved(text, &mut problems);
    tell(problems, file, account);
    roots.retain(|node| !node.is_nothing());
    for node in &mut roots {
        if account.many {
            doubled::refuse(node, file, &Path::root(), account)
        } else {
            doubled::last_counts(node, file, &Path::root(), account)
        }
    }
    roots
}

fn tell(problems: impl IntoIterator<Item = Problem>, file: &str, account: &mut Account) {
    let finding = |problem| Finding {
        file: file.to_owned(),
        problem,
    };
    account.problems.extend(problems.into_iter().map(finding));
}

pub(super) fn written(file: &str, kind: &'static str, path: Path, place: Place) -> Origin {
    Origin::Written {
        file: file.to_owned(),
        kind,
        path,
        place,
    }
}

/// Stores a document under its kind, or records why it cannot be imported.
fn sort(mut node: Node, file: &str, documents: &mut Documents, account: &mut Account) {
    if let Some(kind) = programs::kind(&node) {
        return documents.put(kind, node, file, account);
    }
    let whole = written(file, "", Path::root(), node.place);
    // The code below has more specific errors for the configs of kubeadm and Kubernetes.
    if let Some((kind, mut fault)) = foreign_files::identify(&node)
        && kind != ForeignKind::KubernetesConfig
    {
        if holds_kubeadms(&node) {
            fault.hint =
                Some("save the kubeadm config from the cloud-init write_files entry as a file, and import that file".to_owned());
        }
        return if kind == ForeignKind::KubernetesObject {
            documents.1.push((whole, fault))
        } else {
            account.refuse(&whole, fault)
        };
    }
    let Body::Map(entries) = &mut node.body else {
        let message = format!(
            "a YAML document must be a mapping, but this one is {}",
            node.describe()
        );
        return account.refuse(&whole, Fault::new(message));
    };
    let mut word = |name: &'static str| {
        let index = entries
            .iter()
            .position(|(key, _)| key.text.as_deref() == Some(name))?;
        let (key, value) = entries.remove(index);
        let text = value.text().unwrap_or_default().to_owned();
        Some((text, written(file, "", at(&[name]), key.place)))
    };
    let version = word("apiVersion").unwrap_or_else(|| (String::new(), whole.clone()));
    let kind = word("kind").unwrap_or_else(|| (String::new(), whole.clone()));
    // `KubeletConfiguration` has no `v1`, but files with that version are common.
    let mut read_as = version.0.as_str();
    if kind.0 == KUBELET && read_as == "kubelet.config.k8s.io/v1" {
        read_as = "kubelet.config.k8s.io/v1beta1";
        let why = "kubelet has no such API version; the document is read as v1beta1";
        account.leave(&version.1, why, format!("change apiVersion to {read_as}"));
    }
    if let Some(right) = read_over(read_as, &kind.0) {
        let why = format!(
            "is kubeadm's API version, and kubeadm ignores a {} that uses it",
            kind.0
        );
        return account.leave(&version.1, &why, format!("change apiVersion to {right}"));
    }
    match known(read_as, &kind.0) {
        Ok(kind) => documents.put(kind, node, file, account),
        Err((of_version, fault)) => {
            let origin = if of_version { &version.1 } else { &kind.1 };
            account.refuse(origin, fault);
        }
    }
}

/// Whether a cloud-init config has a kubeadm document in `write_files`.
fn holds_kubeadms(node: &Node) -> bool {
    let files = node.get("write_files").map(Node::entries);
    let mut texts = files.into_iter().flatten();
    texts.any(|file| {
        let text = file.get("content").and_then(Node::text);
        text.is_some_and(|text| text.contains(KUBEADM))
    })
}

/// Returns the correct `apiVersion` for a kubelet or kube-proxy document that wrongly uses
/// kubeadm's.
fn read_over(version: &str, kind: &str) -> Option<&'static str> {
    let number = version.strip_prefix(KUBEADM)?;
    let found = KINDS.iter().find(|(name, _)| *name == kind);
    let right = found.and_then(|(_, version)| *version);
    right.filter(|_| KUBEADM_VERSIONS.contains(&number))
}

/// Returns the error for an input document that is already in machined's format.
pub(super) fn own() -> Fault {
    let fault = Fault::new("is already a machined config and needs no import");
    fault.hint("pass the file to machinectl validate or apply-config")
}

/// Returns the known kind, or an error and whether that error concerns `apiVersion` instead of
/// `kind`.
fn known(version: &str, kind: &str) -> Result<&'static str, (bool, Fault)> {
    let found = KINDS.iter().find(|(name, _)| *name == kind);
    if version.is_empty() {
        let hint = match found {
            Some((_, Some(version))) => (*version).to_owned(),
            _ => format!("the supported versions are {KUBEADM}v1beta1 to v1beta4"),
        };
        return Err((true, Fault::new("the document has no apiVersion").hint(hint)));
    }
    if version == machine_config::syntax::API_VERSION {
        return Err((true, own()));
    }
    let kubeadms = version.strip_prefix(KUBEADM);
    if let Some(number) = kubeadms
        && !KUBEADM_VERSIONS.contains(&number)
    {
        let fault = Fault::new(format!("unsupported apiVersion {}", quote(version)));
        let hint = "v1beta1 to v1beta4 are supported; convert older files with kubeadm config migrate";
        return Err((true, fault.hint(hint)));
    }
    let Some((kind, wanted)) = found else {
        let kinds = || KINDS.iter().map(|(name, _)| *name);
        let fault = match kind {
            "" => Fault::new("the document has no kind"),
            kind => Fault::new(format!("unknown document kind {}", quote(kind))),
        };
        let hint = match nearest(kind, kinds()) {
            Some(near) => format!("did you mean {near}?"),
            None => format!("set kind to one of {}", kinds().collect::<Vec<_>>().join(", ")),
        };
        return Err((false, fault.hint(hint)));
    };
    let right = match wanted {
        Some(wanted) => *wanted == version,
        None => kubeadms.is_some(),
    };
    if right {
        return Ok(kind);
    }
    let hint = match wanted {
        Some(wanted) => format!("{kind} requires apiVersion {wanted}"),
        None => format!("{kind} requires apiVersion {KUBEADM}v1beta1 to v1beta4"),
    };
    let fault = Fault::new(format!("unsupported apiVersion {}", quote(version)));
    Err((true, fault.hint(hint)))
}
