use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine_config::generate::{
    attach_secrets_for_role, generate_secrets_yaml, generate_successor_secrets,
};
use machine_config::{ConfigBundle, parse_and_validate, parse_secrets_file};
use machine_pki::certificate_fingerprint;

use super::RotationPass::{Forget, Issue, Staged, Trust};
use super::*;
use crate::facts::HostFacts;
use crate::reconcile::config_change::check_same_cas;
use crate::reconcile::desired::DesiredState;

const NOW: i64 = 1_800_000_000;
const KUBERNETES: RotationScope = RotationScope::Kubernetes;

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(NOW.unsigned_abs())
}

fn new_cluster() -> ClusterSecrets {
    parse_secrets_file(generate_secrets_yaml(now()).unwrap().expose().as_bytes()).unwrap()
}

fn successor(secrets: &ClusterSecrets) -> ClusterSecrets {
    generate_successor_secrets(secrets, &RotationScope::ALL, now()).unwrap()
}

fn approved(up_to: RotationPass) -> RotationApproval {
    let without = BTreeSet::new();
    RotationApproval { up_to, without }
}

fn public_keys(secrets: &ClusterSecrets) -> SigningKeys {
    let keys = secrets.signing_keys(KUBERNETES).into_iter();
    keys.map(|(kind, key)| (kind, key.without_private_key()))
        .collect()
}

/// A machine's config as it was sent, and its rotation state.
struct Machine {
    document: ConfigBundle,
    state: KeyRotationState,
}

impl Machine {
    fn new(role: &str, cluster: &str, secrets: &ClusterSecrets) -> Self {
        let config = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{hostname: m1, role: {role}}}\n\
             cluster: {{id: 0123456789abcdef, name: demo, controlPlaneEndpoint: \"10.0.2.15:6443\", kubernetesVersion: v1.37{cluster}}}\n"
        );
        let stream = attach_secrets_for_role(config, secrets, now())
            .unwrap()
            .to_yaml_stream();
        Self {
            document: parse_and_validate(stream.expose().as_bytes()).unwrap(),
            state: KeyRotationState::default(),
        }
    }

    fn bundle(&self) -> ConfigBundle {
        let mut bundle = self.document.clone();
        self.state.apply_to(bundle.secrets.as_mut().unwrap());
        bundle
    }

    fn secrets(&self) -> ClusterSecrets {
        self.bundle().secrets.unwrap()
    }

    fn stage(&mut self, new: &ClusterSecrets, up_to: RotationPass) -> Result<(), KeyRotationError> {
        let (keys, current) = (new.signing_keys(KUBERNETES), self.secrets());
        self.state
            .stage(KUBERNETES, &keys, approved(up_to), &current, NOW)
    }

    fn advance(
        &mut self,
        new: &ClusterSecrets,
        pass: RotationPass,
    ) -> Result<(), KeyRotationError> {
        let current = self.secrets();
        self.state
            .advance(KUBERNETES, &public_keys(new), pass, &current, NOW)
    }

    fn rotate_to(&mut self, new: &ClusterSecrets) {
        self.stage(new, Forget).unwrap();
        for pass in [Trust, Issue, Forget] {
            self.advance(new, pass).unwrap();
        }
    }

    fn desired(&self) -> DesiredState {
        let facts = HostFacts::with_node_ip("10.0.2.15".parse().unwrap());
        DesiredState::new(&self.document.config, &self.secrets(), &facts, None, None)
    }
}

#[test]
fn each_pass_sets_the_signing_key_and_the_trust_bundle() {
    let old = new_cluster();
    let (new, mut machine) = (successor(&old), Machine::new("controlplane", "", &old));
    machine.stage(&new, Forget).unwrap();
    for (pass, signer, trusted) in [
        (Staged, &old, vec![&old]),
        (Trust, &old, vec![&old, &new]),
        (Issue, &new, vec![&old, &new]),
        (Forget, &new, vec![&new]),
    ] {
        machine.advance(&new, pass).unwrap();
        let secrets = machine.secrets();
        assert_eq!(
            secrets.signing_keys(KUBERNETES),
            signer.signing_keys(KUBERNETES),
            "{pass}"
        );
        assert_eq!(secrets.machine_ca, old.machine_ca);
        let desired = machine.desired();
        let file = |name: &str| {
            let path = format!("/etc/kubernetes/pki/{name}");
            desired
                .files()
                .find(|file| file.path == path)
                .unwrap()
                .content
                .expose()
        };
        for (name, kind) in [
            ("ca.crt", SigningKeyKind::KubernetesCa),
            ("etcd/ca.crt", SigningKeyKind::EtcdCa),
            ("front-proxy-ca.crt", SigningKeyKind::FrontProxyCa),
            ("sa.pub", SigningKeyKind::ServiceAccount),
        ] {
            let expected = trusted
                .iter()
                .map(|one| one.signing_key(kind).unwrap().public);
            assert_eq!(file(name), expected.collect::<String>(), "{name} in {pass}");
        }
        let ca = signer.kubernetes_ca.as_ref().unwrap();
        assert_eq!(file("ca-signing.crt"), ca.issuing_certificate, "{pass}");
        assert_eq!(file("ca.key"), ca.key.as_ref().unwrap().expose(), "{pass}");
    }
    let stored = serde_json::to_string(&machine.state).unwrap();
    let old_key = old.etcd_ca.unwrap().key.unwrap();
    assert!(!stored.contains(old_key.expose().lines().nth(2).unwrap()));
}

#[test]
fn components_that_read_their_cas_at_startup_restart_in_the_passes_that_change_them() {
    for etcd in ["", ", etcd: {runAs: unit}"] {
        let old = new_cluster();
        let cluster = format!(
            "{etcd}, nodeLoadBalancer: true, controlPlanes: [10.0.2.15, 10.0.2.16, 10.0.2.17]"
        );
        let (new, mut machine) = (
            successor(&old),
            Machine::new("controlplane", &cluster, &old),
        );
        let mut before = machine.desired();
        machine.stage(&new, Forget).unwrap();
        for (pass, bundle_changes) in [
            (Staged, false),
            (Trust, true),
            (Issue, false),
            (Forget, true),
        ] {
            machine.advance(&new, pass).unwrap();
            let now = machine.desired();
            assert_eq!(
                before.etcd.start != now.etcd.start,
                bundle_changes,
                "{pass}"
            );
            let all_differ = now
                .etcd
                .begun
                .iter()
                .all(|file| !before.etcd.begun.contains(file));
            assert_eq!(all_differ, bundle_changes, "{pass}");
            assert_eq!(
                before.load_balancer != now.load_balancer,
                bundle_changes,
                "{pass}"
            );
            assert_eq!(
                before.api_server != now.api_server,
                pass != Staged,
                "{pass}"
            );
            assert_eq!(before.kubelet != now.kubelet, pass != Staged, "{pass}");
            assert_eq!(
                before.keys_digest != now.keys_digest,
                pass != Staged,
                "{pass}"
            );
            before = now;
        }
        // Applying the config that `rotate finish` wrote restarts nothing.
        machine.document = Machine::new("controlplane", &cluster, &new).document;
        let after = machine.desired();
        assert_eq!(
            (&after.etcd, &after.api_server),
            (&before.etcd, &before.api_server)
        );
    }
}

#[test]
fn no_request_and_no_config_brings_a_retired_key_back() {
    let first = new_cluster();
    let second = successor(&first);
    let third = successor(&second);
    let mut machine = Machine::new("controlplane", "", &first);
    machine.rotate_to(&second);
    machine.rotate_to(&third);
    let (state, keys) = (machine.state.clone(), third.signing_keys(KUBERNETES));
    for retired in [&first, &second] {
        assert!(matches!(
            machine.stage(retired, Forget),
            Err(KeyRotationError::NotASuccessor { .. })
        ));
        assert!(machine.advance(retired, Trust).is_err());
        machine.document = Machine::new("controlplane", "", retired).document;
        assert_eq!(machine.secrets().signing_keys(KUBERNETES), keys);
    }
    machine.advance(&third, Trust).unwrap();
    machine.stage(&third, Trust).unwrap();
    assert_eq!(machine.state, state);

    // A machine that joined after the rotation has no state, and refuses the old config.
    let [joined, old] = [&third, &first].map(|one| Machine::new("controlplane", "", one).bundle());
    let refused = format!("{:?}", check_same_cas(&joined, &old).unwrap_err());
    assert!(
        refused.contains("a rotation has replaced its machineCA"),
        "{refused}"
    );
}

#[test]
fn config_of_another_cluster_or_with_staged_keys_is_still_refused() {
    let old = new_cluster();
    let (new, mut machine) = (successor(&old), Machine::new("controlplane", "", &old));
    machine.stage(&new, Issue).unwrap();
    let active = machine.bundle();
    for mut other in [new_cluster(), new] {
        other.machine_ca = old.machine_ca.clone();
        machine.document = Machine::new("controlplane", "", &other).document;
        assert!(check_same_cas(&active, &machine.bundle()).is_err());
    }
}

#[test]
fn machine_that_signs_enters_only_approved_passes_in_order() {
    let old = new_cluster();
    let (new, mut machine) = (successor(&old), Machine::new("controlplane", "", &old));
    let scope = KUBERNETES;
    assert_eq!(
        machine.advance(&new, Trust),
        Err(KeyRotationError::NotStaged { scope })
    );
    machine.stage(&successor(&old), Issue).unwrap();
    assert!(!machine.state.has_started());
    machine.stage(&new, Issue).unwrap();
    assert_eq!(
        machine.advance(&new, Issue),
        Err(KeyRotationError::SkipsPass { scope, pass: Issue })
    );
    machine.advance(&new, Trust).unwrap();
    assert!(machine.state.has_started());
    let in_progress = KeyRotationError::OtherRotationInProgress { scope, pass: Trust };
    assert_eq!(machine.stage(&successor(&old), Issue), Err(in_progress));
    machine.advance(&new, Issue).unwrap();
    assert_eq!(
        machine.advance(&new, Forget),
        Err(KeyRotationError::NotApproved {
            scope,
            pass: Forget
        })
    );
}

#[test]
fn worker_never_gets_a_private_key_or_a_ca_that_it_does_not_need() {
    let old = new_cluster();
    let (new, mut worker) = (successor(&old), Machine::new("worker", "", &old));
    assert!(matches!(
        worker.stage(&new, Issue),
        Err(KeyRotationError::InvalidKey { .. })
    ));
    for pass in [Trust, Issue, Forget] {
        worker.advance(&new, pass).unwrap();
    }
    let keys = worker.secrets().signing_keys(KUBERNETES);
    let expected = public_keys(&new).remove_entry(&SigningKeyKind::KubernetesCa);
    assert_eq!(Vec::from_iter(keys), Vec::from_iter(expected));
    assert!(
        !serde_json::to_string(&worker.state)
            .unwrap()
            .contains("PRIVATE")
    );
}

#[test]
fn new_keys_must_be_complete_matching_and_valid_by_the_machines_clock() {
    let old = new_cluster();
    let mut machine = Machine::new("controlplane", "", &old);
    let later = generate_successor_secrets(&old, &[KUBERNETES], now() + Duration::from_secs(3600));
    let kind = SigningKeyKind::KubernetesCa;
    assert_eq!(
        machine.stage(&later.unwrap(), Issue),
        Err(KeyRotationError::NotValidNow { kind })
    );
    assert_eq!(
        machine.stage(&successor(&new_cluster()), Issue),
        Err(KeyRotationError::NotASuccessor { kind })
    );
    let damages: [fn(&mut ClusterSecrets); 3] = [
        |new| new.etcd_ca = None,
        |new| new.service_account.as_mut().unwrap().key = None,
        |new| new.etcd_ca.as_mut().unwrap().key = new.machine_ca.key.clone(),
    ];
    for damage in damages {
        let mut new = successor(&old);
        damage(&mut new);
        assert!(matches!(
            machine.stage(&new, Issue),
            Err(KeyRotationError::InvalidKey { .. })
        ));
    }
    assert_eq!(machine.state, KeyRotationState::default());
}

#[test]
fn only_the_forget_pass_lists_the_old_ca_as_forgotten() {
    let old = new_cluster();
    let (new, mut worker) = (successor(&old), Machine::new("worker", "", &old));
    let fingerprint = certificate_fingerprint(&old.kubernetes_ca.unwrap().issuing_certificate);
    for pass in [Trust, Issue, Forget] {
        worker.advance(&new, pass).unwrap();
        let forgotten = worker
            .secrets()
            .kubernetes_ca
            .unwrap()
            .forgotten_fingerprints();
        assert_eq!(
            forgotten,
            Vec::from_iter(fingerprint.clone().filter(|_| pass == Forget))
        );
    }
}

#[test]
fn additional_token_key_is_trusted_until_its_removal_restarts_the_api_server() {
    let mut old = new_cluster();
    let without = Machine::new("controlplane", "", &old).desired();
    let other = ServiceAccountKey::generate().unwrap().public_pem;
    old.service_account.as_mut().unwrap().additional_public_keys = vec![other.clone()];
    let mut machine = Machine::new("controlplane", "", &old);
    assert_ne!(machine.desired().api_server, without.api_server);
    machine.rotate_to(&successor(&old));
    let desired = machine.desired();
    let file = desired.files().find(|file| file.path.ends_with("/sa.pub"));
    assert!(file.unwrap().content.expose().contains(&other));
}
