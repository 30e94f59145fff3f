mod endpoint;
mod etcd;

use std::collections::BTreeMap;
use std::net::IpAddr;

use machine_pki::CaKind;

use super::BlockerKind::*;
use super::*;
use crate::survey::takeover::{
    ApiClients, ApiServer, HostPath, KeyFacts, KeyMismatch, LiveCluster, LiveEtcd, LiveNode,
    QueryError, QueryErrorKind, TakeoverSettings, TakeoverSurvey, parse_server,
};

const CONFIG: &str = "apiVersion: machined/v1
kind: MachineConfig
machine: {role: controlplane, hostname: c1}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.100
  kubernetesVersion: v1.37
  networkAddon: none
  networking: {podSubnet: 10.244.0.0/16}
  takeover:
    etcdVersion: '3.6'
    machines:
    - {name: c-old1, address: 192.0.2.1, role: controlplane}
    - {name: c-old2, address: 192.0.2.2, role: controlplane}
    - {name: c-old3, address: 192.0.2.3, role: controlplane}
";

const JOIN_C1: &str = "SaveSnapshot c1, Enrol c1, VerifyTakeover c1";

fn ip(host: u8) -> IpAddr {
    IpAddr::from([192, 0, 2, host])
}

fn parse(text: &str) -> machine_config::MachineConfig {
    machine_config::parse_and_validate(text.as_bytes())
        .unwrap()
        .config
}

impl World {
    /// Returns three healthy old control planes, and new machines that wait for their first config.
    fn taking_over(names: &str) -> Self {
        let (mut world, config) = (Self::new(names), parse(CONFIG));
        world.survey.takeover = Some(Box::new(TakeoverSurvey {
            settings: TakeoverSettings {
                section: config.takeover().unwrap().clone(),
                config,
                other_configs: Vec::new(),
                without_section: Vec::new(),
                addresses: BTreeMap::new(),
                keys: KeyFacts::default(),
            },
            live: Ok(LiveCluster {
                nodes: Vec::new(),
                etcd: Ok(LiveEtcd::default()),
                endpoint_addresses: vec![ip(100)],
                endpoint_error: None,
                clients: ApiClients {
                    kube_proxy: parse_server("https://192.0.2.100:6443"),
                    ..ApiClients::default()
                },
                front_proxy_fingerprints: Vec::new(),
                dns_domain: Some("cluster.local".to_owned()),
            }),
            refused_images: BTreeMap::new(),
        }));
        for host in 1..=3 {
            world.register(&format!("c-old{host}"), host, true);
        }
        world
    }

    fn takeover(&mut self) -> &mut TakeoverSurvey {
        self.survey.takeover.as_mut().unwrap()
    }

    fn live(&mut self) -> &mut LiveCluster {
        self.takeover().live.as_mut().unwrap()
    }

    fn etcd(&mut self) -> &mut LiveEtcd {
        self.live().etcd.as_mut().unwrap()
    }

    fn old_server(&mut self) -> &mut ApiServer {
        self.live().nodes[1]
            .api_server
            .as_mut()
            .unwrap()
            .as_mut()
            .unwrap()
    }

    fn old_flag(&mut self, name: &str, value: &str) {
        for flags in self.live().nodes[1].flags.values_mut() {
            flags.push((name.to_owned(), value.to_owned()));
        }
    }

    fn old_etcd_flag(&mut self, name: &str, value: &str) {
        let flags = self.live().nodes[1].flags.entry("etcd").or_default();
        flags.push((name.to_owned(), value.to_owned()));
    }

    fn extend_config(&mut self, cluster_fields: &str) {
        self.takeover().settings.config = parse(&format!("{CONFIG}  {cluster_fields}\n"));
    }

    fn old_host_path(&mut self, path: &str) {
        self.live().nodes[1].host_paths = vec![HostPath {
            daemon_set: "add-ons/agent".to_owned(),
            path: path.to_owned(),
            kind: "DirectoryOrCreate".to_owned(),
        }];
    }

    fn install_disk(&mut self, name: &str, bytes: u64) {
        self.machine(name).erases = vec![crate::survey::ErasedDisk {
            reason: "install",
            disk: "/dev/sda".to_owned(),
            contents: "empty".to_owned(),
            max_bytes: Some(bytes),
        }];
    }

    /// Returns the only warning that contains `text`.
    #[track_caller]
    fn warning_with(&self, text: &str) -> String {
        let mut found = self.plan().warnings;
        found.retain(|warning| warning.contains(text));
        assert_eq!(found.len(), 1, "{text}: {:?}", self.plan().warnings);
        found.remove(0)
    }

    fn register(&mut self, name: &str, host: u8, is_old: bool) {
        self.live().nodes.push(LiveNode {
            summary: KubernetesNode {
                name: name.to_owned(),
                control_plane: true,
                runs_machined: !is_old,
                ..KubernetesNode::default()
            },
            addresses: vec![ip(host)],
            is_old,
            api_server: Some(Ok(ApiServer {
                version: "v1.37.1".to_owned(),
                ..ApiServer::default()
            })),
            flags: [
                ("kube-apiserver", Vec::new()),
                ("kube-controller-manager", Vec::new()),
            ]
            .into(),
            ..LiveNode::default()
        });
        self.etcd().members.push(EtcdMember {
            name: name.to_owned(),
            peer_urls: vec![crate::urls::https_url(ip(host), 2380)],
            ..EtcdMember::default()
        });
        self.copy_lists();
    }

    fn join(&mut self, name: &str, host: u8) {
        self.enrol(name);
        let machine = self.configured(name);
        (machine.is_healthy, machine.is_in_takeover) = (true, true);
        self.register(name, host, false);
    }

    fn retire(&mut self, text: &str) {
        let retired = names(text);
        self.live()
            .nodes
            .retain(|node| !retired.contains(&node.summary.name));
        self.etcd()
            .members
            .retain(|member| !retired.contains(&member.name));
        self.copy_lists();
    }

    fn copy_lists(&mut self) {
        self.survey.nodes = Ok(self
            .live()
            .nodes
            .iter()
            .map(|node| node.summary.clone())
            .collect());
        self.survey.members = Ok(self.etcd().members.clone());
    }
}

fn query_error(kind: QueryErrorKind, message: &str) -> QueryError {
    QueryError {
        kind,
        message: message.to_owned(),
    }
}

#[test]
fn every_difference_blocks_with_and_without_new_machines() {
    type Case = (BlockerKind, fn(&mut World));
    let cases: &[Case] = &[
        (TakeoverBootstrap, |w| w.goal.bootstrap = true),
        (TakeoverUnreachable, |w| {
            w.live().etcd = Err(query_error(QueryErrorKind::Other, "down"))
        }),
        (TakeoverUnreachable, |w| {
            w.live().nodes[0].api_server = Some(Err(query_error(QueryErrorKind::Other, "500")))
        }),
        (TakeoverKeys, |w| {
            w.takeover().live = Err(query_error(QueryErrorKind::NotPermitted, "unknown CA"))
        }),
        (TakeoverKeys, |w| {
            w.takeover().settings.keys.unusable_cas.push(CaKind::Etcd)
        }),
        (TakeoverKeys, |w| {
            w.live().front_proxy_fingerprints.push("other".into())
        }),
        (TakeoverKeys, |w| {
            w.old_server().token_key_ids.push("other".into())
        }),
        (TakeoverSubnets, |w| {
            w.old_flag("cluster-cidr", "10.1.0.0/16")
        }),
        (TakeoverSubnets, |w| {
            w.old_flag("service-cluster-ip-range", "10.2.0.0/16")
        }),
        (TakeoverSubnets, |w| {
            w.live().dns_domain = Some("other".into())
        }),
        (TakeoverIssuer, |w| {
            w.old_flag("service-account-issuer", "https://other")
        }),
        (TakeoverIssuer, |w| w.old_flag("api-audiences", "other")),
        (TakeoverVersion, |w| {
            w.old_server().version = "v1.36.0".into()
        }),
        (TakeoverVersion, |w| w.goal.etcd_minor = Some(7)),
        (TakeoverVersion, |w| {
            w.etcd().versions = [("c-old1".into(), "3.5.9".into())].into()
        }),
        (TakeoverVersion, |w| {
            w.takeover().refused_images = [("c1".into(), "too new".into())].into()
        }),
        (TakeoverEtcd, |w| w.etcd().alarms.push("NOSPACE".into())),
        (TakeoverEtcd, |w| w.etcd().members[0].learner = true),
        (TakeoverEtcd, |w| w.etcd().members[0].silent = "down".into()),
        (TakeoverEtcd, |w| {
            w.etcd().members[0].peer_urls = vec!["https://old:2380".into()]
        }),
        (TakeoverEtcd, |w| w.old_flag("etcd-prefix", "/other")),
        (TakeoverEtcd, |w| {
            w.old_etcd_flag("force-new-cluster", "true")
        }),
        (TakeoverEtcd, |w| w.etcd().database_bytes = 3 << 30),
        (TakeoverEndpoint, |w| {
            w.old_server().lacks_endpoint_name = true
        }),
        (TakeoverEncryption, |w| w.old_server().uses_kms = true),
        (TakeoverEncryption, |w| {
            w.old_flag("encryption-provider-config", "/enc")
        }),
        (TakeoverEncryption, |w| {
            w.takeover().settings.keys.has_imported_encryption = true
        }),
        (TakeoverEncryption, |w| {
            w.etcd().key_mismatch = Some(KeyMismatch::OtherWriteKey)
        }),
        (TakeoverPodNetwork, |w| {
            w.live().nodes[0].needs_flannel_plugin = true
        }),
        (TakeoverEndpoint, |w| {
            w.live().clients.kube_proxy = parse_server("https://127.0.0.1:6443")
        }),
        (TakeoverEndpoint, |w| {
            w.live().clients.kube_proxy = parse_server("https://192.0.2.1:6443")
        }),
        (TakeoverEndpoint, |w| {
            w.live().endpoint_addresses = vec![ip(2)]
        }),
        (TakeoverMachines, |w| {
            w.live().nodes[0].addresses = vec![ip(9)]
        }),
        (TakeoverMachines, |w| {
            w.takeover().settings.without_section.push("c1".into())
        }),
    ];
    for (index, (kind, change)) in cases.iter().enumerate() {
        let mut world = World::taking_over("c1");
        change(&mut world);
        assert_eq!(world.blockers(), [*kind], "case {index}");
        world.survey.machines.clear();
        assert_eq!(world.blockers(), [*kind], "case {index} without machines");
    }
}

#[test]
fn control_planes_join_one_at_a_time_between_a_snapshot_and_a_test() {
    let mut world = World::taking_over("w1 c0 c1");
    world.old_flag("cluster-cidr", "10.244.0.0/16");
    assert_eq!(
        world.steps(),
        format!("SaveSnapshot c0, Enrol c0, VerifyTakeover c0, {JOIN_C1} | Enrol w1")
    );
    assert_eq!(world.plan().first_phase().len(), 2);
    assert!(world.plan().unlisted.is_empty());
    world.join("c0", 10);
    world.goal.selected = Some(names("c1"));
    assert_eq!(world.steps(), format!("VerifyTakeover c0 | {JOIN_C1}"));
    world.live().nodes[3].is_verified = true;
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn interrupted_join_is_awaited_and_then_tested() {
    let mut world = World::taking_over("c0 c1");
    world.enrol("c0");
    world.etcd().members.push(EtcdMember::default());
    world.copy_lists();
    assert_eq!(
        world.steps(),
        format!("Wait c0 | VerifyTakeover c0 | {JOIN_C1}")
    );
}

#[test]
fn unreachable_cluster_is_never_bootstrapped() {
    let mut world = World::taking_over("c1");
    world.takeover().live = Err(query_error(QueryErrorKind::Other, "down"));
    world.survey.nodes = Err("down".to_owned());
    assert_eq!(world.blockers(), [TakeoverUnreachable]);
    assert!(
        world
            .plan()
            .steps
            .iter()
            .all(|step| step.action != Action::Bootstrap)
    );
}

#[test]
fn endpoint_on_loopback_blocks_without_kube_proxy() {
    let mut world = World::taking_over("c1");
    world.takeover().settings.config = parse(&CONFIG.replace("192.0.2.100", "127.0.0.1"));
    world.live().clients.kube_proxy = None;
    assert_eq!(world.blockers(), [TakeoverEndpoint]);
}

#[test]
fn unknown_machine_and_early_worker_are_refused() {
    assert_eq!(World::taking_over("w1").blockers(), [TakeoverMachines]);
    let mut world = World::taking_over("c1");
    world.register("stranger", 9, true);
    assert_eq!(world.blockers(), [TakeoverMachines, TakeoverMachines]);
}

#[test]
fn static_pod_that_announces_an_address_needs_a_virtual_ip() {
    let mut world = World::taking_over("c1");
    world.live().nodes[0].local.static_pods = vec!["kube-system/kube-vip-c-old1".to_owned()];
    assert_eq!(world.blockers(), [TakeoverEndpoint]);
    world.takeover().settings.config = parse(&format!("{CONFIG}  virtualIP: 192.0.2.100\n"));
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn clients_of_a_virtual_ip_must_use_port_6443() {
    for (endpoint, kube_proxy, virtual_ip, expected) in [
        (6443, 6443, true, vec![]),
        (8443, 8443, false, vec![]),
        (8443, 8443, true, vec![TakeoverEndpoint; 2]),
        (8443, 6443, true, vec![TakeoverEndpoint]),
        (6443, 8443, true, vec![TakeoverEndpoint]),
    ] {
        let mut text = CONFIG.replace("192.0.2.100", &format!("192.0.2.100:{endpoint}"));
        if virtual_ip {
            text.push_str("  virtualIP: 192.0.2.100\n");
        }
        let mut world = World::taking_over("c1");
        world.takeover().settings.config = parse(&text);
        world.live().clients.kube_proxy =
            parse_server(&format!("https://192.0.2.100:{kube_proxy}"));
        assert_eq!(world.blockers(), expected, "{endpoint} {kube_proxy}");
    }
}

#[test]
fn second_voter_needs_confirmation() {
    let mut world = World::taking_over("c1");
    world.retire("c-old2 c-old3");
    assert_eq!(world.blockers(), [TakeoverTwoVoters]);
    world.goal.allow_two_voters = true;
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn external_etcd_must_be_the_same_and_outside_the_cluster() {
    let mut world = World::taking_over("c1");
    let text = CONFIG.replace("    etcdVersion: '3.6'\n", "")
        + "  etcd: {external: {endpoints: ['https://192.0.2.50:2379']}}\n";
    world.takeover().settings.config = parse(&text);
    world.takeover().settings.section.etcd_minor = None;
    world.live().nodes[0].flags.clear();
    world.live().nodes[2].flags.clear();
    world.etcd().members.truncate(1);
    world.survey.members = Ok(Vec::new());
    assert_eq!(world.blockers(), [TakeoverEtcd, TakeoverEtcd]);
    world.old_flag("etcd-servers", "https://192.0.2.50:2379");
    world.etcd().members[0].peer_urls = vec!["https://192.0.2.50:2380".to_owned()];
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn name_and_address_are_free_only_after_retirement() {
    for (name, host) in [("c-old1", 10), ("c1", 1), ("c-old1", 1)] {
        let mut world = World::taking_over(name);
        world
            .takeover()
            .settings
            .addresses
            .insert(name.to_owned(), ip(host));
        assert_eq!(world.blockers(), [TakeoverNotRetired]);
        world.goal.replace = names(name);
        assert_eq!(world.blockers(), [TakeoverNotRetired]);
        world.goal.replace.clear();
        world.retire("c-old1");
        assert_eq!(world.blockers(), []);
        world.join(name, host);
        assert_eq!(world.steps(), format!("VerifyTakeover {name}"));
        world.machine(name).found = Found::AwaitingWithBundle;
        assert_eq!(world.blockers(), [NameTaken]);
    }
}

#[test]
fn state_gone_does_not_remove_an_old_machine() {
    let mut world = World::taking_over("c-old1");
    world.machine("c-old1").state = MachineState::Gone;
    assert_eq!(world.blockers(), [TakeoverNotRetired]);
}

#[test]
fn undo_works_despite_findings_but_needs_an_old_control_plane() {
    let mut world = World::taking_over("c1");
    world.join("c1", 10);
    world.machine("c1").state = MachineState::Removed;
    world.etcd().members[3].learner = true;
    world.old_flag("api-audiences", "other");
    assert_eq!(world.steps(), "Reset c1");
    world.retire("c-old1 c-old2 c-old3");
    assert_eq!(world.blockers(), [TakeoverLastControlPlane]);
}

#[test]
fn finish_needs_proof_that_no_old_node_or_member_exists() {
    let mut world = World::taking_over("c-old1");
    world.retire("c-old1 c-old2");
    world.join("c-old1", 1);
    world.survey.takeover = None;
    world.change("c-old1");
    let node = world.survey.nodes.as_mut().unwrap().remove(0);
    assert_eq!(world.blockers(), [TakeoverUnfinished]);
    world.survey.members.as_mut().unwrap().remove(0);
    assert_eq!(world.steps(), "UpdateConfig c-old1");
    world.survey.nodes.as_mut().unwrap().push(node);
    assert_eq!(world.blockers(), [TakeoverUnfinished]);
    world.survey.members = Err("down".to_owned());
    assert_eq!(world.blockers(), [TakeoverUnreachable]);
}

/// Returns the blockers for an old API server's flags and the fields of `cluster.apiServer`.
fn api_server_blockers(old_flags: &str, fields: &str) -> Vec<BlockerKind> {
    let mut world = World::taking_over("c1");
    for (name, value) in old_flags.split(' ').filter_map(|flag| flag.split_once('=')) {
        world.old_flag(name, value);
    }
    world.takeover().settings.config = parse(&format!("{CONFIG}  apiServer: {{{fields}}}\n"));
    world.blockers()
}

#[test]
fn default_api_server_of_kubeadm_has_no_blocker() {
    let manifest =
        include_str!("../../../../plan/tests/conformance/kubeadm-1.36.8/kube-apiserver.yaml");
    let pod: serde_json::Value = serde_saphyr::from_str(manifest).unwrap();
    let mut world = World::taking_over("c1");
    for (name, value) in crate::kube_objects::pod_flags(&pod) {
        world.old_flag(&name, &value);
    }
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn security_setting_blocks_until_the_file_has_an_equivalent() {
    for (old, equivalent) in [
        (
            "anonymous-auth=False",
            "extraArgs: {anonymous-auth: 'false'}",
        ),
        (
            "tls-min-version=VersionTLS13",
            "extraArgs: {tls-min-version: VersionTLS13}",
        ),
        (
            "runtime-config=api/beta=true",
            "extraArgs: {runtime-config: 'api/alpha=false, api/beta=true'}",
        ),
        (
            "feature-gates=AllBeta=True",
            "extraArgs: {feature-gates: AllBeta=true}",
        ),
        (
            "authorization-mode=RBAC,Node",
            "extraArgs: {authorization-mode: 'RBAC,Node'}",
        ),
        (
            "enable-admission-plugins=PodNodeSelector",
            "extraArgs: {enable-admission-plugins: 'NodeRestriction,PodNodeSelector'}",
        ),
        (
            "audit-policy-file=/srv/policy",
            "auditPolicy: '{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}'",
        ),
        (
            "oidc-issuer-url=https://id.example",
            "authenticationConfiguration: '{apiVersion: apiserver.config.k8s.io/v1, kind: \
             AuthenticationConfiguration, jwt: [{issuer: {url: \"https://id.example\", \
             audiences: [k]}, claimMappings: {username: {claim: sub, prefix: id}}}]}'",
        ),
    ] {
        assert_eq!(api_server_blockers(old, ""), [TakeoverSecurity], "{old}");
        assert_eq!(api_server_blockers(old, equivalent), [], "{old}");
    }
}

#[test]
fn old_api_server_must_listen_on_port_6443_of_its_node() {
    for (old, expected) in [
        ("secure-port=6443 bind-address=0.0.0.0", vec![]),
        ("bind-address=192.0.2.2", vec![]),
        ("secure-port=8443", vec![TakeoverEndpoint]),
        ("bind-address=198.51.100.2", vec![TakeoverEndpoint]),
    ] {
        assert_eq!(api_server_blockers(old, ""), expected, "{old}");
    }
}

#[test]
fn external_cloud_provider_must_be_in_the_file() {
    let mut world = World::taking_over("c1");
    world.old_flag("cloud-provider", "external");
    assert_eq!(world.blockers(), [TakeoverMachines]);
    let text = CONFIG.replace("hostname: c1", "hostname: c1, cloudProvider: external");
    world.takeover().settings.config = parse(&text);
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn file_must_not_weaken_the_defaults() {
    for weaker in [
        "extraArgs: {disable-admission-plugins: PodSecurity}",
        "extraArgs: {enable-admission-plugins: PodNodeSelector}",
        "extraArgs: {authorization-mode: 'Node,RBAC,AlwaysAllow'}",
    ] {
        let old = "authorization-mode=Node,RBAC enable-admission-plugins=NodeRestriction";
        assert_eq!(
            api_server_blockers(old, weaker),
            [TakeoverSecurity],
            "{weaker}"
        );
    }
}

#[test]
fn files_that_talos_always_sets_do_not_block() {
    let mut world = World::taking_over("c1");
    world.old_flag("authorization-config", "/system/authorization.yaml");
    assert_eq!(world.blockers(), [TakeoverSecurity]);
    world.takeover().settings.section.from = machine_config::TakeoverSource::Talos;
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn second_etcd_must_be_in_the_file_and_outside_the_cluster() {
    for (host, expected) in [(50, vec![]), (1, vec![TakeoverEtcd])] {
        let (flag, value) = (
            "etcd-servers-overrides",
            format!("/events#https://192.0.2.{host}:2383"),
        );
        let mut world = World::taking_over("c1");
        for node in &mut world.live().nodes {
            let flags = node.flags.get_mut("kube-apiserver").unwrap();
            flags.push((flag.to_owned(), value.clone()));
        }
        assert!(world.blockers().contains(&TakeoverEtcd));
        let text = format!("{CONFIG}  apiServer: {{extraArgs: {{{flag}: '{value}'}}}}\n");
        world.takeover().settings.config = parse(&text);
        assert_eq!(world.blockers(), expected);
    }
}

#[test]
fn config_update_needs_the_kubernetes_api_and_etcd_but_not_every_member() {
    let mut world = World::taking_over("c1");
    world.join("c1", 10);
    world.change("c1");
    world.etcd().members[0].silent = "down".to_owned();
    assert_eq!(world.blockers(), []);
    world.live().etcd = Err(query_error(QueryErrorKind::Other, "down"));
    assert_eq!(world.blockers(), [TakeoverUnreachable]);
    world.takeover().live = Err(query_error(QueryErrorKind::Other, "down"));
    assert_eq!(world.blockers(), [TakeoverUnreachable]);
    assert!(world.plan().blockers[0].next.contains("apply-config"));
}

#[test]
fn finish_needs_proof_that_core_dns_loses_nothing() {
    let mut world = World::running("c1");
    world.configured("c1").is_in_takeover = true;
    world.change("c1");
    world.survey.core_dns_losses = Ok(vec!["the file hosts".to_owned()]);
    assert_eq!(world.blockers(), [TakeoverDns]);
    world.survey.core_dns_losses = Err("down".to_owned());
    assert_eq!(world.blockers(), [TakeoverUnreachable]);
}

#[test]
fn possible_conflicts_with_the_new_machines_warn_without_blocking() {
    type Case = (&'static str, fn(&mut World));
    let cases: &[Case] = &[
        ("spec.paused", |w| {
            w.live().nodes[0].metadata_keys = vec!["cluster.x-k8s.io/machine".into()]
        }),
        ("system-upgrade-controller manages c-old2", |w| {
            w.live().nodes[1].metadata_keys = vec!["plan.upgrade.cattle.io/os".into()]
        }),
        ("c-old1 runs Windows", |w| {
            w.live().nodes[0].runs_windows = true
        }),
        ("10.0.1.7", |w| {
            w.live().nodes[0].pod_addresses = vec![[10, 244, 0, 1].into(), [10, 0, 1, 7].into()]
        }),
        ("/usr is read-only", |w| w.old_host_path("/usr/local/bin")),
        ("flexVolumePath", |w| {
            w.old_host_path("/usr/libexec/kubernetes/kubelet-plugins/volume/exec/a")
        }),
        ("/etc/etcd.yaml", |w| {
            w.old_etcd_flag("config-file", "/etc/etcd.yaml")
        }),
        ("larger quota", |w| {
            w.old_etcd_flag("quota-backend-bytes", "8589934592")
        }),
        ("larger quota", |w| {
            w.old_etcd_flag("quota-backend-bytes", "-1")
        }),
        ("serverTLSBootstrap", |w| {
            w.extend_config(
                "apiServer: {extraArgs: {kubelet-certificate-authority: \
                 /etc/kubernetes/pki/ca.crt}}",
            )
        }),
    ];
    for (text, change) in cases {
        let mut world = World::taking_over("c1");
        change(&mut world);
        let plan = world.plan();
        assert!(plan.blockers.is_empty(), "{text}");
        let matching = plan
            .warnings
            .iter()
            .filter(|warning| warning.contains(text));
        assert_eq!(matching.count(), 1, "{text}: {:?}", plan.warnings);
    }
}

#[test]
fn harmless_settings_of_the_old_cluster_add_no_finding() {
    let mut world = World::taking_over("c1");
    let before = world.plan().warnings;
    world.old_etcd_flag("force-new-cluster", "False");
    world.old_etcd_flag("quota-backend-bytes", "8589934592");
    world.etcd().database_bytes = 3 << 30;
    world.install_disk("c1", 100 << 30);
    world.extend_config("etcd: {extraArgs: {quota-backend-bytes: '8589934592'}}");
    world.live().nodes[0].pod_addresses = vec![[10, 244, 0, 1].into()];
    for path in ["/usr/lib/modules", "/usrdata", "/var/lib/calico"] {
        world.old_host_path(path);
        let plan = world.plan();
        assert!(plan.blockers.is_empty());
        assert_eq!(plan.warnings, before);
    }
}

#[test]
fn host_paths_of_a_windows_node_add_no_warning() {
    let mut world = World::taking_over("c1");
    world.old_host_path("/usr/local/bin");
    world.warning_with("host path");
    world.live().nodes[1].runs_windows = true;
    let warnings = world.plan().warnings.concat();
    assert!(!warnings.contains("host path"), "{warnings}");
}
