//! Imports control plane config files, such as an audit policy, that are included as documents in
//! the input.

use machine_config::Program;
use machine_config::syntax::{Node, Writer};

use super::account::Account;
use super::documents::Documents;
use super::draft::at;

/// The kind of the API server's encryption config. It is not imported, because the keys come from
/// the cluster secrets.
pub(super) const ENCRYPTION: &str = "EncryptionConfiguration";

const API_SERVER: &str = "apiserver.config.k8s.io/";

/// A component config file, as (kind, `apiVersion` prefix, component, config field, argument that
/// names the file).
type File = (
    &'static str,
    &'static str,
    Program,
    &'static str,
    &'static str,
);
const FILES: [File; 6] = [
    (
        "KubeSchedulerConfiguration",
        "kubescheduler.config.k8s.io/",
        Program::Scheduler,
        "config",
        "config",
    ),
    (
        "Policy",
        "audit.k8s.io/",
        Program::ApiServer,
        "auditPolicy",
        "audit-policy-file",
    ),
    (
        "AdmissionConfiguration",
        API_SERVER,
        Program::ApiServer,
        "admissionConfiguration",
        "admission-control-config-file",
    ),
    (
        "AuthenticationConfiguration",
        API_SERVER,
        Program::ApiServer,
        "authenticationConfiguration",
        "authentication-config",
    ),
    (
        "AuthorizationConfiguration",
        API_SERVER,
        Program::ApiServer,
        "authorizationConfiguration",
        "authorization-config",
    ),
    (
        "TracingConfiguration",
        API_SERVER,
        Program::ApiServer,
        "tracingConfiguration",
        "tracing-config-file",
    ),
];

/// Returns the document's kind if it is a known component config file.
pub(super) fn kind(node: &Node) -> Option<&'static str> {
    let text = |key| node.get(key).and_then(Node::text);
    let (version, kind) = (text("apiVersion")?, text("kind")?);
    if kind == ENCRYPTION && version.starts_with(API_SERVER) {
        return Some(ENCRYPTION);
    }
    let file = FILES
        .iter()
        .find(|(known, group, ..)| *known == kind && version.starts_with(group));
    file.map(|(known, ..)| *known)
}

/// Moves each component config file from the input into its config field.
pub(super) fn files(found: &mut Documents, account: &mut Account) {
    for (kind, _, program, field, flag) in FILES {
        let Some(item) = found.take(kind) else {
            continue;
        };
        let mut out = Writer::empty();
        out.node(&item.node);
        let component = match program {
            Program::Scheduler => "scheduler",
            _ => "apiServer",
        };
        let to = at(&["cluster", component, field]);
        account.draft.try_set(to, out.finish(), item.origin);
        account.given.push((program, flag, kind));
    }
}
