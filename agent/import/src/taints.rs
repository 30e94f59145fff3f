//! Imports the taints of kubeadm's `nodeRegistration`.

use machine_config::{KubernetesVersion, Role};
use serde_json::{Map, Value};

use super::draft::field_path;
use super::input::{InputValue, ValueOrigin};
use super::state::ImportState;

const MASTER_TAINT: &str = "node-role.kubernetes.io/master";
const CONTROL_PLANE_TAINT: &str = "node-role.kubernetes.io/control-plane";

/// Imports a taint list. kubeadm and the agent both taint control planes by default, but an
/// explicit list in kubeadm replaces that default.
pub(super) fn import_taints(item: Option<InputValue>, role: Option<Role>, state: &mut ImportState) {
    let Some(item) = item else { return };
    let whole = item.origin.clone();
    let written = read_taints(item, state);
    let role_taints = match role {
        Some(Role::ControlPlane) => find_role_taints(&written, state),
        _ => None,
    };
    if role == Some(Role::ControlPlane) && role_taints.is_none() {
        let path = field_path(&["cluster", "allowSchedulingOnControlPlanes"]);
        state.draft.set(path, true, whole);
    }
    let target_taints = target_minor(state).map(default_role_taints);
    let mut given = role_taints.unwrap_or_default().to_vec();
    if role_taints.is_some() {
        given.extend(target_taints.unwrap_or_default());
    }
    for (taint, origin) in written {
        let Some(key) = given.iter().find(|key| is_no_schedule_taint(&taint, key)) else {
            let to = field_path(&["machine", "kubelet", "taints"]);
            state.draft.append(to, Value::Object(taint), origin);
            continue;
        };
        if let Some(target_taints) =
            target_taints.filter(|target_taints| !target_taints.contains(key))
        {
            let message = format!(
                "this taint is the default control plane taint, which the machine gets as {}",
                target_taints.join(",")
            );
            state.record_note(&origin, &message, "no action is needed");
        }
    }
}

fn read_taints(
    item: InputValue,
    state: &mut ImportState,
) -> Vec<(Map<String, Value>, ValueOrigin)> {
    let mut written = Vec::new();
    for entry in state.expect_list(Some(item)) {
        let origin = entry.origin.clone();
        let mut taint = Map::new();
        state.import_section_with(Some(entry), |state, section| {
            for name in ["key", "value", "effect"] {
                let text = section
                    .take(name)
                    .and_then(|item| state.expect_scalar(&item));
                if let Some(text) = text.filter(|text| !text.is_empty()) {
                    taint.insert(name.to_owned(), Value::from(text));
                }
            }
            state.skip_unless_default(
                section.take("timeAdded"),
                &[],
                "a taint's timeAdded is a timestamp that a running cluster sets, not configuration",
                "remove this field",
            );
        });
        written.push((taint, origin));
    }
    written
}

/// Returns the default control plane taints if the list contains them. The keys are those of the
/// input's Kubernetes version, which may differ from the machine's.
fn find_role_taints(
    written: &[(Map<String, Value>, ValueOrigin)],
    state: &ImportState,
) -> Option<&'static [&'static str]> {
    let version = state.draft.origin(&["cluster", "kubernetesVersion"]);
    let replaced = matches!(version, Some(ValueOrigin::Flag(_)));
    let minor = state.minor.or(target_minor(state).filter(|_| !replaced));
    let candidates = match minor {
        Some(minor) => vec![default_role_taints(minor)],
        None => vec![
            default_role_taints(24),
            default_role_taints(25),
            default_role_taints(23),
        ],
    };
    let has = |key: &&str| {
        written
            .iter()
            .any(|(taint, _)| is_no_schedule_taint(taint, key))
    };
    candidates.into_iter().find(|own| own.iter().all(has))
}

fn is_no_schedule_taint(taint: &Map<String, Value>, key: &str) -> bool {
    let word = |name: &str| taint.get(name).and_then(Value::as_str).unwrap_or_default();
    word("key") == key && word("effect") == "NoSchedule" && word("value").is_empty()
}

/// Returns the Kubernetes minor version that the imported machine will run.
fn target_minor(state: &ImportState) -> Option<u16> {
    let version = state.draft.string_at(&["cluster", "kubernetesVersion"]);
    let version = version.and_then(|text| text.parse::<KubernetesVersion>().ok());
    version.map(|version| version.minor())
}

/// Returns the taints that kubeadm and the agent give a control plane by default in Kubernetes
/// 1.`minor`.
fn default_role_taints(minor: u16) -> &'static [&'static str] {
    match minor {
        ..24 => &[MASTER_TAINT],
        24 => &[MASTER_TAINT, CONTROL_PLANE_TAINT],
        _ => &[CONTROL_PLANE_TAINT],
    }
}
