//! Tests how the `certs` and `kubelet` stages react to certificates from a CA that is being replaced.

use super::*;
use crate::reconcile::observed::OutdatedKubeletCertificates;

/// Returns a machine whose certificates are issued and whose kubelet is running.
fn running(desired: &DesiredState) -> ObservedState {
    let mut observed = fresh(desired);
    observed.kube.kubelet_certificate = Probe::Seen(());
    for stage in [Stage::Certs, Stage::ControlPlane, Stage::Kubelet] {
        for action in actions(stage, desired, &observed) {
            execute(desired, &mut observed, &action);
        }
        assert_eq!(
            plan_single_stage(stage, desired, &observed, NOW),
            Some(Verdict::Settled)
        );
    }
    observed
}

fn actions(stage: Stage, desired: &DesiredState, observed: &ObservedState) -> Vec<Action> {
    match plan_single_stage(stage, desired, observed, NOW) {
        Some(Verdict::Act { actions }) => actions,
        _ => Vec::new(),
    }
}

fn kubelet_waits(desired: &DesiredState, observed: &ObservedState) -> bool {
    let verdict = plan_single_stage(Stage::Kubelet, desired, observed, NOW);
    matches!(verdict, Some(Verdict::Blocked { .. }))
}

fn kubelet_restarts(desired: &DesiredState, observed: &ObservedState) -> bool {
    let actions = actions(Stage::Kubelet, desired, observed);
    matches!(actions[..], [Action::RestartUnit { .. }])
}

#[test]
fn kubeconfig_with_other_cas_is_reissued_and_the_api_server_keeps_its_former_names() {
    let desired = desired();
    let mut observed = running(&desired);
    for (name, probe) in &mut observed.host.leaves {
        let Probe::Seen(leaf) = probe else { continue };
        leaf.has_outdated_trust_bundle = name == "kubelet.conf";
        if name == "apiserver" {
            (leaf.authority_matches, leaf.is_from_previous_ca) = (false, true);
            leaf.facts.dns.insert("former.example".to_owned());
        }
    }
    let [
        Action::IssueLeaf { leaf: server, .. },
        Action::IssueLeaf { leaf: kubelet, .. },
    ] = &actions(Stage::Certs, &desired, &observed)[..]
    else {
        panic!("two certificates must be reissued");
    };
    assert!(server.request.dns.contains("former.example"));
    assert_eq!(kubelet.name, "kubelet.conf");
}

#[test]
fn kubelet_with_an_outdated_certificate_restarts_at_most_once_a_minute() {
    let desired = desired();
    let mut observed = running(&desired);
    observed.kube.api_server = Probe::Seen(());
    observed.kube.outdated_kubelet_certificates.serving = true;
    observed.kube.renewed = NOW - 10;
    assert!(kubelet_waits(&desired, &observed));
    observed.kube.renewed = NOW - 60;
    assert!(kubelet_restarts(&desired, &observed));
}

#[test]
fn kubelet_restarts_for_new_keys_only_after_its_api_server() {
    let mut desired = desired();
    let mut observed = running(&desired);
    observed.kube.api_server = Probe::Seen(());
    let kubelet = desired.kubelet.as_mut().unwrap();
    kubelet.inputs.push_str(" with new keys");
    let kubelet_config = kubelet.files[0].path.clone();
    let manifest = desired.api_server.as_mut().unwrap();
    *manifest = crate::render::with_new_uid_to_force_restart(manifest, "new keys");
    let file = manifest.clone();
    assert!(kubelet_waits(&desired, &observed));

    // The previous API server still responds for a moment.
    execute(&desired, &mut observed, &Action::WriteFile { file });
    observed.kube.renewed = NOW;
    observed.kube.api_server_pod_is_pending = true;
    assert!(kubelet_waits(&desired, &observed));
    observed.kube.api_server_pod_is_pending = false;
    observed.kube.api_server = Probe::Absent;
    assert!(kubelet_waits(&desired, &observed));

    let restarts_if = |change: &dyn Fn(&mut ObservedState)| {
        let mut changed = observed.clone();
        change(&mut changed);
        let actions = actions(Stage::Kubelet, &desired, &changed);
        matches!(actions.last(), Some(Action::RestartUnit { .. }))
    };
    assert!(restarts_if(&|now| now.kube.api_server = Probe::Seen(())));
    assert!(restarts_if(&|now| now.kube.renewed = NOW - 15 * 60));
    assert!(restarts_if(
        &|now| now.host.units = fresh(&desired).host.units
    ));
    assert!(restarts_if(&|now| {
        now.host.files.insert(kubelet_config.clone(), Probe::Absent);
    }));
}

#[test]
fn worker_kubelet_restarts_once_it_has_the_new_client_certificate() {
    let mut desired = desired();
    desired.role = machine_config::Role::Worker;
    let mut observed = running(&desired);
    observed.kube.outdated_kubelet_certificates.client = true;
    desired
        .kubelet
        .as_mut()
        .unwrap()
        .inputs
        .push_str(" in the issue pass");
    assert!(kubelet_waits(&desired, &observed));

    // After a reboot, the kubelet starts with the old certificate rather than not at all.
    let mut rebooted = observed.clone();
    rebooted.host.units = fresh(&desired).host.units;
    assert!(kubelet_restarts(&desired, &rebooted));
    for action in actions(Stage::Kubelet, &desired, &rebooted) {
        execute(&desired, &mut rebooted, &action);
    }
    for mut observed in [observed, rebooted] {
        observed.kube.outdated_kubelet_certificates = OutdatedKubeletCertificates::default();
        assert!(kubelet_restarts(&desired, &observed));
    }
}
