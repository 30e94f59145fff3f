//! Files of the control plane's programs that are documents of the input.

use machine_config::Program;
use machine_config::syntax::{Node, Writer};

use super::account::Account;
use super::documents::Documents;
use super::draft::at;

/// How the API server encrypts: keys are the cluster's own.
pub(super) const ENCRYPTION: &str = "EncryptionConfiguration";

const API_SERVER: &str = "apiserver.config.k8s.io/";

/// Kind, how its `apiVersion` begins, whose it is, the field, and the argument that names its file.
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

/// Which of them a document is, if it is one.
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

/// Puts each into its field.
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
