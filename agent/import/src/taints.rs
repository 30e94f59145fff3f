//! Taints of a machine's `nodeRegistration`.

use machine_config::{KubernetesVersion, Role};
use serde_json::{Map, Value};

use super::account::Account;
use super::draft::at;
use super::input::{Item, Origin};

const MASTER: &str = "node-role.kubernetes.io/master";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// Without any written, both kubeadm and the agent taint a control plane machine; what is written is all that it gets.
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
            let what = format!("is the role's own taint, which is {} here", here.join(","));
            account.note(&origin, &what, "nothing is needed");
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
                "is when a running cluster set it",
                "remove it",
            );
        });
        written.push((taint, origin));
    }
    written
}

/// Which of the taints are those that the role has by itself, in the version that the input is for: where the machine gets
/// another, the role's taint may have another name.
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

/// The minor version that the machine gets.
fn target(account: &Account) -> Option<u16> {
    let version = account.draft.text(&["cluster", "kubernetesVersion"]);
    let version = version.and_then(|text| text.parse::<KubernetesVersion>().ok());
    version.map(|version| version.minor())
}

/// The taints that kubeadm and the agent give a control plane machine of 1.x by themselves.
fn own(minor: u16) -> &'static [&'static str] {
    match minor {
        ..24 => &[MASTER],
        24 => &[MASTER, CONTROL_PLANE],
        _ => &[CONTROL_PLANE],
    }
}
