//! Checks the Kubernetes syntax of label and taint keys and values.

use crate::problem::ValueError;
use crate::types::{Role, WORKER_ROLE_LABEL, check_dns_subdomain};

/// Checks a label or taint key, which has the form `[prefix/]name`.
pub(super) fn check_key(key: &str) -> Result<(), ValueError> {
    const HINT: &str = "write the label, annotation or taint key as name or domain/name, for example example.com/disk";
    let (prefix, name) = match key.split_once('/') {
        Some((prefix, name)) => (Some(prefix), name),
        None => (None, key),
    };
    if let Some(prefix) = prefix
        && let Err(error) = check_dns_subdomain(prefix)
    {
        let message = format!(
            "the domain prefix of the label, annotation or taint key is invalid: {}",
            error.message
        );
        return Err(ValueError::new(message).with_hint(HINT));
    }
    if name.is_empty() || !is_label_name(name) {
        let message = "the name in a label, annotation or taint key must be 1 to 63 letters, \
                       digits, -, _ and ., starting and ending with a letter or digit";
        return Err(ValueError::new(message).with_hint(HINT));
    }
    Ok(())
}

/// Checks a label or taint value, which is empty or has the same syntax as a key's name.
pub(super) fn check_value(value: &str) -> Result<(), ValueError> {
    if value.is_empty() || is_label_name(value) {
        return Ok(());
    }
    let message = "is not a valid label value";
    Err(ValueError::new(message).with_hint(
        "in a label or taint value, use at most 63 letters, digits, -, _ and ., starting and \
         ending with a letter or digit",
    ))
}

/// Whether `text` is a valid Kubernetes label value.
#[must_use]
pub fn is_label_value(text: &str) -> bool {
    check_value(text).is_ok()
}

fn is_label_name(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    let edge = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    text.len() <= 63
        && text.bytes().all(inner)
        && edge(text.bytes().next())
        && edge(text.bytes().last())
}

/// Checks that a config may set this node label. Under `kubernetes.io` and `k8s.io`, it may set
/// only the labels that kubelet is allowed to set, and the role labels that a control plane's agent
/// applies.
pub(super) fn check_node_label_allowed(key: &str, role: Role) -> Result<(), ValueError> {
    let Some((prefix, name)) = key.split_once('/') else {
        return Ok(());
    };
    let is_under = |domain: &str| {
        prefix == domain
            || prefix
                .strip_suffix(domain)
                .is_some_and(|rest| rest.ends_with('.'))
    };
    if prefix == "node-role.kubernetes.io" {
        let message = "a node may not assign this role label to itself";
        return match name {
            "control-plane" | "master" => Err(ValueError::new(message)
                .with_hint("the agent labels control plane machines automatically")),
            // A control plane's agent can label any node. It applies the roles in its own config,
            // and the worker role to workers.
            _ if role.is_control_plane() || key == WORKER_ROLE_LABEL => Ok(()),
            _ => Err(ValueError::new(message).with_hint(format!(
                "after the node has joined, run kubectl label node NAME {key}=; the only role \
                 label that a worker's config may set is {WORKER_ROLE_LABEL}"
            ))),
        };
    }
    match key {
        "kubernetes.io/hostname" => {
            return Err(
                ValueError::new("kubelet sets this label, so the config cannot set it")
                    .with_hint("use machine.hostname"),
            );
        }
        "kubernetes.io/os"
        | "kubernetes.io/arch"
        | "beta.kubernetes.io/os"
        | "beta.kubernetes.io/arch" => {
            return Err(
                ValueError::new("kubelet sets this label, so the config cannot set it")
                    .with_hint("remove the label"),
            );
        }
        "beta.kubernetes.io/instance-type"
        | "topology.kubernetes.io/region"
        | "topology.kubernetes.io/zone"
        | "failure-domain.beta.kubernetes.io/region"
        | "failure-domain.beta.kubernetes.io/zone" => return Ok(()),
        _ => {}
    }
    if is_under("kubelet.kubernetes.io") || is_under("node.kubernetes.io") {
        return Ok(());
    }
    if is_under("kubernetes.io") || is_under("k8s.io") {
        return Err(ValueError::new(
            "a node may not set its own labels under kubernetes.io or k8s.io",
        )
        .with_hint("use the prefix node.kubernetes.io/ or your own domain for the label"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn custom_node_role_label_is_refused_on_workers_and_control_plane_label_on_both_roles() {
        let refused = |name: &str, role| {
            let key = format!("node-role.kubernetes.io/{name}");
            check_node_label_allowed(&key, role).is_err()
        };
        for (name, on_worker, on_control_plane) in [
            ("worker", false, false),
            ("storage", true, false),
            ("control-plane", true, true),
            ("master", true, true),
        ] {
            assert_eq!(refused(name, Role::Worker), on_worker, "{name}");
            assert_eq!(
                refused(name, Role::ControlPlane),
                on_control_plane,
                "{name}"
            );
        }
    }
}
