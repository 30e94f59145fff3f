//! Imports the taints of kubeadm's `nodeRegistration`.

use machine_config::{KubernetesVersion, Role};
use serde_json::{Map, Value};

use super::account::Account;
use super::draft::at;
use super::input::{Item, Origin};

const MASTER: &str = "node-role.kubernetes.io/master";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// Imports a taint list. kubeadm and the agent both taint control planes by default, but an
/// explicit list in kubeadm replaces that default.
pub(super) fn carry(item: Option<Item>, role: Option<Role>, account: &mut Account) {
    let Some(item) = item else { return };
    let whole = item.origin.clone();
    let written = read(item, account);
    let of_role = match role {
        Some(Role::ControlPlane) => roles(&written, account),
        _ => None,
    };
    if role == Some(Role::ControlPlane) && of_role.is_none() {
        let path = at(&["cluster", "allowSchedulingOnControlPlanes"]);
        account.draft.set(path, true, whole);
    }
    let here = target(account).map(own);
    let mut given = of_role.unwrap_or_default().to_vec();
    if of_role.is_some() {
        given.extend(here.unwrap_or_default());
    }
    for (taint, origin) in written {
        let Some(key) = given.iter().find(|key| is_bare(&taint, key)) else {
            let to = at(&["machine", "kubelet", "taints"]);
            account.draft.add(to, Value::Object(taint), origin);
            continue;
        };
        if let Some(here) = here.filter(|here| !here.contains(key)) {
            let what = format!("is the default control plane taint, which the machine gets as {}", here.join(","));
            account.note(&origin, &what, "no action is needed");
        }
    }
}

fn read(item: Item, account: &mut Account) -> Vec<(Map<String, Value>, Origin)> {
    let mut written = Vec::new();
    for entry in account.entries(Some(item)) {
        let origin = entry.origin.clone();
        let mut taint = Map::new();
        account.section(Some(entry), |account, section| {
            for name in ["key", "value", "effect"] {
                let text = section.take(name).and_then(|item| account.text(&item));
                if let Some(text) = text.filter(|text| !text.is_empty()) {
                    taint.insert(name.to_owned(), Value::from(text));
                }
            }
            account.leave_unless(
                section.take("timeAdded"),
                &[],
                "is a timestamp that a running cluster sets, not configuration",
                "remove this field",
            );
        });
        written.push((taint, origin));
    }
    written
}

/// Returns the default control plane taints if the list contains them. The keys are those of the
/// input's Kubernetes version, which may differ from the machine's.
fn roles(
    written: &[(Map<String, Value>, Origin)],
    account: &Account,
) -> Option<&'static [&'static str]> {
    let version = account.draft.origin(&["cluster", "kubernetesVersion"]);
    let replaced = matches!(version, Some(Origin::Flag(_)));
    let minor = account.minor.or(target(account).filter(|_| !replaced));
    let candidates = match minor {
        Some(minor) => vec![own(minor)],
        None => vec![own(24), own(25), own(23)],
    };
    let has = |key: &&str| written.iter().any(|(taint, _)| is_bare(taint, key));
    candidates.into_iter().find(|own| own.iter().all(has))
}

fn is_bare(taint: &Map<String, Value>, key: &str) -> bool {
    let word = |name: &str| taint.get(name).and_then(Value::as_str).unwrap_or_default();
    word("key") == key && word("effect") == "NoSchedule" && word("value").is_empty()
}

/// Returns the Kubernetes minor version that the imported machine will run.
fn target(account: &Account) -> Option<u16> {
    let version = account.draft.text(&["cluster", "kubernetesVersion"]);
    let version = version.and_then(|text| text.parse::<KubernetesVersion>().ok());
    version.map(|version| version.minor())
}

/// Returns the taints that kubeadm and the agent give a control plane by default in Kubernetes
/// 1.`minor`.
fn own(minor: u16) -> &'static [&'static str] {
    match minor {
        ..24 => &[MASTER],
        24 => &[MASTER, CONTROL_PLANE],
        _ => &[CONTROL_PLANE],
    }
}
