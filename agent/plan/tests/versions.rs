//! Tests rendering rules that hold for every Kubernetes version, including versions without golden
//! files.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod support;

use std::collections::BTreeSet;

use machine_config::KubernetesVersion;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::render::kubeadm_cluster_objects;
use machine_plan::upgrade::minor_versions::{
    MinorUpgrade, OsImageVersions, PinnedVersions, VersionedComponent,
};

const CONFIG: &str = include_str!("golden/v1.20.2-controlplane/config.yaml");

fn config_text(minor: u16, image: &str) -> String {
    CONFIG
        .replace("v1.20.2", &format!("v1.{minor}.3"))
        .replace("embedded", image)
}

fn content(minor: u16, image: &str, path: &str) -> String {
    let files = support::files(&support::config(&config_text(minor, image)));
    files
        .iter()
        .find(|file| file.path.ends_with(path))
        .unwrap()
        .content
        .expose()
        .to_owned()
}

/// `(flag, file, first minor version that rejects the flag)`.
const REMOVED_FLAGS: &[(&str, &str, u16)] = &[
    ("--insecure-port=", "kube-apiserver.yaml", 24),
    ("--port=", "kube-controller-manager.yaml", 24),
    ("--port=", "kube-scheduler.yaml", 24),
    ("--network-plugin=", "kubeadm-flags.env", 24),
    ("--container-runtime=", "kubeadm-flags.env", 27),
    ("--pod-infra-container-image=", "kubeadm-flags.env", 35),
    ("--logtostderr=", "kube-apiserver.yaml", 26),
];

#[test]
fn removed_kubernetes_flags_are_not_rendered_for_newer_versions() {
    for minor in KubernetesVersion::OLDEST_ACCEPTED_MINOR..=KubernetesVersion::NEWEST_MINOR {
        for image in ["embedded", "registry.example.org/k8s"] {
            for (flag, file, from) in REMOVED_FLAGS.iter().filter(|refused| refused.2 <= minor) {
                let text = content(minor, image, file);
                assert!(
                    !text.contains(flag),
                    "1.{minor} {file}: {flag} was removed in 1.{from}"
                );
            }
        }
    }
}

/// Without the delay, a client that a load balancer has just routed to the API server gets
/// "apiserver is shutting down".
#[test]
fn api_server_shutdown_delay_is_15s_or_8s_with_vip_and_unset_for_single_control_plane() {
    for (cluster, delay) in [
        ("controlPlaneEndpoint: 192.0.2.100", Some("15s")),
        ("controlPlaneEndpoint: api.demo.example", Some("15s")),
        (
            "controlPlaneEndpoint: 192.0.2.100\n  nodeLoadBalancer: true",
            Some("15s"),
        ),
        (
            "controlPlaneEndpoint: 192.0.2.100\n  virtualIP: { address: 192.0.2.100 }",
            Some("8s"),
        ),
        ("controlPlaneEndpoint: 192.0.2.10", None),
        // There is no other control plane to fail over to.
        (
            "controlPlaneEndpoint: api.demo.example\n  controlPlanes: [192.0.2.10]",
            None,
        ),
    ] {
        let text = include_str!("../../config/tests/documents/accepted/least.yaml")
            .replacen("role: worker", "role: controlplane", 1)
            .replacen("controlPlaneEndpoint: api.demo.example", cluster, 1);
        let files = support::files(&support::config(&text));
        let path = "/etc/kubernetes/manifests/kube-apiserver.yaml";
        let manifest = files.iter().find(|file| file.path == path).unwrap();
        let rendered = manifest.content.expose();
        let rendered = rendered
            .split_once("--shutdown-delay-duration=")
            .map(|(_, rest)| rest.split_once('\n').unwrap().0);
        assert_eq!(rendered, delay, "{cluster}");
    }
}

/// etcd 3.5.0 to 3.5.2 can lose data if a machine crashes under load. Kubernetes 1.22 and 1.23 were
/// released with those versions.
#[test]
fn registry_etcd_image_is_never_3_5_0_to_3_5_2_and_checks_corruption_from_k8s_1_22() {
    for minor in KubernetesVersion::OLDEST_ACCEPTED_MINOR..=KubernetesVersion::NEWEST_MINOR {
        let text = content(minor, "registry.example.org/k8s", "etcd.yaml");
        let image = text.lines().find(|line| line.contains("/etcd:")).unwrap();
        for lossy in ["3.5.0", "3.5.1-", "3.5.2-"] {
            assert!(!image.contains(lossy), "1.{minor}: {image}");
        }
        let checks = text.contains("corrupt-check") || text.contains("InitialCorruptCheck");
        assert_eq!(checks, minor >= 22, "1.{minor}");
    }
}

/// The agent detects crash loops and quotes their logs from this directory.
#[test]
fn pod_logs_dir_is_var_log_pods_unless_kubelet_extra_config_overrides_it() {
    let logs = |kubelet: &str| {
        let words = format!("machine:\n  kubelet: {kubelet}\n");
        let text = include_str!("../../config/tests/documents/accepted/least.yaml");
        let text = text.replacen("machine:\n", &words, 1);
        let config = support::config(&text);
        let (secrets, facts) = (support::secrets(), support::facts(&config));
        let desired = DesiredState::new(&config, &secrets, &facts, None, None);
        desired.pod_logs_dir().to_owned()
    };
    assert_eq!(logs("{}"), "/var/log/pods");
    let moved = "{extraConfig: {podLogsDir: /var/lib/logs}}";
    assert_eq!(logs(moved), "/var/lib/logs");
}

#[test]
fn etcd_gets_feature_gates_instead_of_experimental_flags_if_embedded_or_from_k8s_1_34() {
    for minor in KubernetesVersion::OLDEST_ACCEPTED_MINOR..=KubernetesVersion::NEWEST_MINOR {
        // The OS image's etcd is 3.7 whatever the Kubernetes version.
        let embedded = content(minor, "embedded", "etcd.yaml");
        assert!(
            embedded.contains("--feature-gates=InitialCorruptCheck=true"),
            "1.{minor}"
        );
        assert!(!embedded.contains("--experimental-"), "1.{minor}");
        // kubeadm uses etcd 3.6 from Kubernetes 1.34, and etcd 3.7 exits if it gets an experimental
        // flag.
        let registry = content(minor, "registry.example.org/k8s", "etcd.yaml");
        assert_eq!(
            registry.contains("--feature-gates="),
            minor >= 34,
            "1.{minor}"
        );
        assert_eq!(
            registry.contains("--experimental-"),
            (22..34).contains(&minor),
            "1.{minor}"
        );
    }
}

#[test]
fn embedded_components_are_rendered_for_the_os_images_kubernetes_version() {
    let image_version = KubernetesVersion::NEWEST;
    let files = |text: &str, image: Option<KubernetesVersion>| {
        let config = support::config(text);
        let config = match image {
            Some(image_version) => {
                PinnedVersions::default().resolve_versions(config, &image_version.into())
            }
            None => config,
        };
        let files = support::files(&config).into_iter();
        let files = files.map(|file| (file.path, file.content.expose().to_owned()));
        (files.collect::<Vec<_>>(), support::objects(&config))
    };
    for source in ["embedded", "registry.example.org/k8s"] {
        let old = config_text(25, source);
        let new = old.replace("v1.25.3", &image_version.to_string());
        let (ran, objects) = files(&old, Some(image_version));
        let (wanted, wanted_objects) = match source {
            "embedded" => files(&new, None),
            _ => files(&old, None),
        };
        assert_eq!(objects, wanted_objects, "{source}");
        let kubelet_files = files(&new, None).0;
        for (index, (path, text)) in ran.iter().enumerate() {
            let kubelet = path.starts_with("/var/lib/kubelet/");
            let wanted = if kubelet { &kubelet_files } else { &wanted };
            assert_eq!(&wanted[index], &(path.clone(), text.clone()), "{source}");
        }
    }
}

#[test]
fn static_pod_uid_depends_only_on_manifest_content_and_node() {
    let uid = |text: &str| {
        text.lines()
            .find(|line| line.contains("uid:"))
            .unwrap()
            .to_owned()
    };
    let base = config_text(20, "embedded");
    let of = |text: &str| {
        let files = support::files(&support::config(text));
        let pods = files
            .iter()
            .filter(|file| file.path.contains("/manifests/"));
        pods.map(|pod| uid(pod.content.expose()))
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(of(&base).len(), 4, "each pod has a distinct UID");
    assert_eq!(of(&base), of(&base), "UIDs are stable");
    let changed =
        format!("{base}  scheduler:\n    extraArgs:\n    - name: v\n      value: \"2\"\n");
    let common = of(&base).intersection(&of(&changed)).count();
    assert_eq!(common, 3, "only the changed pod gets a new UID");
    let other_node = base.replace("hostname: cp1", "hostname: cp2");
    assert_eq!(
        of(&base).intersection(&of(&other_node)).count(),
        0,
        "two nodes never share a UID"
    );
}

/// Components exit if they get mutually exclusive settings, so a setting in the config replaces our
/// conflicting default.
#[test]
fn kubelet_shutdown_grace_period_defaults_are_dropped_if_set_by_pod_priority() {
    let list =
        "{shutdownGracePeriodByPodPriority: [{priority: 0, shutdownGracePeriodSeconds: 20}]}";
    let text = config_text(37, "embedded");
    let customized = text.replacen(
        "machine:\n",
        &format!("machine:\n  kubelet: {{extraConfig: {list}}}\n"),
        1,
    );
    assert_ne!(customized, text);
    for (text, both) in [(text, true), (customized, false)] {
        let files = support::files(&support::config(&text));
        let config = files
            .iter()
            .find(|file| file.path.ends_with("kubelet/config.yaml"));
        let config = config.unwrap().content.expose();
        assert_eq!(config.contains("shutdownGracePeriod:"), both, "{config}");
        assert_eq!(
            config.contains("shutdownGracePeriodCriticalPods:"),
            both,
            "{config}"
        );
        assert_eq!(
            config.contains("shutdownGracePeriodByPodPriority:"),
            !both,
            "{config}"
        );
    }
}

/// A worker's agent lists the nodes to check that another node can take its pods.
#[test]
fn read_nodes_rbac_is_rendered_with_bridge_network_and_with_no_network_addon() {
    for network in ["bridge", "none"] {
        let text = config_text(37, "embedded");
        let text = text.replacen(
            "cluster:\n",
            &format!("cluster:\n  networkAddon: {{type: {network}}}\n"),
            1,
        );
        let objects = kubeadm_cluster_objects(&support::config(&text), &support::secrets(), None);
        let reads = objects
            .iter()
            .any(|object| object["metadata"]["name"] == "machined:read-nodes");
        assert!(reads, "{network}");
    }
}

/// The component must receive the value exactly as the config has it.
#[test]
fn dollar_signs_in_extra_args_are_escaped_in_static_pods() {
    let args =
        "  apiServer: {extraArgs: [{name: oidc-username-prefix, value: 'a$$b$(HOSTNAME)'}]}\n";
    let text = config_text(37, "embedded").replacen("cluster:\n", &format!("cluster:\n{args}"), 1);
    let files = support::files(&support::config(&text));
    let pod = files
        .iter()
        .find(|file| file.path.ends_with("kube-apiserver.yaml"));
    let pod = pod.unwrap().content.expose();
    assert!(
        pod.contains("--oidc-username-prefix=a$$$$b$$(HOSTNAME)"),
        "{pod}"
    );
}

#[test]
fn components_pinned_to_older_minor_run_versioned_binaries_but_kube_proxy_does_not() {
    let image = |kubernetes, etcd| {
        OsImageVersions::from_os_release(&format!(
            "MACHINED_KUBERNETES={kubernetes}\nMACHINED_ETCD={etcd}\n"
        ))
        .unwrap()
    };
    let config = support::config(&config_text(35, "embedded"));
    let pins = PinnedVersions::default().pin_running_versions(
        &PinnedVersions::default().resolve_versions(config.clone(), &image("v1.35.3", "v3.6.1")),
        true,
        true,
    );
    let raise = MinorUpgrade {
        part: VersionedComponent::ApiServer,
        minor: 36,
    };
    let pins = pins.with_upgrade(raise, 35, OsVersion::default(), "");
    let config = pins.resolve_versions(config, &image("v1.36.8 v1.35.3", "v3.7.4 v3.6.1"));
    let files = support::files(&config);
    for (file, words) in [
        ("etcd.yaml", "- /usr/lib/etcd/v3.6/etcd\n"),
        (
            "kube-apiserver.yaml",
            "- /usr/lib/kubernetes/bin/kube-apiserver\n",
        ),
        (
            "kube-controller-manager.yaml",
            "- /usr/lib/kubernetes/v1.35/kube-controller-manager\n",
        ),
        (
            "kube-scheduler.yaml",
            "- /usr/lib/kubernetes/v1.35/kube-scheduler\n",
        ),
        (
            "kubeadm-flags.env",
            "\nKUBELET_PROGRAMS=/usr/lib/kubernetes/v1.35\n",
        ),
    ] {
        let text = files
            .iter()
            .find(|one| one.path.ends_with(file))
            .unwrap()
            .content
            .expose();
        assert!(text.contains(words), "{text}");
    }
    assert!(
        format!("{:?}", support::objects(&config)).contains("/usr/lib/kubernetes/bin/kube-proxy")
    );
}
