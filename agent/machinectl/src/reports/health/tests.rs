use machined_proto::v1::{Condition, Rollout, Stage};

use super::*;

fn machine(
    name: &str,
    kubernetes: &str,
    status: StatusResponse,
) -> MachineOutcome<MachineHealthReport> {
    let version = VersionResponse {
        kubernetes_version: kubernetes.into(),
        ..Default::default()
    };
    let failed = Service {
        name: "kubelet.service".into(),
        active_state: "failed".into(),
        result: "exit-code".into(),
        ..Default::default()
    };
    let result = Ok(MachineHealthReport {
        status,
        version,
        services: vec![failed],
        etcd_member_ids: Vec::new(),
        unreachable_etcd_members: Vec::new(),
    });
    MachineOutcome {
        target: name.parse().unwrap(),
        result,
    }
}

#[test]
fn condition_blocked_stage_failed_service_and_unready_node_each_get_a_next_step() {
    let stage = |verdict: &str| Stage {
        name: "etcd".into(),
        verdict: verdict.into(),
        message: "waits for bootstrap; next: machinectl bootstrap -n cp1".into(),
        ..Stage::default()
    };
    let status = StatusResponse {
        stages: vec![stage("settled"), stage("blocked"), stage("held")],
        conditions: vec![Condition {
            name: "disk-full".into(),
            object: "/var".into(),
            message: "2 MiB left".into(),
            next_step: "make room".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let findings = machine_findings(&machine("cp1", "v1.37.3", status), "cp1=192.0.2.7:50000");
    let checks: Vec<_> = findings
        .iter()
        .map(|finding| finding.check.as_str())
        .collect();
    assert_eq!(
        checks,
        [
            "disk-full /var",
            "stage etcd",
            "service kubelet.service",
            "node"
        ]
    );
    assert!(
        findings.iter().all(|finding| !finding.next.is_empty()),
        "{findings:?}"
    );
    assert_eq!(findings[1].next, "machinectl bootstrap -n cp1");
}

#[test]
fn next_step_is_printed_once_and_uses_the_node_argument_as_typed() {
    let stage = |name: &str, message: &str, next: &str| Stage {
        name: name.into(),
        verdict: "blocked".into(),
        message: message.into(),
        next_step: next.into(),
        ..Stage::default()
    };
    let missing = Condition {
        name: "volume-missing".into(),
        object: "data".into(),
        message: "no disk fits\nnext: name it by its serial".into(),
        next_step: "change machine.volumes".into(),
        ..Default::default()
    };
    let status = StatusResponse {
        stages: vec![
            stage("network", "it has none; next: install one", "install one"),
            stage("ready", "the node is not Ready: kubelet is new", ""),
        ],
        conditions: vec![missing],
        ..Default::default()
    };
    let findings = machine_findings(&machine("cp1", "v1.37.3", status), "cp1=192.0.2.7:50000");
    let texts: String = findings.iter().map(HealthFinding::to_string).collect();
    assert_eq!(
        texts,
        "cp1: volume-missing data: no disk fits\n  next: name it by its serial; change machine.volumes\n\
         cp1: stage network: blocked: it has none\n  next: install one\n\
         cp1: stage ready: blocked: the node is not Ready: kubelet is new\n  \
         next: machinectl logs kubelet --tail 50 -n cp1=192.0.2.7:50000\n\
         cp1: service kubelet.service: failed (exit-code)\n  \
         next: machinectl logs kubelet.service --tail 50 -n cp1=192.0.2.7:50000\n"
    );
}

#[test]
fn differing_kubernetes_versions_are_reported_as_a_cluster_finding() {
    let one = || machine("a", "v1.37.3", StatusResponse::default());
    let other = machine("b", "v1.36.0", StatusResponse::default());
    assert_eq!(cluster_findings(&[one(), one()]), []);
    assert_eq!(
        cluster_findings(&[one(), other])[0].cause,
        "v1.36.0, v1.37.3"
    );
}

#[test]
fn stopped_rollout_is_reported_only_if_the_newest_status_shows_it() {
    let with_rollout = |name, kubernetes, state: &str, looked_ms| {
        let rollout = Rollout {
            version: "1.2.0".into(),
            state: state.into(),
            message: "w1: the machine rolled back".into(),
            next_step: "machinectl rollout resume".into(),
            total: 4,
            looked_ms,
            ..Rollout::default()
        };
        let status = StatusResponse {
            rollout: Some(rollout),
            ..StatusResponse::default()
        };
        machine(name, kubernetes, status)
    };
    let findings_text = |outcomes: &[_]| -> String {
        let findings = cluster_findings(outcomes);
        findings.iter().map(HealthFinding::to_string).collect()
    };
    let stopped = || with_rollout("cp1", "v1.37.3", "stopped", 2);
    assert_eq!(
        findings_text(&[stopped(), with_rollout("cp2", "v1.37.3", "running", 1)]),
        "(cluster): rollout: rollout of 1.2.0: 0 of 4 machines done; stopped: w1: the machine \
         rolled back\n  next: machinectl rollout resume\n"
    );
    assert_eq!(
        findings_text(&[stopped(), with_rollout("cp2", "v1.36.8", "running", 3)]),
        "(cluster): Kubernetes versions: v1.36.8, v1.37.3\n  next: a rollout has not finished; check it with: machinectl rollout status\n"
    );
}

#[test]
fn machines_with_no_etcd_member_in_common_are_reported_as_a_cluster_finding() {
    let of = |lists: [&[u64]; 3]| {
        let entry = ["cp1", "cp2", "cp3"].into_iter().zip(lists);
        let outcomes = entry.map(|(name, members)| {
            let mut outcome = machine(name, "v1.37.3", StatusResponse::default());
            if let Ok(entry) = &mut outcome.result {
                entry.etcd_member_ids = members.to_vec();
            }
            outcome
        });
        cluster_findings(&outcomes.collect::<Vec<_>>())
    };
    assert_eq!(of([&[1, 2], &[1, 2, 3], &[]]), []);
    let apart = of([&[1], &[], &[3]]);
    assert!(
        apart[0]
            .cause
            .starts_with("cp1 and cp3 have no etcd member in common")
    );
}

#[test]
fn root_cause_is_listed_first_with_its_log_lines() {
    let condition = |name: &str, object: &str| Condition {
        name: name.into(),
        object: object.into(),
        message: "failed".into(),
        ..Default::default()
    };
    let status = StatusResponse {
        conditions: vec![
            condition("endpoint-silent", "192.0.2.1"),
            condition("pod-crash-loop", "kube-apiserver"),
            condition("etcd-down", "etcd"),
            Condition {
                log: vec!["unknown flag".into()],
                ..condition("settings-refused", "etcd")
            },
        ],
        ..Default::default()
    };
    let findings = condition_findings("cp1", &status);
    assert_eq!(
        findings.iter().map(ToString::to_string).collect::<String>(),
        "cp1: settings-refused etcd: failed\n  | unknown flag\n\
         cp1: etcd-down etcd: failed\n\
         cp1: pod-crash-loop kube-apiserver: failed\n\
         cp1: endpoint-silent 192.0.2.1: failed\n"
    );
}

#[test]
fn unreachable_etcd_member_is_reported_unless_its_machine_is_checked() {
    let mut machines =
        ["cp1", "cp2"].map(|name| machine(name, "v1.37.3", StatusResponse::default()));
    machines[0]
        .result
        .as_mut()
        .unwrap()
        .unreachable_etcd_members = vec!["cp2".to_owned(), "old1".to_owned()];
    assert_eq!(
        unchecked_unreachable_members(&machines),
        BTreeSet::from(["old1"])
    );
}
