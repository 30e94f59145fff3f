use std::collections::BTreeSet;

use super::*;
use crate::survey::takeover::AddOnClient;

const SHARED: &str = "192.0.2.100:6443";
const FIRST_CONTROL_PLANE: &str = "192.0.2.1:6443";

impl World {
    fn kubelet_uses(&mut self, name: &str, server: &str) {
        let server = Ok(parse_server(server).unwrap());
        self.live().clients.kubelets.insert(name.to_owned(), server);
    }

    fn add_old_worker(&mut self, name: &str, host: u8, server: &str) {
        let machines = &mut self.takeover().settings.section.machines;
        let mut old = machines[0].clone();
        (old.name, old.address, old.role) = (name.to_owned(), ip(host), Role::Worker);
        machines.push(old);
        let mut node = LiveNode::default();
        (node.summary.name, node.addresses, node.is_old) = (name.to_owned(), vec![ip(host)], true);
        self.live().nodes.push(node);
        self.copy_lists();
        self.kubelet_uses(name, server);
    }

    fn add_on_uses(&mut self, server: &str) -> &mut AddOnClient {
        let add_ons = &mut self.live().clients.add_ons;
        *add_ons = vec![AddOnClient {
            workload: "DaemonSet kube-system/cilium".to_owned(),
            setting: "the ConfigMap a/b".to_owned(),
            server: parse_server(server).unwrap(),
            is_for_control_planes: false,
            outdated_nodes: BTreeSet::new(),
        }];
        &mut add_ons[0]
    }

    fn config_map_has(&mut self, server: &str) {
        let config_maps = &mut self.live().clients.config_maps;
        config_maps.insert("kube-public/cluster-info", parse_server(server));
    }

    /// Asserts how each blocker's message and advice start.
    #[track_caller]
    fn assert_pending(&self, expected: &[(&str, &str)]) {
        let blockers = self.plan().blockers;
        assert_eq!(blockers.len(), expected.len(), "{blockers:#?}");
        for (blocker, (message, next)) in blockers.iter().zip(expected) {
            assert!(blocker.message.starts_with(message), "{blocker:#?}");
            assert!(blocker.next.starts_with(next), "{blocker:#?}");
            assert!(blocker.next.ends_with("takeover-endpoint.md"));
        }
    }
}

#[test]
fn blockers_lead_from_the_first_control_plane_to_a_shared_address() {
    let (kubelet, proxy, cilium) = (
        "the kubelet on w-old reaches the Kubernetes API at 192.0.2.1:6443",
        "kube-proxy reaches",
        "the DaemonSet kube-system/cilium reaches",
    );
    let mut world = World::taking_over("c1");
    world.takeover().settings.config = parse(&CONFIG.replace("192.0.2.100", "192.0.2.1"));
    world.live().endpoint_addresses = vec![ip(1)];
    world.old_server().lacks_endpoint_name = true;
    world.kubelet_uses("c-old1", FIRST_CONTROL_PLANE);
    world.add_old_worker("w-old", 20, FIRST_CONTROL_PLANE);
    world.live().clients.kube_proxy = parse_server(FIRST_CONTROL_PLANE);
    world.add_on_uses(FIRST_CONTROL_PLANE);
    world.config_map_has(FIRST_CONTROL_PLANE);
    let first = "finish step 1";
    let address = ("the endpoint 192.0.2.1:6443", "create a load balancer");
    world.assert_pending(&[address, (kubelet, first), (proxy, first), (cilium, first)]);

    world.takeover().settings.config = parse(CONFIG);
    world.live().endpoint_addresses = vec![ip(100)];
    let first = "finish step 2";
    let names = ("c-old2: the API server's certificate", "add 192.0.2.100");
    world.assert_pending(&[names, (kubelet, first), (proxy, first), (cilium, first)]);

    world.old_server().lacks_endpoint_name = false;
    let first = "finish step 3";
    world.assert_pending(&[(kubelet, "on these"), (proxy, first), (cilium, first)]);

    world.kubelet_uses("w-old", SHARED);
    world.assert_pending(&[(proxy, "set the server"), (cilium, "finish step 4")]);

    world.live().clients.kube_proxy = parse_server(SHARED);
    world.live().clients.outdated_kube_proxies = ["w-old".to_owned()].into();
    let restart = ("kube-proxy on w-old started before", "run kubectl");
    world.assert_pending(&[restart, (cilium, "finish step 4")]);

    world.live().clients.outdated_kube_proxies.clear();
    world.assert_pending(&[(cilium, "change the ConfigMap a/b")]);
    assert!(world.warning_with("cluster-info").contains("finish step 5"));

    world.add_on_uses(SHARED).outdated_nodes = ["w-old".to_owned()].into();
    world.assert_pending(&[("the pods of the DaemonSet", "restart")]);

    world.add_on_uses(SHARED);
    assert_eq!(world.steps(), JOIN_C1);
    assert!(!world.warning_with("cluster-info").contains("finish"));
    world.config_map_has(SHARED);
    let unchanged = World::taking_over("c1");
    assert_eq!(world.plan().warnings, unchanged.plan().warnings);
}

#[test]
fn kubelet_blocks_only_if_its_server_ends_before_its_machine() {
    for (name, server, is_blocked) in [
        ("w-old", "localhost:6443", true),
        ("w-old", "127.0.0.1:7445", true),
        ("w-old", "c-old1:6443", true),
        ("w-old", "alias.example:6443", true),
        ("w-old", "192.0.2.100:8443", true),
        ("w-old", "balancer.example:8443", false),
        ("c-old2", FIRST_CONTROL_PLANE, true),
        ("c-old2", "192.0.2.2:6443", false),
        ("c-old2", "[::1]:6443", false),
    ] {
        let mut world = World::taking_over("c1");
        world.extend_config("virtualIP: 192.0.2.100");
        world.live().clients.resolved_names = [("alias.example".into(), vec![ip(3)])].into();
        world.add_old_worker("w-old", 20, SHARED);
        world.kubelet_uses(name, server);
        assert_eq!(world.blockers().len(), usize::from(is_blocked), "{server}");
    }
}

#[test]
fn talos_kubelets_may_use_their_proxy_on_loopback() {
    let mut world = World::taking_over("c1");
    world.takeover().settings.section.from = machine_config::TakeoverSource::Talos;
    world.add_old_worker("w-old", 20, "127.0.0.1:7445");
    assert_eq!(world.steps(), JOIN_C1);
}

#[test]
fn add_on_may_use_loopback_if_new_machines_serve_that_port() {
    for (server, is_for_control_planes, is_blocked) in [
        ("localhost:6443", false, true),
        ("localhost:6443", true, false),
        ("localhost:8443", true, true),
        ("localhost:7445", false, false),
        ("10.96.0.1:443", false, false),
    ] {
        let mut world = World::taking_over("c1");
        world.extend_config("nodeLoadBalancer: true");
        world.add_on_uses(server).is_for_control_planes = is_for_control_planes;
        assert_eq!(world.blockers().len(), usize::from(is_blocked), "{server}");
    }
}

#[test]
fn many_kubelets_share_one_short_finding() {
    let mut world = World::taking_over("c1");
    for host in 20..40 {
        world.add_old_worker(&format!("w{host}"), host, "localhost:6443");
    }
    let names = "w20, w21, w22, w23, w24 and 15 more";
    world.assert_pending(&[(&format!("the kubelet on {names} reaches"), "on these")]);
    for server in world.live().clients.kubelets.values_mut() {
        *server = Err("HTTP 503".to_owned());
    }
    assert_eq!(world.steps(), JOIN_C1);
    assert!(world.warning_with("HTTP 503").contains(names));
}

#[test]
fn old_clients_block_neither_a_repair_nor_a_removal() {
    let mut world = World::taking_over("c1");
    world.join("c1", 10);
    world.add_old_worker("w-old", 20, FIRST_CONTROL_PLANE);
    world.add_on_uses(FIRST_CONTROL_PLANE);
    world.live().clients.outdated_kube_proxies = ["w-old".to_owned()].into();
    world.change("c1");
    assert_eq!(world.blockers(), []);
    world.warning_with("the kubelet on w-old");
    world.machine("c1").state = MachineState::Removed;
    assert_eq!(world.steps(), "Reset c1");
}

#[test]
fn clients_wait_for_an_endpoint_that_does_not_respond() {
    let mut world = World::taking_over("c1");
    world.add_old_worker("w-old", 20, FIRST_CONTROL_PLANE);
    world.live().endpoint_error = Some(query_error(QueryErrorKind::Other, "no route"));
    world.assert_pending(&[("the kubelet on w-old", "finish step 1")]);
}

#[test]
fn name_that_the_certificates_lack_is_not_reported_as_another_cluster() {
    let mut world = World::taking_over("c1");
    world.takeover().settings.config = parse(&CONFIG.replace("192.0.2.100", "api.example"));
    world.live().endpoint_error = Some(query_error(QueryErrorKind::NotPermitted, "wrong name"));
    world.assert_pending(&[("the endpoint api.example:6443 does not lead", "set")]);
    world.old_server().lacks_endpoint_name = true;
    world.assert_pending(&[("c-old2: the API server's certificate", "add api.example")]);
}

#[test]
fn virtual_ip_is_compared_with_the_resolved_endpoint() {
    for (virtual_ip, count) in [("192.0.2.10", 1), ("192.0.2.100", 0)] {
        let mut world = World::taking_over("c1");
        let text = CONFIG.replace("192.0.2.100", "api.example");
        world.takeover().settings.config = parse(&format!("{text}  virtualIP: {virtual_ip}\n"));
        let mut warnings = world.plan().warnings;
        warnings.retain(|warning| warning.contains("resolves to 192.0.2.100"));
        assert_eq!(warnings.len(), count, "{virtual_ip}");
    }
}
