//! Imports the `cluster` section of a Talos config.

use machine_config::Endpoint;
use serde_json::json;

use super::super::ImportOptions;
use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue, ValueOrigin};
use super::super::state::ImportState;
use super::link::positive_integer;
use super::machine::skip_talos_secrets;
use super::{components, field_text};

pub(super) fn import_cluster(
    item: Option<InputValue>,
    options: &ImportOptions,
    state: &mut ImportState,
) {
    let to = field_path(&["cluster"]);
    state.import_section_with(item, |state, section| {
        for name in [
            "id",
            "secret",
            "token",
            "ca",
            "acceptedCAs",
            "aggregatorCA",
            "serviceAccount",
            "aescbcEncryptionSecret",
            "secretboxEncryptionSecret",
        ] {
            skip_talos_secrets(section.take(name), state);
        }
        state.copy_string(section.take("clusterName"), to.key("name"));
        let control = section.take("controlPlane");
        state.import_section_with(control, |state, section| {
            import_endpoint(section.take("endpoint"), state);
            skip_custom_api_server_port(section.take("localAPIServerPort"), state);
        });
        let net = section.take("network");
        state.import_section_with(net, |state, section| {
            import_subnets_and_dns_domain(section, state);
            import_cni(section.take("cni"), options, state);
        });
        components::import_components(section, state);
        for name in ["allowSchedulingOnControlPlanes", "allowSchedulingOnMasters"] {
            if let Some(item) = section.take(name)
                && state.expect_boolean(&item) == Some(true)
            {
                let path = to.key("allowSchedulingOnControlPlanes");
                state.draft.set(path, true, item.origin);
            }
        }
        for manifest in state.expect_list(section.take("inlineManifests")) {
            state.import_section_with(Some(manifest), |state, section| {
                let _ = section.take("name");
                self::import_inline_manifest(section.take("contents"), state);
            });
        }
        for url in state.expect_list(section.take("extraManifests")) {
            skip_manifest_url(Some(url), state);
        }
        let provider = section.take("externalCloudProvider");
        state.import_section_with(provider, |state, section| {
            skip_cloud_provider(section, state)
        });
        for (name, why, instead) in [
            (
                "discovery",
                "there is no discovery service: machines find each other through the control \
                 plane endpoint",
                "no action is needed",
            ),
            (
                "adminKubeconfig",
                "the lifetime of an admin kubeconfig is set when the kubeconfig is created",
                "use machinectl kubeconfig --lifetime",
            ),
            (
                "extraManifestHeaders",
                "machines do not download manifests",
                "remove this setting",
            ),
        ] {
            state.skip_unless_default(section.take(name), &[], why, instead);
        }
    });
}

/// Imports the control plane endpoint. Talos uses a URL, so a missing port means 443.
pub(super) fn import_endpoint(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item else { return };
    let Some(text) = state.expect_scalar(&item).filter(|text| !text.is_empty()) else {
        return;
    };
    if let Some((_, ValueOrigin::Flag(flag))) = &state.endpoint {
        let flag = *flag;
        return state.skip_overridden(&item.origin, flag);
    }
    let Some(rest) = text.strip_prefix("https://") else {
        state.endpoint = Some((text, item.origin));
        return;
    };
    let host = rest.trim_end_matches('/');
    let bare = match host.rsplit_once(']') {
        Some((_, port)) => port.is_empty(),
        None => !host.contains(':'),
    };
    let whole = format!("{host}:443");
    if bare && whole.parse::<Endpoint>().is_ok() {
        let message = format!(
            "the control plane endpoint is a URL without a port, so it is imported with the HTTPS default as {whole}"
        );
        state.record_note(
            &item.origin,
            &message,
            "pass --endpoint HOST:6443 to use the default Kubernetes API port",
        );
        state.endpoint = Some((whole, item.origin));
    } else {
        state.endpoint = Some((host.to_owned(), item.origin));
    }
}

pub(super) fn skip_custom_api_server_port(item: Option<InputValue>, state: &mut ImportState) {
    let why = "the API server always listens on port 6443";
    let instead = "point your load balancer at API server port 6443; the control plane endpoint can use another port";
    state.skip_unless_default(item, &["6443", "0"], why, instead);
}

/// Imports the pod and service subnets, the node CIDR mask sizes and the DNS domain.
pub(super) fn import_subnets_and_dns_domain(section: &mut InputSection, state: &mut ImportState) {
    let to = field_path(&["cluster", "networking"]);
    state.copy_string(section.take("dnsDomain"), to.key("dnsDomain"));
    for (talos_field, config_field) in [
        ("podSubnets", "podSubnet"),
        ("serviceSubnets", "serviceSubnet"),
    ] {
        let Some(list) = section.take(talos_field).filter(|list| !list.is_empty()) else {
            continue;
        };
        let origin = list.origin.clone();
        let entries = state.expect_list(Some(list));
        let texts: Vec<_> = entries
            .iter()
            .filter_map(|one| state.expect_scalar(one))
            .collect();
        state
            .draft
            .set(to.key(config_field), texts.join(","), origin);
    }
    for (talos_field, flag, default) in [
        ("nodeCIDRMaskSizeIPv4", "node-cidr-mask-size-ipv4", 24),
        ("nodeCIDRMaskSizeIPv6", "node-cidr-mask-size-ipv6", 64),
    ] {
        let item = section.take(talos_field);
        let origin = item.as_ref().map(|item| item.origin.clone());
        let size = positive_integer(item, state).filter(|size| *size != default);
        if let (Some(size), Some(origin)) = (size, origin) {
            let to = field_path(&["cluster", "controllerManager", "extraArgs"]);
            let arg = json!({ "name": flag, "value": size.to_string() });
            state.draft.append_if_valid(to, arg, origin);
        }
    }
}

fn import_cni(item: Option<InputValue>, options: &ImportOptions, state: &mut ImportState) {
    let Some(cni) = item.filter(|_| !state.is_talos_takeover) else {
        return;
    };
    let kind = field_text(&cni, "name").unwrap_or_default().to_owned();
    if matches!(kind.as_str(), "none" | "custom") && options.network_addon.is_none() {
        state.draft.set(
            field_path(&["cluster", "networkAddon", "type"]),
            "none",
            cni.origin.clone(),
        );
    }
    if kind == "custom" {
        state.record_skipped(
            &cni.origin,
            "machines do not download CNI manifests",
            "install the pod network with kubectl or cluster.extraManifests",
        );
    } else if kind == "flannel" {
        skip_flannel(&cni, state);
    }
}

pub(super) fn skip_flannel(item: &InputValue, state: &mut ImportState) {
    if state.is_talos_takeover {
        return;
    }
    state.record_skipped(
        &item.origin,
        "Flannel is replaced by the built-in pod network",
        "pass --network-addon none if you install another pod network",
    );
}

/// Adds an inline manifest to `cluster.extraManifests`.
pub(super) fn import_inline_manifest(item: Option<InputValue>, state: &mut ImportState) {
    let Some(item) = item else { return };
    if let Some(text) = state
        .expect_scalar(&item)
        .filter(|text| !text.trim().is_empty())
    {
        let to = field_path(&["cluster", "extraManifests"]);
        state.draft.append_if_valid(to, text.into(), item.origin);
    }
}

pub(super) fn skip_manifest_url(item: Option<InputValue>, state: &mut ImportState) {
    let instead = "paste the manifest into cluster.extraManifests, or use machinectl gen config --manifest FILE";
    state.skip_unless_default(item, &[], "machines do not download manifests", instead);
}

/// Reports `externalCloudProvider` as skipped. The equivalent is `machine.cloudProvider`.
fn skip_cloud_provider(section: &mut InputSection, state: &mut ImportState) {
    let enabled = section.take("enabled");
    state.skip_unless_default(
        enabled,
        &["false"],
        "an external cloud provider is a setting of each machine",
        "set machine.cloudProvider: external",
    );
    for url in state.expect_list(section.take("manifests")) {
        skip_manifest_url(Some(url), state);
    }
}
