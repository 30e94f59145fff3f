use machine_config::MachineConfig;

use super::*;
use crate::formats::os_version::OsVersion;

const REGISTRY: &str = "registry.example/k8s";

fn config(role: &str, version: &str, source: &str) -> MachineConfig {
    let text = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: {role}, hostname: m}}\ncluster: {{name: demo, id: 0123456789abcdef, \
         controlPlaneEndpoint: '192.0.2.10:6443', kubernetesVersion: {version}, image: {source}}}\n"
    );
    machine_config::parse_and_validate(text.as_bytes())
        .unwrap()
        .config
}

fn image(kubernetes: &str, etcd: &str) -> OsImageVersions {
    OsImageVersions::from_os_release(&format!(
        "ID=machined\nMACHINED_KUBERNETES=\"{kubernetes}\"\nMACHINED_ETCD=\"{etcd}\"\n"
    ))
    .unwrap()
}

fn image_with_all_versions() -> OsImageVersions {
    image("v1.37.3 v1.36.8 v1.35.12", "v3.7.4 v3.6.18")
}

/// Returns the pinned versions of a machine that has run in a cluster with Kubernetes 1.35 and etcd
/// 3.6.
fn existing_pins(config: &MachineConfig) -> PinnedVersions {
    let runs =
        PinnedVersions::default().resolve_versions(config.clone(), &image("v1.35.1", "v3.6.1"));
    PinnedVersions::default().pin_running_versions(&runs, true, true)
}

fn upgraded(pins: PinnedVersions, part: VersionedComponent, minor: u16) -> PinnedVersions {
    pins.with_upgrade(
        MinorUpgrade { part, minor },
        minor - 1,
        OsVersion::default(),
        "one",
    )
}

fn running_minors(pins: &PinnedVersions, config: &MachineConfig) -> Vec<u16> {
    let config = pins.resolve_versions(config.clone(), &image_with_all_versions());
    VersionedComponent::ALL
        .into_iter()
        .filter_map(|part| part.desired_minor(&config))
        .collect()
}

#[test]
fn new_machine_runs_the_configured_version_and_existing_one_stays_pinned() {
    let (old, new) = (
        config("controlplane", "v1.35", "embedded"),
        config("controlplane", "v1.37", "embedded"),
    );
    assert_eq!(
        running_minors(&PinnedVersions::default(), &old),
        [7, 35, 35, 35]
    );
    assert_eq!(
        running_minors(&PinnedVersions::default(), &new),
        [7, 37, 37, 37]
    );
    assert_eq!(running_minors(&existing_pins(&old), &old), [6, 35, 35, 35]);
    assert_eq!(running_minors(&existing_pins(&old), &new), [6, 35, 35, 35]);
    let mismatch = existing_pins(&old)
        .kubernetes_version_mismatch(&new, &image_with_all_versions())
        .unwrap();
    assert!(
        mismatch.reason.contains("rollout start --kubernetes v1.37"),
        "{mismatch:?}"
    );
    let reverted = PinnedVersions::default()
        .pin_running_versions(
            &PinnedVersions::default().resolve_versions(new, &image_with_all_versions()),
            true,
            true,
        )
        .kubernetes_version_mismatch(&old, &image_with_all_versions());
    assert!(
        reverted
            .unwrap()
            .reason
            .contains("cannot be downgraded to v1.35")
    );
}

#[test]
fn unpinned_etcd_and_kubernetes_versions_come_from_etcd_data_or_else_the_defaults() {
    let data = |etcd, kubernetes| crate::etcd::snapshot::SnapshotMinorVersions { etcd, kubernetes };
    for (configured, found, expected) in [
        ("v1.35", data(Some(6), Some(37)), [6, 37, 37, 37]),
        ("v1.36", data(Some(7), Some(36)), [7, 36, 36, 36]),
        // The image has no etcd 3.5, and the config may specify a newer Kubernetes version than the
        // data has.
        ("v1.37", data(Some(5), Some(20)), [7, 37, 37, 37]),
        ("v1.35", data(None, None), [7, 35, 35, 35]),
    ] {
        let config = config("controlplane", configured, "embedded");
        assert!(PinnedVersions::default().needs_versions_from_etcd_data(&config));
        let pins = PinnedVersions::default().with_versions_from_etcd_data(
            found,
            &config,
            &image_with_all_versions(),
        );
        assert_eq!(
            running_minors(&pins, &config),
            expected,
            "{configured} on {found:?}"
        );
        assert_eq!(
            pins.kubernetes_version_mismatch(&config, &image_with_all_versions()),
            None,
            "{configured} on {found:?}"
        );
    }
    let config = config("controlplane", "v1.35", "embedded");
    assert!(!existing_pins(&config).needs_versions_from_etcd_data(&config));
    let stored = existing_pins(&config).with_versions_from_etcd_data(
        data(Some(7), Some(37)),
        &config,
        &image_with_all_versions(),
    );
    assert_eq!(stored, existing_pins(&config));
}

#[test]
fn components_upgrade_separately_kubelet_after_a_reboot_and_old_config_stays_valid() {
    for (version, source, etcd) in [("v1.35", "embedded", 1), ("v1.35.4", REGISTRY, 0)] {
        let config = config("controlplane", version, source);
        let mut pins = existing_pins(&config);
        for (part, minor, expected) in [
            (VersionedComponent::ApiServer, 36, [36, 35, 35]),
            (VersionedComponent::Controllers, 36, [36, 36, 35]),
            (VersionedComponent::ApiServer, 37, [37, 36, 35]),
            (VersionedComponent::Controllers, 37, [37, 37, 35]),
            (VersionedComponent::Kubelet, 37, [37, 37, 35]),
        ] {
            assert_eq!(
                MinorUpgrade { part, minor }.refusal(
                    &pins.resolve_versions(config.clone(), &image_with_all_versions()),
                    &image_with_all_versions().bundled_minors()
                ),
                None
            );
            pins = upgraded(pins, part, minor).with_pending_kubelet_upgrade("one");
            assert_eq!(running_minors(&pins, &config)[etcd..], expected, "{source}");
            assert_eq!(
                pins.kubernetes_version_mismatch(&config, &image_with_all_versions()),
                None
            );
        }
        let pins = pins.with_pending_kubelet_upgrade("two");
        assert_eq!(running_minors(&pins, &config)[etcd..], [37, 37, 37]);
        assert_eq!(
            pins.resolve_versions(config.clone(), &image_with_all_versions())
                .api_server_version()
                .to_string(),
            "v1.37.3"
        );
        assert_eq!(
            pins.kubernetes_version_mismatch(&config, &image_with_all_versions()),
            None
        );
    }
}

#[test]
fn upgrade_cannot_skip_a_minor_version_or_get_ahead_of_the_api_server() {
    let config = config("controlplane", "v1.35", "embedded");
    let config = existing_pins(&config).resolve_versions(config, &image_with_all_versions());
    for (part, minor, expected) in [
        (VersionedComponent::ApiServer, 37, "would skip v1.36"),
        (
            VersionedComponent::Controllers,
            36,
            "newer than the machine's API server",
        ),
        (
            VersionedComponent::Kubelet,
            36,
            "newer than the machine's API server",
        ),
        (
            VersionedComponent::Etcd,
            8,
            "bundles etcd 3.6, 3.7, but not 3.8",
        ),
    ] {
        let why = MinorUpgrade { part, minor }
            .refusal(&config, &image_with_all_versions().bundled_minors())
            .unwrap();
        assert!(why.contains(expected), "{why}");
    }
}

#[test]
fn api_server_upgrade_rolls_back_only_if_it_never_became_ready() {
    let config = config("controlplane", "v1.35", "embedded");
    let tried = upgraded(existing_pins(&config), VersionedComponent::ApiServer, 36);
    let reverted = tried
        .clone()
        .finish_api_server_trial(Some("why".to_owned()));
    assert_eq!(
        (
            running_minors(&reverted, &config)[1],
            reverted.went_back.as_deref()
        ),
        (35, Some("why"))
    );
    let kept = tried
        .finish_api_server_trial(None)
        .finish_api_server_trial(Some("later".to_owned()));
    assert_eq!(
        (running_minors(&kept, &config)[1], kept.went_back),
        (36, None)
    );
}

#[test]
fn new_os_must_bundle_running_versions_unless_kubelet_can_upgrade_to_the_api_server_version() {
    let lacking = |role, (version, source), has: OsImageVersions, api_server| {
        let config = config(role, version, source);
        let pins = existing_pins(&config);
        pins.describe_unbundled_versions(
            &pins.resolve_versions(config, &image_with_all_versions()),
            &has.bundled_minors(),
            api_server,
        )
    };
    let (own, registry, later) = (("v1.35", "embedded"), ("v1.36.1", REGISTRY), || {
        image("v1.37.3 v1.36.8", "v3.7.4")
    });
    assert!(lacking("controlplane", own, image_with_all_versions(), None).is_empty());
    assert_eq!(
        lacking("controlplane", own, later(), Some(37)),
        [
            "bundles etcd 3.7, but this machine runs 3.6",
            "bundles Kubernetes v1.36, v1.37, but this machine runs v1.35"
        ]
    );
    for (role, source) in [("worker", own), ("controlplane", registry)] {
        assert!(lacking(role, source, later(), Some(36)).is_empty());
        assert_eq!(lacking(role, source, later(), Some(35)).len(), 1);
        assert_eq!(lacking(role, source, later(), None).len(), 1);
    }
    let worker = config("worker", "v1.35", "embedded");
    assert_eq!(
        existing_pins(&worker)
            .resolve_versions(worker.clone(), &later())
            .kubelet_version()
            .minor(),
        36
    );
    assert_eq!(
        existing_pins(&worker).kubernetes_version_mismatch(&worker, &later()),
        None
    );
}

#[test]
fn embedded_kubernetes_must_match_the_image_and_registry_version_fit_kubelet_skew() {
    for (configured, source, kubelet, fits) in [
        ("v1.37.3", "embedded", "v1.37.3", true),
        ("v1.37.2", "embedded", "v1.37.3", false),
        ("v1.36.3", "embedded", "v1.37.3", false),
        ("v1.20.2", "embedded", "v1.37.3", false),
        ("v1.35.0", REGISTRY, "v1.35.12", true),
        ("v1.34.9", REGISTRY, "v1.35.0", false),
        ("v1.37.3", REGISTRY, "v1.34.0", true),
        ("v1.37.3", REGISTRY, "v1.33.0", false),
        ("v1.28.0", REGISTRY, "v1.25.0", true),
        ("v1.27.0", REGISTRY, "v1.24.0", false),
        ("v1.26.0", REGISTRY, "v1.24.0", true),
    ] {
        let mismatch = PinnedVersions::default().kubernetes_version_mismatch(
            &config("controlplane", configured, source),
            &image(kubelet, "v3.7.4"),
        );
        assert_eq!(mismatch.is_none(), fits, "{configured} {kubelet}");
    }
}

#[test]
fn old_kubelets_and_unmanaged_control_planes_block_a_kubernetes_upgrade() {
    let node = |name: &str, kubelet, foreign_control_plane| skew::NodeVersionInfo {
        name: name.to_owned(),
        kubelet,
        foreign_control_plane,
    };
    let nodes = [
        node("old", Some(33), false),
        node("fine", Some(34), false),
        node("new", None, false),
        node("theirs", Some(36), true),
    ];
    let blockers = skew::reasons_api_server_upgrade_is_blocked(37, &nodes);
    assert!(
        blockers.len() == 2
            && blockers[0].starts_with("node old runs kubelet v1.33")
            && blockers[1].contains("theirs"),
        "{blockers:?}"
    );
}

#[test]
fn minor_version_parser_accepts_only_major_dot_minor() {
    assert_eq!(
        [
            VersionedComponent::Kubelet.parse_minor("v1.37"),
            VersionedComponent::Kubelet.parse_minor("1.36"),
            VersionedComponent::Etcd.parse_minor("3.7")
        ],
        [Ok(37), Ok(36), Ok(7)]
    );
    for wrong in ["", "37", "v1.37.3", "3.7", "v1.", "latest", "1.65535"] {
        assert!(
            VersionedComponent::Kubelet
                .parse_minor(wrong)
                .unwrap_err()
                .to_string()
                .contains("such as v1.37"),
            "{wrong}"
        );
    }
}

#[test]
fn each_upgrade_step_changes_only_its_own_static_pod_manifests() {
    use crate::render::{EtcdStartMode, render_static_pods};

    // Up to 1.35, kubeadm sorts extra arguments in with its own; later versions append them. That
    // difference must not restart other components.
    let more = "embedded, etcd: {extraArgs: {heartbeat-interval: '200'}}, \
        apiServer: {extraArgs: {event-ttl: 2h}}, scheduler: {extraArgs: {kube-api-burst: '50'}}";
    let config = config("controlplane", "v1.35", more);
    let facts = crate::facts::HostFacts::with_node_ip("192.0.2.9".parse().unwrap());
    let pods = |pins: &PinnedVersions| {
        let runs = pins.resolve_versions(config.clone(), &image_with_all_versions());
        render_static_pods(&runs, &facts, &EtcdStartMode::Begun, None)
    };
    let controllers = "kube-controller-manager.yaml kube-scheduler.yaml";
    let mut pins = existing_pins(&config);
    for (part, minor, expected) in [
        (VersionedComponent::Etcd, 7, "etcd.yaml"),
        (VersionedComponent::ApiServer, 36, "kube-apiserver.yaml"),
        (VersionedComponent::Controllers, 36, controllers),
        (VersionedComponent::ApiServer, 37, "kube-apiserver.yaml"),
        (VersionedComponent::Controllers, 37, controllers),
        (VersionedComponent::Kubelet, 37, ""),
    ] {
        let before = pods(&pins);
        pins = upgraded(pins, part, minor);
        let after = pods(&pins);
        let changed = after.iter().zip(&before);
        let changed = changed.filter(|(new, old)| new.digest() != old.digest());
        let names: Vec<_> = changed
            .filter_map(|(new, _)| new.path.rsplit('/').next())
            .collect();
        assert_eq!(names.join(" "), expected, "{part:?} {minor}");
    }
}

#[test]
fn takeover_runs_the_old_etcd_minor_version_until_an_upgrade_after_the_finish() {
    let text = include_str!("../../../../config/tests/documents/accepted/takeover.yaml").replacen(
        "role: worker",
        "role: controlplane",
        1,
    );
    let during = machine_config::parse_and_validate(text.as_bytes())
        .unwrap()
        .config;
    let image = image_with_all_versions();
    let during = PinnedVersions::default().resolve_versions(during, &image);
    let pins = PinnedVersions::default().pin_running_versions(&during, true, true);
    let after = pins.resolve_versions(config("controlplane", "v1.36", "embedded"), &image);
    let part = VersionedComponent::Etcd;
    assert_eq!(part.desired_minor(&during), Some(6));
    assert_eq!(part.desired_minor(&after), Some(6));

    let (upgrade, bundled) = (MinorUpgrade { part, minor: 7 }, image.bundled_minors());
    assert!(
        upgrade
            .refusal(&during, &bundled)
            .unwrap()
            .contains("during a takeover")
    );
    assert_eq!(upgrade.refusal(&after, &bundled), None);
}
