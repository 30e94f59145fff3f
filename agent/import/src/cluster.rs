//! Imports kubeadm's `ClusterConfiguration`.

use machine_config::ComponentKind;
use machine_config::checks::is_valid_start_timeout;

use super::ImportOptions;
use super::args;
use super::draft::field_path;
use super::etcd;
use super::input::{InputSection, InputValue, ValueOrigin};
use super::state::ImportState;
use super::subnets;

/// The cluster name that kubeadm uses if none is configured.
const DEFAULT_CLUSTER_NAME: &str = "kubernetes";
/// The registries that kubeadm pulls images from by default.
const DEFAULT_REGISTRIES: [&str; 2] = ["k8s.gcr.io", "registry.k8s.io"];

/// API server arguments that machines already set to these values, and that need no import.
const API_SERVER_DEFAULT_ARGS: &[(&str, &str)] = &[
    ("secure-port", "6443"),
    ("bind-address", "0.0.0.0"),
    ("client-ca-file", "/etc/kubernetes/pki/ca.crt"),
    ("tls-cert-file", "/etc/kubernetes/pki/apiserver.crt"),
    ("tls-private-key-file", "/etc/kubernetes/pki/apiserver.key"),
];
const CONTROLLER_MANAGER_DEFAULT_ARGS: &[(&str, &str)] = &[("secure-port", "10257")];
const SCHEDULER_DEFAULT_ARGS: &[(&str, &str)] = &[("secure-port", "10259")];

pub(super) fn import_cluster_config(
    item: Option<InputValue>,
    options: &ImportOptions,
    state: &mut ImportState,
) {
    if let Some(endpoint) = &options.endpoint {
        state.endpoint = Some((endpoint.clone(), ValueOrigin::Flag("--endpoint")));
    }
    let mut named = item.is_none() && options.existing_config.is_some();
    state.import_section_with(item, |state, section| {
        named = import_basics(section, options, state);
        import_networking(section, options, state);
        import_components(section, state);
        let part = section.take("etcd");
        state.import_section_with(part, |state, section| etcd::import_etcd(section, state));
        import_addons(section, state);
        skip_certificate_settings(section, state);
        skip_kubeadm_feature_gates(section.take("featureGates"), state);
        state.skip_unless_default(
            section.take("useHyperKubeImage"),
            &["false"],
            "the hyperkube image no longer exists",
            "remove this setting",
        );
    });
    // If the input has no `ClusterConfiguration`, the command line options have not been applied
    // yet.
    let fallbacks = [
        ("name", &options.name, "--name"),
        (
            "kubernetesVersion",
            &options.kubernetes_version,
            "--kubernetes-version",
        ),
        ("image", &options.image, "--image"),
    ];
    for (field, option, flag) in fallbacks {
        let path = ["cluster", field];
        if let Some(option) = option
            && state.draft.string_at(&path).is_none()
        {
            state
                .draft
                .set(field_path(&path), option.as_str(), ValueOrigin::Flag(flag));
        }
    }
    if !named && options.name.is_none() {
        let origin = ValueOrigin::Implicit("ClusterConfiguration.clusterName");
        state.draft.set(
            field_path(&["cluster", "name"]),
            DEFAULT_CLUSTER_NAME,
            origin,
        );
    }
}

/// Imports the cluster name, Kubernetes version, endpoint and image repository. Returns whether the
/// input has a cluster name.
fn import_basics(
    section: &mut InputSection,
    options: &ImportOptions,
    state: &mut ImportState,
) -> bool {
    let name = section.take("clusterName");
    let named = name.as_ref().and_then(InputValue::text);
    let named = named.is_some_and(|name| !name.is_empty());
    let path = field_path(&["cluster", "name"]);
    state.copy_unless_overridden(name, path, options.name.as_deref(), "--name");
    import_version(section.take("kubernetesVersion"), options, state);
    if let Some(item) = section.take("controlPlaneEndpoint") {
        let text = state.expect_scalar(&item).filter(|text| !text.is_empty());
        set_endpoint_if_unset(text, item.origin, state);
    }
    import_image_repository(section.take("imageRepository"), options, state);
    named
}

/// Sets the control plane endpoint if none is set yet. Otherwise, reports a differing endpoint as
/// skipped.
pub(super) fn set_endpoint_if_unset(
    text: Option<String>,
    origin: ValueOrigin,
    state: &mut ImportState,
) {
    let Some(text) = text else { return };
    let whole = |text: &str| {
        let endpoint = text.parse::<machine_config::Endpoint>();
        endpoint.map_or_else(|_| text.to_owned(), |endpoint| endpoint.to_string())
    };
    match &state.endpoint {
        None => state.endpoint = Some((text, origin)),
        Some((existing, _)) if whole(existing) == whole(&text) => {}
        Some((_, ValueOrigin::Flag(flag))) => {
            let flag = *flag;
            state.skip_overridden(&origin, flag);
        }
        Some(_) => state.record_skipped(
            &origin,
            "differs from the cluster's controlPlaneEndpoint, which machines use to reach the \
             Kubernetes API",
            "use the same control plane endpoint in all kubeadm documents, or pass --endpoint",
        ),
    }
}

/// Imports `kubernetesVersion`. Like kubeadm, accepts a version without the leading `v`.
fn import_version(item: Option<InputValue>, options: &ImportOptions, state: &mut ImportState) {
    let path = field_path(&["cluster", "kubernetesVersion"]);
    let bare = |item: &InputValue| {
        let text = item.text().filter(|text| !text.is_empty())?;
        let digit = text.starts_with(|c: char| c.is_ascii_digit());
        Some(if digit {
            format!("v{text}")
        } else {
            text.to_owned()
        })
    };
    let written = item.as_ref().and_then(bare);
    state.minor = written.as_deref().and_then(parse_minor);
    match (&options.kubernetes_version, written, item) {
        (Some(option), written, item) => {
            let flag = "--kubernetes-version";
            if let Some(item) = item
                && written.is_some_and(|written| written != *option)
            {
                state.skip_overridden(&item.origin, flag);
            }
            state
                .draft
                .set(path, option.as_str(), ValueOrigin::Flag(flag));
        }
        (None, Some(written), Some(item)) => state.draft.set(path, written, item.origin),
        (None, None, Some(item)) => drop(state.expect_scalar(&item)),
        (None, _, None) => {}
    }
}

/// Extracts the minor version, even from unsupported versions and labels such as `v1.18.0` and
/// `stable-1.21`.
fn parse_minor(version: &str) -> Option<u16> {
    let number = version.trim_start_matches(|c: char| !c.is_ascii_digit());
    let rest = number.strip_prefix("1.")?;
    rest.split('.').next()?.parse().ok()
}

fn import_image_repository(
    item: Option<InputValue>,
    options: &ImportOptions,
    state: &mut ImportState,
) {
    let default = item
        .as_ref()
        .and_then(InputValue::text)
        .is_some_and(|text| DEFAULT_REGISTRIES.contains(&text.trim_end_matches('/')));
    match item {
        Some(item) if default && options.image.is_none() => state.record_skipped(
            &item.origin,
            "is kubeadm's default registry; machines run the Kubernetes components from their OS \
             image instead",
            "pass --image to pull the components from a registry",
        ),
        item => {
            let path = field_path(&["cluster", "image"]);
            state.copy_unless_overridden(item, path, options.image.as_deref(), "--image");
        }
    }
}

fn import_networking(section: &mut InputSection, options: &ImportOptions, state: &mut ImportState) {
    let networking = section.take("networking");
    state.import_section_with(networking, |state, section| {
        for name in ["podSubnet", "serviceSubnet"] {
            let to = field_path(&["cluster", "networking", name]);
            let item = section.take(name);
            if name == "podSubnet" && options.pod_subnet.is_some() {
                state.copy_string(item, to)
            } else {
                subnets::import_subnet(item, to, state)
            }
        }
        let domain = field_path(&["cluster", "networking", "dnsDomain"]);
        state.copy_string(section.take("dnsDomain"), domain);
    });
}

fn import_components(section: &mut InputSection, state: &mut ImportState) {
    let api_server = section.take("apiServer");
    state.import_section_with(api_server, |state, section| {
        let to = field_path(&["cluster", "apiServer"]);
        args::import_extra_args_volumes_envs(
            section,
            ComponentKind::ApiServer,
            API_SERVER_DEFAULT_ARGS,
            &to,
            state,
        );
        state.copy_list(section.take("certSANs"), &to.key("certSANs"));
        import_api_server_start_timeout(section.take("timeoutForControlPlane"), state);
    });
    for (name, kind, defaults) in [
        (
            "controllerManager",
            ComponentKind::ControllerManager,
            CONTROLLER_MANAGER_DEFAULT_ARGS,
        ),
        (
            "scheduler",
            ComponentKind::Scheduler,
            SCHEDULER_DEFAULT_ARGS,
        ),
    ] {
        let component = section.take(name);
        state.import_section_with(component, |state, section| {
            args::import_extra_args_volumes_envs(
                section,
                kind,
                defaults,
                &field_path(&["cluster", name]),
                state,
            );
        });
    }
}

/// Imports the API server's startup timeout, from either the older or the newer kubeadm field.
pub(super) fn import_api_server_start_timeout(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item.filter(|item| !item.is_empty()) else {
        return;
    };
    let path = field_path(&["cluster", "apiServer", "timeoutForControlPlane"]);
    match state.expect_scalar(&item) {
        Some(text) if text.is_empty() || is_valid_start_timeout(&text) => {
            let keys = ["cluster", "apiServer", "timeoutForControlPlane"];
            let other = state
                .draft
                .string_at(&keys)
                .is_some_and(|existing| existing != text);
            if let Some(before) = state
                .draft
                .origin(&keys)
                .filter(|_| other && !text.is_empty())
            {
                state.record_skipped(
                    &before,
                    "this API server startup timeout is overridden by the value in timeouts",
                    "remove this setting",
                );
            }
            state.copy_string(Some(item), path);
        }
        Some(_) => state.record_skipped(
            &item.origin,
            "the API server's startup timeout must be a duration between 1m and 1h",
            "set a valid duration in cluster.apiServer.timeoutForControlPlane",
        ),
        None => {}
    }
}

/// Reports a component's `imageRepository` and `imageTag` as skipped. A repository that equals
/// `cluster.image` is not reported.
pub(super) fn skip_image_overrides(
    section: &mut InputSection,
    why: &str,
    instead: &str,
    state: &mut ImportState,
) {
    let all = state.draft.string_at(&["cluster", "image"]);
    let all = all.unwrap_or_default().to_owned();
    state.skip_unless_default(
        section.take("imageRepository"),
        &[all.as_str()],
        why,
        instead,
    );
    state.skip_unless_default(section.take("imageTag"), &[], why, instead);
}

fn import_addons(section: &mut InputSection, state: &mut ImportState) {
    let dns = section.take("dns");
    state.import_section_with(dns, |state, section| {
        state.skip_unless_default(
            section.take("type"),
            &["CoreDNS"],
            "CoreDNS is the only supported cluster DNS",
            "remove this setting",
        );
        skip_image_overrides(
            section,
            "CoreDNS always comes from the OS image, or from the registry in cluster.image",
            "to install your own DNS server, set cluster.dns.enabled: false",
            state,
        );
        import_disabled_addon(section.take("disabled"), "dns", state);
    });
    let proxy = section.take("proxy");
    state.import_section_with(proxy, |state, section| {
        import_disabled_addon(section.take("disabled"), "proxy", state);
    });
}

/// Disables an add-on in the draft if the kubeadm config sets `disabled: true`.
fn import_disabled_addon(item: Option<InputValue>, addon: &str, state: &mut ImportState) {
    let Some(item) = item.filter(|item| !item.is_empty()) else {
        return;
    };
    if state.expect_boolean(&item) == Some(true) {
        let enabled = field_path(&["cluster", addon, "enabled"]);
        state.draft.set(enabled, false, item.origin);
    }
}

fn skip_certificate_settings(section: &mut InputSection, state: &mut ImportState) {
    state.skip_unless_default(
        section.take("certificatesDir"),
        &["/etc/kubernetes/pki"],
        "the agent manages certificates, always in /etc/kubernetes/pki",
        "remove this setting",
    );
    state.skip_unless_default(
        section.take("encryptionAlgorithm"),
        &["ECDSA-P256"],
        "certificate keys are always ECDSA P-256",
        "remove this setting",
    );
    for (name, defaults) in [
        ("certificateValidityPeriod", ["8760h0m0s", "8760h"]),
        ("caCertificateValidityPeriod", ["87600h0m0s", "87600h"]),
    ] {
        state.skip_unless_default(
            section.take(name),
            &defaults,
            "certificates are always valid for one year and are renewed automatically; CAs are \
             valid for ten years",
            "remove this setting",
        );
    }
}

/// Reports kubeadm's own feature gates as skipped, unless they match how machines behave.
fn skip_kubeadm_feature_gates(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item else { return };
    let pods = state
        .draft
        .string_at(&["cluster", "networking", "podSubnet"])
        .unwrap_or_default();
    let dual = if pods.contains(',') { "true" } else { "false" };
    for (name, gate) in state.expect_mapping(item) {
        let defaults = match name.as_str() {
            "IPv6DualStack" => dual,
            "CoreDNS" | "PublicKeysECDSA" => "true",
            _ => "",
        };
        let instead = match name.as_str() {
            "IPv6DualStack" => {
                "for dual-stack, set an IPv4 and an IPv6 range in podSubnet and serviceSubnet"
            }
            _ => {
                "if the feature gate is meant for a Kubernetes component, add it to feature-gates in extraArgs"
            }
        };
        state.skip_unless_default(
            Some(gate),
            &[defaults],
            "is a feature gate of kubeadm itself, which machines do not use",
            instead,
        );
    }
}
