//! Warns about pods, Nodes and controllers that may not work with the new machines.
//! The survey cannot prove a failure, or cannot see the remedy, so these findings block nothing.

use machine_plan::render::KEEP_WORKER_LABEL;

use super::{TakeoverSurvey, short_list};

/// The controllers that undo a takeover's changes. Each has the prefix of a label or an annotation
/// that it sets on Nodes, and the warning that follows the Nodes' names.
const MANAGERS: [(&str, &str, &str); 7] = [
    (
        "cluster.x-k8s.io/machine",
        "Cluster API",
        "would remove the new etcd members; set spec.paused on the Cluster object before a \
         machine joins, and never resume the Cluster",
    ),
    (
        "kops.k8s.io/instancegroup",
        "kOps",
        "replaces retired machines and manages etcd's members itself; a takeover of a kOps \
         cluster is not supported",
    ),
    (
        "rke.cattle.io/machine",
        "Rancher",
        "may replace retired machines and change etcd's members; detach the cluster from \
         Rancher's provisioning before a machine joins",
    ),
    (
        "machine-controller/owned-by",
        "Kubermatic's machine-controller",
        "would replace retired machines; scale their MachineDeployments down as you retire them",
    ),
    (
        "worker.gardener.cloud/pool",
        "Gardener",
        "would replace retired machines; shrink their worker pools as you retire them",
    ),
    (
        "karpenter.sh/nodepool",
        "Karpenter",
        "would start more machines with the old OS; set the limits of its NodePools to zero \
         before you retire a machine",
    ),
    (
        "plan.upgrade.cattle.io/",
        "system-upgrade-controller",
        "may drain new Nodes and run its upgrade jobs there; delete its Plans, or exclude the \
         new Nodes from them",
    ),
];

pub(super) fn warnings(takeover: &TakeoverSurvey) -> Vec<String> {
    let mut found = manager_warnings(takeover);
    found.extend(pod_subnet_warning(takeover));
    found.extend(kubelet_certificate_warning(takeover));
    for node in takeover
        .old_nodes()
        .filter(|node| node.runs_windows && !node.summary.is_kept)
    {
        found.push(format!(
            "{0} runs Windows, so no machined machine can replace it; to finish the takeover with \
             this Node, run: kubectl label node {0} {KEEP_WORKER_LABEL}=true",
            node.summary.name
        ));
    }
    found
}

fn manager_warnings(takeover: &TakeoverSurvey) -> Vec<String> {
    let warning = |(prefix, manager, consequence): (&str, &str, &str)| {
        let names: Vec<_> = takeover
            .old_nodes()
            .filter(|node| node.metadata_keys.iter().any(|key| key.starts_with(prefix)))
            .map(|node| &node.summary.name)
            .collect();
        (!names.is_empty()).then(|| {
            format!(
                "{manager} manages {}, and {consequence}",
                short_list(&names)
            )
        })
    };
    MANAGERS.into_iter().filter_map(warning).collect()
}

/// Some pod networks, such as Cilium, ignore the controller manager's `--cluster-cidr`.
fn pod_subnet_warning(takeover: &TakeoverSurvey) -> Option<String> {
    let subnets = takeover.settings.config.pod_subnets();
    let mut addresses = takeover.old_nodes().flat_map(|node| &node.pod_addresses);
    let address = addresses.find(|ip| !subnets.iter().any(|subnet| subnet.contains(*ip)))?;
    Some(format!(
        "a pod has the address {address}, which is outside cluster.networking.podSubnet, so the \
         new machines' firewall drops such pods' connections to the machines; allow the pod \
         network's range in machine.network.firewall.ingress"
    ))
}

fn kubelet_certificate_warning(takeover: &TakeoverSurvey) -> Option<String> {
    let config = &takeover.settings.config;
    let mut args = config.api_server().extra_args.iter();
    let verifies_kubelets = args.any(|arg| arg.name == "kubelet-certificate-authority");
    let bootstrap = config.kubelet().extra_config.get("serverTLSBootstrap");
    (verifies_kubelets && bootstrap.is_none_or(|value| value != true)).then(|| {
        "the API servers verify kubelets' certificates, but new workers would sign their own, so \
         kubectl logs and exec would fail; set serverTLSBootstrap in machine.kubelet.extraConfig"
            .to_owned()
    })
}
