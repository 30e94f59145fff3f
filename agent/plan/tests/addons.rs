//! Tests the default add-ons, CoreDNS and kube-proxy, and how a config changes, replaces or
//! disables them.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod support;

use std::collections::BTreeSet;

use machine_config::MachineConfig;
use machine_plan::facts::HostFacts;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::{KubeProxyRemnants, ObservedState};
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::stages::plan_single_stage;
use machine_plan::reconcile::verdict::Verdict;
use machine_plan::render::format_kind_and_name;
use machine_plan::render::{
    CONFLICT_POLICY_ANNOTATION, CONFLICT_POLICY_KEEP_EDITS, dns_forward_file,
};
use serde_json::{Value, json};

const CONFIG: &str = include_str!("golden/v1.33.12-controlplane/config.yaml");

/// Returns a control plane config with this version and image, and with `lines` inserted under
/// `cluster`.
fn config(version: &str, image: &str, lines: &str) -> MachineConfig {
    let text = CONFIG
        .replace("v1.33.12", version)
        .replace("image: embedded", &format!("image: {image}"))
        .replacen("cluster:\n", &format!("cluster:\n{lines}"), 1);
    support::config(&text)
}

fn desired(config: &MachineConfig) -> DesiredState {
    let facts = support::facts(config);
    DesiredState::new(config, &support::secrets(), &facts, None, None)
}

fn names(objects: &[Value]) -> BTreeSet<String> {
    objects.iter().map(format_kind_and_name).collect()
}

fn find<'a>(desired: &'a DesiredState, name: &str) -> &'a Value {
    let mut objects = desired.objects.wanted.iter();
    objects
        .find(|object| format_kind_and_name(object) == name)
        .unwrap()
}

const DNS: [&str; 6] = [
    "ServiceAccount kube-system/coredns",
    "ClusterRole system:coredns",
    "ClusterRoleBinding system:coredns",
    "ConfigMap kube-system/coredns",
    "DaemonSet kube-system/coredns",
    "Service kube-system/kube-dns",
];
const DEPLOYMENT: &str = "Deployment kube-system/coredns";

#[test]
fn coredns_runs_on_every_node_and_pods_prefer_the_local_instance() {
    let desired = desired(&config("v1.37.0", "embedded", ""));
    assert!(names(&desired.objects.wanted).is_superset(&DNS.map(str::to_owned).into()));
    assert_eq!(
        names(&desired.objects.unwanted),
        [DEPLOYMENT.to_owned()].into()
    );
    let pod = &find(&desired, "DaemonSet kube-system/coredns")["spec"]["template"]["spec"];
    assert_eq!(pod["tolerations"], json!([{ "operator": "Exists" }]));
    let container = &pod["containers"][0];
    assert_eq!(
        container["command"],
        json!(["/usr/lib/kubernetes/bin/coredns"])
    );
    assert_eq!(container["imagePullPolicy"], "Never");
    let service = find(&desired, "Service kube-system/kube-dns");
    assert_eq!(service["spec"]["trafficDistribution"], "PreferSameNode");
    // An older API server does not know this value and would reject the object.
    let older = self::desired(&config("v1.33.12", "embedded", ""));
    let service = find(&older, "Service kube-system/kube-dns");
    assert_eq!(service["spec"]["trafficDistribution"], Value::Null);
    for name in [DNS[3], DNS[5]] {
        let annotations = &find(&desired, name)["metadata"]["annotations"];
        assert_eq!(
            annotations[CONFLICT_POLICY_ANNOTATION], CONFLICT_POLICY_KEEP_EDITS,
            "{name}"
        );
    }
}

#[test]
fn unused_coredns_workload_is_deleted_and_disabling_dns_deletes_all_dns_objects() {
    let registry = desired(&config("v1.37.0", "registry.example/k8s", ""));
    assert!(names(&registry.objects.wanted).contains(DEPLOYMENT));
    assert_eq!(
        names(&registry.objects.unwanted),
        [DNS[4].to_owned()].into()
    );

    let off = desired(&config("v1.37.0", "embedded", "  dns: {enabled: false}\n"));
    let mut all: BTreeSet<String> = DNS.map(str::to_owned).into();
    assert!(names(&off.objects.wanted).is_disjoint(&all));
    all.insert(DEPLOYMENT.to_owned());
    assert_eq!(names(&off.objects.unwanted), all);
    // The deletion is planned together with the applied objects, and only once.
    let verdict_for = |applied| {
        let mut observed = ObservedState::default();
        observed.kube.applied = applied;
        plan_single_stage(Stage::Cluster, &off, &observed, 0).unwrap()
    };
    let Verdict::Act { actions } = verdict_for(None) else {
        panic!("{:?}", verdict_for(None));
    };
    let [
        Action::ApplyObjects {
            unwanted, digest, ..
        },
    ] = actions.as_slice()
    else {
        panic!("{actions:?}");
    };
    assert_eq!(*unwanted, off.objects.unwanted);
    assert_eq!(verdict_for(Some(digest.clone())), Verdict::Settled);
}

#[test]
fn dns_service_in_extra_manifests_replaces_built_in_coredns() {
    let manifest = "  extraManifests:\n  - |\n    apiVersion: v1\n    kind: Service\n    \
                    metadata: {name: kube-dns, namespace: kube-system}\n";
    let own = desired(&config("v1.37.0", "embedded", manifest));
    let dns_objects: BTreeSet<String> = DNS.map(str::to_owned).into();
    let present: Vec<_> = names(&own.objects.wanted)
        .intersection(&dns_objects)
        .cloned()
        .collect();
    assert_eq!(present, [DNS[5]]);
    assert!(!names(&own.objects.unwanted).contains(DNS[5]));
    let both = format!("{manifest}  dns: {{enabled: true}}\n");
    let both = desired(&config("v1.37.0", "embedded", &both));
    assert!(names(&both.objects.wanted).contains(DNS[4]));
}

#[test]
fn coredns_forwards_external_names_to_the_machines_nameservers() {
    let config = config("v1.37.0", "embedded", "");
    let text = |servers: &[&str]| {
        let facts = HostFacts {
            nameservers: servers.iter().map(|ip| ip.parse().unwrap()).collect(),
            ..HostFacts::with_node_ip("192.0.2.10".parse().unwrap())
        };
        let file = dns_forward_file(&config, &facts).unwrap();
        let text = file.content.expose().to_owned();
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.collect::<Vec<_>>().join("\n")
    };
    assert_eq!(text(&[]), "", "CoreDNS must start even without nameservers");
    assert_eq!(
        text(&["127.0.0.53"]),
        "",
        "inside the pod, a loopback address is CoreDNS itself"
    );
    assert_eq!(
        text(&["192.0.2.1", "2001:db8::1", "192.0.2.2", "192.0.2.3"]),
        "forward . 192.0.2.1 2001:db8::1 192.0.2.2 {\n   max_concurrent 1000\n}"
    );
}

const PROXY: [&str; 6] = [
    "ServiceAccount kube-system/kube-proxy",
    "ClusterRoleBinding kubeadm:node-proxier",
    "Role kube-system/kube-proxy",
    "RoleBinding kube-system/kube-proxy",
    "ConfigMap kube-system/kube-proxy",
    "DaemonSet kube-system/kube-proxy",
];

#[test]
fn kube_proxy_mode_and_extra_config_are_applied() {
    let lines = "  proxy:\n    mode: ipvs\n    extraConfig:\n      ipvs: {scheduler: lc}\n      \
                 clusterCIDR: null\n      clientConnection: {burst: 20}\n";
    let config = config("v1.37.0", "embedded", lines);
    let desired = desired(&config);
    let map = find(&desired, PROXY[4])["data"]["config.conf"].as_str();
    let lines: Vec<_> = map.unwrap().lines().collect();
    for line in ["mode: ipvs", "  scheduler: lc", "  burst: 20"] {
        assert!(lines.contains(&line), "{lines:?}");
    }
    assert!(!lines.iter().any(|line| line.starts_with("clusterCIDR")));
    assert!(lines.contains(&"  kubeconfig: /var/lib/kube-proxy/kubeconfig.conf"));
    let modules = |config: &MachineConfig| {
        let files = support::files(config);
        let file = files.into_iter().find(|f| f.path.contains("modules-load"));
        file.unwrap().content.expose().contains("\nip_vs_rr\n")
    };
    assert!(modules(&config));
    assert!(!modules(&self::config("v1.37.0", "embedded", "")));
}

#[test]
fn disabling_kube_proxy_removes_its_objects_and_rules() {
    let off = desired(&config(
        "v1.37.0",
        "embedded",
        "  proxy: {enabled: false}\n",
    ));
    let all: BTreeSet<String> = PROXY.map(str::to_owned).into();
    assert!(names(&off.objects.wanted).is_disjoint(&all));
    assert!(names(&off.objects.unwanted).is_superset(&all));
    let on = desired(&config("v1.37.0", "embedded", ""));
    assert!(names(&on.objects.unwanted).is_disjoint(&all));

    let routes = |desired: &DesiredState, proxy_left| {
        let mut observed = ObservedState::default();
        observed.kube.proxy_left = proxy_left;
        observed.host.routes = Probe::Seen(Vec::new());
        plan_single_stage(Stage::Routes, desired, &observed, 0).unwrap()
    };
    let cleanup = Action::RestartUnit {
        unit: "machined-proxy-cleanup.service".to_owned(),
        inputs: String::new(),
    };
    let actions = vec![cleanup];
    assert_eq!(
        routes(&off, KubeProxyRemnants::Rules),
        Verdict::Act { actions }
    );
    // A running kube-proxy would recreate the rules, so the cleanup waits.
    assert_eq!(routes(&off, KubeProxyRemnants::Runs), Verdict::Settled);
    assert_eq!(routes(&off, KubeProxyRemnants::Nothing), Verdict::Settled);
    assert_eq!(routes(&on, KubeProxyRemnants::Rules), Verdict::Settled);
}
