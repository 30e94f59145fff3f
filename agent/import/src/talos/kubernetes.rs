//! Imports Talos's Kubernetes documents: cluster, node, KubePrism, audit, authentication,
//! authorization and admission.

use machine_config::KubernetesVersion;
use machine_config::syntax::{Body, Key, Node};

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};
use super::documents::Parts;
use super::{cluster, features, kubelet, machine, programs, text_of};

/// The key of the control plane role label, and of the taint that keeps pods off control planes.
pub(super) const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The label that excludes a node from external load balancers.
pub(super) const NO_LOAD_BALANCER: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The labels that the agent sets on control planes automatically.
const OWN_LABELS: [&str; 2] = [CONTROL_PLANE, NO_LOAD_BALANCER];

pub(super) fn cluster(section: &mut Section, _: &mut Parts, account: &mut Account) {
    account.carry(section.take("clusterName"), at(&["cluster", "name"]));
    cluster::endpoint(section.take("endpoint"), account);
}

pub(super) fn node(section: &mut Section, _: &mut Parts, account: &mut Account) {
    kubelet::registration(section, account);
    kubelet::node_ip(section.take("nodeIP"), account);
    let controls = account.draft.text(&["machine", "role"]) == Some("controlplane");
    let kubelet = ["machine", "kubelet"];
    let [labels, annotations] =
        ["nodeLabels", "nodeAnnotations"].map(|name| [kubelet[0], kubelet[1], name]);
    let own = |item: Item| without(item, if controls { &OWN_LABELS } else { &[] });
    let origin = section.origin("taints").or(section.origin("labels"));
    let written = section.take("labels");
    if let Some(written) = &written
        && controls
        && written.node.get(NO_LOAD_BALANCER).is_none()
    {
        account.note(
            &written.origin,
            &format!("lacks the label {NO_LOAD_BALANCER}, but control planes always get it, so cloud load balancers and MetalLB exclude them"),
            "for MetalLB, set ignoreExcludeLB in the Helm chart's values",
        );
    }
    machine::texts(written.map(own), &labels, account);
    machine::texts(section.take("annotations"), &annotations, account);
    let taints = section.take("taints");
    let tainted = taints
        .as_ref()
        .is_some_and(|taints| taints.node.get(CONTROL_PLANE).is_some());
    if controls {
        let taints = taints.map(|taints| without(taints, &[CONTROL_PLANE]));
        machine::taints(taints, account);
        // A document with neither taints nor labels keeps the default control plane taint.
        if let Some(origin) = origin.filter(|_| !tainted) {
            let path = at(&["cluster", "allowSchedulingOnControlPlanes"]);
            account.draft.set(path, true, origin);
        }
    } else {
        machine::taints(taints, account);
    }
}

/// Removes the given keys from a mapping.
fn without(mut item: Item, keys: &[&str]) -> Item {
    if let Body::Map(entries) = &mut item.node.body {
        let other = |key: &Key| !keys.contains(&key.text.as_deref().unwrap_or_default());
        entries.retain(|(key, _)| other(key));
    }
    item
}

pub(super) fn load_balancer(section: &mut Section, _: &mut Parts, account: &mut Account) {
    if let Some(origin) = section.origin("port") {
        let path = at(&["cluster", "nodeLoadBalancer"]);
        account.draft.set(path, true, origin);
    }
    features::port(section.take("port"), account);
    let name = section.take("tlsServerName");
    let why = "kubelet always verifies the API server by the control plane endpoint's name";
    account.leave_unless(name, &[], why, "remove this setting");
}

pub(super) fn audit_policy(section: &mut Section, _: &mut Parts, account: &mut Account) {
    if let Some(item) = section.take("configuration")
        && let Some(text) = text_of(&item)
    {
        let to = at(&["cluster", "apiServer", "auditPolicy"]);
        account.draft.try_set(to, text, item.origin);
    }
}

/// Imports the authentication config, and adds the `apiVersion` and `kind` that Talos omits.
pub(super) fn authentication(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let Some(item) = section.take("configuration") else {
        return;
    };
    let Some(text) = text_of(&item) else { return };
    let version = account.draft.text(&["cluster", "kubernetesVersion"]);
    let version = version.and_then(|text| text.parse::<KubernetesVersion>().ok());
    let api = if version.is_none_or(|version| version.at_least(34)) {
        "v1"
    } else {
        "v1beta1"
    };
    let head =
        format!("apiVersion: apiserver.config.k8s.io/{api}\nkind: AuthenticationConfiguration\n");
    let to = at(&["cluster", "apiServer", "authenticationConfiguration"]);
    account.draft.try_set(to, head + &text, item.origin);
}

/// Reports authorizers as skipped, except for `Node` and `RBAC`, which are enabled by default.
pub(super) fn authorizer(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let _ = section.take("name");
    let instead = "cluster.apiServer.authorizationConfiguration";
    let why = "the API server uses only the Node and RBAC authorizers by default";
    account.leave_unless(section.take("type"), &["Node", "RBAC"], why, instead);
    account.leave_unless(section.take("webhook"), &[], why, instead);
}

/// Combines the admission plugin configs into one `AdmissionConfiguration` for the API server.
pub(super) fn admission(plugins: Vec<Item>, account: &mut Account) {
    let Some(first) = plugins.first() else {
        return;
    };
    let (origin, place) = (first.origin.clone(), first.node.place);
    let plugins = plugins.into_iter();
    let plugins = plugins.map(|plugin| without(plugin, &["apiVersion", "kind"]).node);
    let list = Node {
        place,
        bytes: 0..0,
        body: Body::List(plugins.collect()),
    };
    let mut out = programs::admission();
    out.listed("plugins", &list);
    let to = at(&["cluster", "apiServer", "admissionConfiguration"]);
    account.draft.try_set(to, out.finish(), origin);
}
