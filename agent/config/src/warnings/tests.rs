use super::etcd_member_count_warning;

/// Returns the warnings for a config with an old Kubernetes version, except the warning that the
/// version is unsupported.
fn old_version_warnings(config: &crate::MachineConfig) -> String {
    let mut messages = super::warnings(config);
    let age = messages.pop().unwrap();
    assert!(age.ends_with("the images contain v1.35 to v1.37"), "{age}");
    messages.join("\n")
}

#[test]
fn warns_if_an_etcd_machine_is_missing_from_the_etcd_member_list() {
    let warned = |role: &str, interface: &str| {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine:\n  role: {role}\n  hostname: n1\n  network: {{interfaces: [{interface}]}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  \
             controlPlaneEndpoint: api.demo.example\n  kubernetesVersion: v1.37.3\n  \
             etcd: {{members: [10.0.2.21]}}\n"
        );
        let bundle = crate::parse_and_validate(text.as_bytes()).unwrap();
        let mut messages = super::warnings(&bundle.config);
        messages.retain(|text| text.contains("etcd"));
        messages
    };
    let elsewhere = "{name: eth0, addresses: [10.0.2.22/24]}";
    assert!(warned("etcd", elsewhere)[0].contains("cluster.etcd.members"));
    for (role, interface) in [
        ("controlplane", elsewhere),
        ("etcd", "{name: eth0, addresses: [10.0.2.21/24]}"),
        (
            "etcd",
            "{name: eth0, dhcp: true, addresses: [10.0.2.22/24]}",
        ),
        ("etcd", ""),
    ] {
        assert_eq!(warned(role, interface), [""; 0], "{role} {interface}");
    }
}

#[test]
fn warns_about_a_bad_endpoint_host_or_port_and_risky_flags_like_no_node_restriction() {
    let warned = |endpoint: &str, more: &str| {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine: {{role: controlplane, hostname: n1{more}}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  kubernetesVersion: v1.37.3\n  \
             controlPlaneEndpoint: {endpoint}\n"
        );
        super::warnings(&crate::parse_and_validate(text.as_bytes()).unwrap().config).join("\n")
    };
    let two = "10.0.2.11\n  controlPlanes: [10.0.2.11, 10.0.2.12]";
    assert_eq!(warned(two, ""), "");
    for endpoint in ["127.0.0.1", "localhost", "\"[::1]:6443\"", "\"fe80::1\""] {
        assert!(warned(endpoint, "").contains("itself"), "{endpoint}");
    }
    let port = two.replacen("11", "11:443", 1);
    assert!(warned(&port, "").contains("only on port 6443"));
    let other = "\"fd00::9\"\n  controlPlanes: [\"fd00::11\", \"fd00::12\"]";
    assert!(warned(other, "").contains("networking.serviceSubnet"));
    let inside =
        two.replacen("10.0.2.11", "api.example", 1) + "\n  virtualIP: {address: 10.96.0.1}";
    let inside = warned(&inside, "");
    assert!(
        inside.contains("(10.96.0.1) is inside cluster.networking.serviceSubnet"),
        "{inside}"
    );
    let args = |flag: &str, value: &str| {
        format!("{two}\n  apiServer: {{extraArgs: [{{name: {flag}, value: '{value}'}}]}}")
    };
    let plugins = |value| warned(&args("enable-admission-plugins", value), "");
    assert!(plugins("PodSecurity").contains("NodeRestriction"));
    assert_eq!(plugins("PodSecurity,NodeRestriction"), "");
    let old = |more: &str| {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine: {{role: controlplane, hostname: n1}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  kubernetesVersion: v1.20.2\n  \
             controlPlaneEndpoint: api.example\n{more}"
        );
        old_version_warnings(&crate::parse_and_validate(text.as_bytes()).unwrap().config)
    };
    let dual = "  networking: {podSubnet: '10.244.0.0/16,fd00:10:244::/56', \
                serviceSubnet: '10.96.0.0/16,fd00:10:96::/112'}\n";
    assert_eq!(old(dual), "");
    let kubelet = |more: &str| {
        let kubelet =
            format!("hostname: n1, kubelet: {{extraConfig: {{shutdownGracePeriod: 5s{more}}}}}");
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, {kubelet}}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  kubernetesVersion: v1.20.2\n  \
             controlPlaneEndpoint: api.example\n"
        );
        old_version_warnings(&crate::parse_and_validate(text.as_bytes()).unwrap().config)
    };
    assert!(kubelet("").contains("kubelet 1.20 will not start unless"));
    assert_eq!(kubelet(", featureGates: {GracefulNodeShutdown: true}"), "");
    let gates = |value: &str| {
        old(&format!(
            "{dual}  apiServer: {{extraArgs: [{{name: feature-gates, value: '{value}'}}]}}\n"
        ))
    };
    assert!(gates("TTLAfterFinished=true").contains("IPv6DualStack=true"));
    assert_eq!(gates("TTLAfterFinished=true,IPv6DualStack=true"), "");
    let off = ", sysctls: {net.bridge.bridge-nf-call-iptables: \"0\"}";
    assert!(warned(two, off).contains("will not reach Services"));
}

#[test]
fn warns_if_leader_election_is_off_with_several_control_planes() {
    let warned = |control_planes: &str| {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine: {{role: controlplane, hostname: n1}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  \
             controlPlaneEndpoint: api.demo.example\n  kubernetesVersion: v1.37.3\n  \
             controlPlanes: [{control_planes}]\n  \
             scheduler: {{extraArgs: [{{name: leader-elect, value: \"false\"}}]}}\n"
        );
        super::warnings(&crate::parse_and_validate(text.as_bytes()).unwrap().config)
    };
    assert!(warned("10.0.2.11, 10.0.2.12")[0].contains("cluster.scheduler"));
    assert_eq!(warned("10.0.2.11"), [""; 0]);
}

#[test]
fn warns_if_the_etcd_member_count_is_even_or_above_seven() {
    for (count, expected) in [
        (0, None),
        (1, None),
        (2, Some("2 members tolerates no failure")),
        (3, None),
        (
            4,
            Some("the loss of only 1, the same as 3 members: use 3 or 5"),
        ),
        (5, None),
        (6, Some("the loss of only 2, the same as 5 members")),
        (7, None),
        (8, Some("the loss of only 3")),
        (9, Some("larger than the recommended 7")),
    ] {
        let messages = etcd_member_count_warning(count);
        assert_eq!(messages.is_some(), expected.is_some(), "{messages:?}");
        assert!(
            messages
                .unwrap_or_default()
                .contains(expected.unwrap_or_default()),
            "{count}"
        );
    }
}

#[test]
fn warns_if_s3_backups_are_unencrypted_or_not_post_quantum_secure() {
    let warned = |recipients: &str| {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: controlplane, hostname: n1}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
             kubernetesVersion: v1.37.3\n  \
             etcd: {{backup: {{s3: {{endpoint: https://s3.example, bucket: demo{recipients}}}}}}}\n"
        );
        super::warnings(&crate::parse_and_validate(text.as_bytes()).unwrap().config)
    };
    assert!(warned("")[0].contains("every Secret"));
    let classic_key = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
    assert!(warned(&format!(", recipients: [{classic_key}]"))[0].contains("age-keygen -pq"));
}

#[test]
fn ingress_rule_with_subnets_must_say_whether_the_cluster_is_allowed() {
    let parse = |fields: &str| {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1,\n  \
             network: {{firewall: {{ingress: [{{name: admin, ports: [9901], {fields}}}]}}}}}}\n\
             cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10,\n  \
             kubernetesVersion: v1.37.0}}\n"
        );
        crate::parse_and_validate(text.as_bytes())
    };
    let warns = |fields| {
        let found = super::warnings(&parse(fields).unwrap().config);
        found.iter().any(|one| one.contains("allowCluster"))
    };
    assert!(warns("subnets: [203.0.113.7/32]"));
    assert!(!warns("subnets: [203.0.113.7/32], allowCluster: true"));
    assert!(!warns("subnets: [203.0.113.7/32], allowCluster: false"));
    assert!(!warns("protocol: udp"));
    for (port, enabled, expected) in [(9901, false, "is disabled"), (30080, true, "node ports")] {
        let mut config = parse("subnets: [203.0.113.7/32], allowCluster: false")
            .unwrap()
            .config;
        assert!(
            !super::warnings(&config)
                .concat()
                .contains("does not restrict")
        );
        config.network.firewall.enabled = enabled;
        config.network.firewall.ingress[0].ports = vec![port..=port];
        assert!(super::warnings(&config).concat().contains(expected));
    }
    let refused = parse("allowCluster: false").unwrap_err().to_string();
    assert!(refused.contains("admits all sources"), "{refused}");
}
