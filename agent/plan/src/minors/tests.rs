use machine_config::MachineConfig;

use super::*;
use crate::release::Version;

const REGISTRY: &str = "registry.example/k8s";

fn config(role: &str, version: &str, source: &str) -> MachineConfig {
    let text = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: {role}, hostname: m}}\ncluster: {{name: demo, id: 0123456789abcdef, \
         controlPlaneEndpoint: '192.0.2.10:6443', kubernetesVersion: {version}, image: {source}}}\n"
    );
    machine_config::read(text.as_bytes()).unwrap().config
}

fn image(kubernetes: &str, etcd: &str) -> Image {
    Image::read(&format!(
        "ID=machined\nMACHINED_KUBERNETES=\"{kubernetes}\"\nMACHINED_ETCD=\"{etcd}\"\n"
    ))
    .unwrap()
}

fn all() -> Image {
    image("v1.37.3 v1.36.8 v1.35.12", "v3.7.4 v3.6.18")
}

/// Returns the pinned versions of a machine that has run in a cluster with Kubernetes 1.35 and etcd
/// 3.6.
fn held(config: &MachineConfig) -> Pins {
    let runs = Pins::default().run(config.clone(), &image("v1.35.1", "v3.6.1"));
    Pins::default().holding(&runs, true, true)
}

fn raised(pins: Pins, part: Part, minor: u16) -> Pins {
    pins.raised(Raise { part, minor }, minor - 1, Version::default(), "one")
}

fn runs(pins: &Pins, config: &MachineConfig) -> Vec<u16> {
    let config = pins.run(config.clone(), &all());
    Part::ALL
        .into_iter()
        .filter_map(|part| part.of(&config))
        .collect()
}

#[test]
fn a_new_machine_runs_what_its_config_names_and_one_in_a_cluster_what_it_ran() {
    let (old, new) = (
        config("controlplane", "v1.35", "embedded"),
        config("controlplane", "v1.37", "embedded"),
    );
    assert_eq!(runs(&Pins::default(), &old), [7, 35, 35, 35]);
    assert_eq!(runs(&Pins::default(), &new), [7, 37, 37, 37]);
    assert_eq!(runs(&held(&old), &old), [6, 35, 35, 35]);
    assert_eq!(runs(&held(&old), &new), [6, 35, 35, 35]);
    let misfit = held(&old).misfit(&new, &all()).unwrap();
    assert!(
        misfit.why.contains("rollout start --kubernetes v1.37"),
        "{misfit:?}"
    );
    let back = Pins::default()
        .holding(&Pins::default().run(new, &all()), true, true)
        .misfit(&old, &all());
    assert!(back.unwrap().why.contains("cannot be downgraded to v1.35"));
}

#[test]
fn missing_versions_are_taken_from_etcd_data() {
    let data = |etcd, kubernetes| crate::snapshot::DataVersions { etcd, kubernetes };
    for (named, found, expected) in [
        ("v1.35", data(Some(6), Some(37)), [6, 37, 37, 37]),
        ("v1.36", data(Some(7), Some(36)), [7, 36, 36, 36]),
        // The image has no etcd 3.5, and the config may specify a newer Kubernetes version than the
        // data has.
        ("v1.37", data(Some(5), Some(20)), [7, 37, 37, 37]),
        ("v1.35", data(None, None), [7, 35, 35, 35]),
    ] {
        let config = config("controlplane", named, "embedded");
        assert!(Pins::default().needs_data_versions(&config));
        let pins = Pins::default().following_data(found, &config, &all());
        assert_eq!(runs(&pins, &config), expected, "{named} on {found:?}");
        assert_eq!(pins.misfit(&config, &all()), None, "{named} on {found:?}");
    }
    let config = config("controlplane", "v1.35", "embedded");
    assert!(!held(&config).needs_data_versions(&config));
    let stored = held(&config).following_data(data(Some(7), Some(37)), &config, &all());
    assert_eq!(stored, held(&config));
}

#[test]
fn parts_go_one_by_one_and_the_config_of_before_fits_all_the_way() {
    for (version, source, etcd) in [("v1.35", "embedded", 1), ("v1.35.4", REGISTRY, 0)] {
        let config = config("controlplane", version, source);
        let mut pins = held(&config);
        for (part, minor, expected) in [
            (Part::ApiServer, 36, [36, 35, 35]),
            (Part::Controllers, 36, [36, 36, 35]),
            (Part::ApiServer, 37, [37, 36, 35]),
            (Part::Controllers, 37, [37, 37, 35]),
            (Part::Kubelet, 37, [37, 37, 35]),
        ] {
            assert_eq!(
                Raise { part, minor }.refusal(&pins.run(config.clone(), &all()), &all().has()),
                None
            );
            pins = raised(pins, part, minor).booted("one");
            assert_eq!(runs(&pins, &config)[etcd..], expected, "{source}");
            assert_eq!(pins.misfit(&config, &all()), None);
        }
        let pins = pins.booted("two");
        assert_eq!(runs(&pins, &config)[etcd..], [37, 37, 37]);
        assert_eq!(
            pins.run(config.clone(), &all())
                .api_server_version()
                .to_string(),
            "v1.37.3"
        );
        assert_eq!(pins.misfit(&config, &all()), None);
    }
}

#[test]
fn no_minor_is_left_out_and_nothing_is_newer_than_its_api_server() {
    let config = config("controlplane", "v1.35", "embedded");
    let config = held(&config).run(config, &all());
    for (part, minor, words) in [
        (Part::ApiServer, 37, "would skip v1.36"),
        (Part::Controllers, 36, "newer than the machine's API server"),
        (Part::Kubelet, 36, "newer than the machine's API server"),
        (Part::Etcd, 8, "bundles etcd 3.6, 3.7, but not 3.8"),
    ] {
        let why = Raise { part, minor }
            .refusal(&config, &all().has())
            .unwrap();
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn an_api_server_that_was_never_ready_goes_back_and_one_that_was_does_not() {
    let config = config("controlplane", "v1.35", "embedded");
    let tried = raised(held(&config), Part::ApiServer, 36);
    let back = tried.clone().tried(Some("why".to_owned()));
    assert_eq!(
        (runs(&back, &config)[1], back.went_back.as_deref()),
        (35, Some("why"))
    );
    let kept = tried.tried(None).tried(Some("later".to_owned()));
    assert_eq!((runs(&kept, &config)[1], kept.went_back), (36, None));
}

#[test]
fn an_update_needs_what_the_machine_runs_but_for_a_kubelet_that_the_cluster_has_passed() {
    let lacking = |role, (version, source), has: Image, api_server| {
        let config = config(role, version, source);
        let pins = held(&config);
        pins.lacking(&pins.run(config, &all()), &has.has(), api_server)
    };
    let (own, registry, later) = (("v1.35", "embedded"), ("v1.36.1", REGISTRY), || {
        image("v1.37.3 v1.36.8", "v3.7.4")
    });
    assert!(lacking("controlplane", own, all(), None).is_empty());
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
        held(&worker)
            .run(worker.clone(), &later())
            .kubelet_version()
            .minor(),
        36
    );
    assert_eq!(held(&worker).misfit(&worker, &later()), None);
}

#[test]
fn an_image_runs_its_own_kubernetes_and_a_registrys_is_no_older_than_kubelet_and_not_much_newer() {
    for (named, source, kubelet, fits) in [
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
        let misfit = Pins::default().misfit(
            &config("controlplane", named, source),
            &image(kubelet, "v3.7.4"),
        );
        assert_eq!(misfit.is_none(), fits, "{named} {kubelet}");
    }
}

#[test]
fn nodes_that_would_stay_behind_are_named() {
    let node = |name: &str, kubelet, foreign_control_plane| skew::Node {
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
    let said = skew::against(37, &nodes);
    assert!(
        said.len() == 2
            && said[0].starts_with("node old runs kubelet v1.33")
            && said[1].contains("theirs"),
        "{said:?}"
    );
}

#[test]
fn a_minor_is_written_alone() {
    assert_eq!(
        [
            Part::Kubelet.minor("v1.37"),
            Part::Kubelet.minor("1.36"),
            Part::Etcd.minor("3.7")
        ],
        [Ok(37), Ok(36), Ok(7)]
    );
    for wrong in ["", "37", "v1.37.3", "3.7", "v1.", "latest", "1.65535"] {
        assert!(
            Part::Kubelet
                .minor(wrong)
                .unwrap_err()
                .contains("such as v1.37"),
            "{wrong}"
        );
    }
}

#[test]
fn a_step_restarts_no_other_program_than_its_own() {
    use crate::render::{EtcdWish, static_pods};

    // Up to 1.35, kubeadm sorts extra arguments in with its own; later versions append them. That
    // difference must not restart other components.
    let more = "embedded, etcd: {extraArgs: {heartbeat-interval: '200'}}, \
        apiServer: {extraArgs: {event-ttl: 2h}}, scheduler: {extraArgs: {kube-api-burst: '50'}}";
    let config = config("controlplane", "v1.35", more);
    let facts = crate::facts::HostFacts::at("192.0.2.9".parse().unwrap());
    let pods = |pins: &Pins| {
        let runs = pins.run(config.clone(), &all());
        static_pods(&runs, &facts, &EtcdWish::Begun, None)
    };
    let controllers = "kube-controller-manager.yaml kube-scheduler.yaml";
    let mut pins = held(&config);
    for (part, minor, expected) in [
        (Part::Etcd, 7, "etcd.yaml"),
        (Part::ApiServer, 36, "kube-apiserver.yaml"),
        (Part::Controllers, 36, controllers),
        (Part::ApiServer, 37, "kube-apiserver.yaml"),
        (Part::Controllers, 37, controllers),
        (Part::Kubelet, 37, ""),
    ] {
        let before = pods(&pins);
        pins = raised(pins, part, minor);
        let after = pods(&pins);
        let changed = after.iter().zip(&before);
        let changed = changed.filter(|(new, old)| new.digest() != old.digest());
        let names: Vec<_> = changed
            .filter_map(|(new, _)| new.path.rsplit('/').next())
            .collect();
        assert_eq!(names.join(" "), expected, "{part:?} {minor}");
    }
}
