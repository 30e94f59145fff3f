//! Imports the `cluster` section of a Talos config.

use machine_config::Endpoint;
use serde_json::json;

use super::super::Words;
use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Origin, Section};
use super::link::number;
use super::machine::keys;
use super::{programs, word};

pub(super) fn cluster(item: Option<Item>, words: &Words, account: &mut Account) {
    let to = at(&["cluster"]);
    account.section(item, |account, section| {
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
            keys(section.take(name), account);
        }
        account.carry(section.take("clusterName"), to.key("name"));
        let control = section.take("controlPlane");
        account.section(control, |account, section| {
            endpoint(section.take("endpoint"), account);
            api_port(section.take("localAPIServerPort"), account);
        });
        let net = section.take("network");
        account.section(net, |account, section| {
            ranges(section, account);
            cni(section.take("cni"), words, account);
        });
        programs::programs(section, account);
        for name in ["allowSchedulingOnControlPlanes", "allowSchedulingOnMasters"] {
            if let Some(item) = section.take(name)
                && account.flag(&item) == Some(true)
            {
                let path = to.key("allowSchedulingOnControlPlanes");
                account.draft.set(path, true, item.origin);
            }
        }
        for manifest in account.entries(section.take("inlineManifests")) {
            account.section(Some(manifest), |account, section| {
                let _ = section.take("name");
                self::manifest(section.take("contents"), account);
            });
        }
        for url in account.entries(section.take("extraManifests")) {
            external_manifest(Some(url), account);
        }
        let provider = section.take("externalCloudProvider");
        account.section(provider, |account, section| {
            cloud_provider(section, account)
        });
        for (name, why, instead) in [
            (
                "discovery",
                "there is no discovery service: machines find each other through the control plane endpoint",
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
            account.leave_unless(section.take(name), &[], why, instead);
        }
    });
}

/// Imports the control plane endpoint. Talos uses a URL, so a missing port means 443.
pub(super) fn endpoint(item: Option<Item>, account: &mut Account) {
    let Some(item) = item else { return };
    let Some(text) = account.text(&item).filter(|text| !text.is_empty()) else {
        return;
    };
    if let Some((_, Origin::Flag(flag))) = &account.endpoint {
        let flag = *flag;
        return account.give_way(&item.origin, flag);
    }
    let Some(rest) = text.strip_prefix("https://") else {
        account.endpoint = Some((text, item.origin));
        return;
    };
    let host = rest.trim_end_matches('/');
    let bare = match host.rsplit_once(']') {
        Some((_, port)) => port.is_empty(),
        None => !host.contains(':'),
    };
    let whole = format!("{host}:443");
    if bare && whole.parse::<Endpoint>().is_ok() {
        let what = format!("is a URL without a port, so it is imported with the HTTPS default as {whole}");
        account.note(
            &item.origin,
            &what,
            "pass --endpoint HOST:6443 to use the default Kubernetes API port",
        );
        account.endpoint = Some((whole, item.origin));
    } else {
        account.endpoint = Some((host.to_owned(), item.origin));
    }
}

pub(super) fn api_port(item: Option<Item>, account: &mut Account) {
    let why = "the API server always listens on port 6443";
    let instead = "point your load balancer at port 6443; the control plane endpoint can use another port";
    account.leave_unless(item, &["6443", "0"], why, instead);
}

/// Imports the pod and service subnets, the node CIDR mask sizes and the DNS domain.
pub(super) fn ranges(section: &mut Section, account: &mut Account) {
    let to = at(&["cluster", "networking"]);
    account.carry(section.take("dnsDomain"), to.key("dnsDomain"));
    for (theirs, ours) in [
        ("podSubnets", "podSubnet"),
        ("serviceSubnets", "serviceSubnet"),
    ] {
        let Some(list) = section.take(theirs).filter(|list| !list.is_empty()) else {
            continue;
        };
        let origin = list.origin.clone();
        let entries = account.entries(Some(list));
        let texts: Vec<_> = entries.iter().filter_map(|one| account.text(one)).collect();
        account.draft.set(to.key(ours), texts.join(","), origin);
    }
    for (theirs, flag, usual) in [
        ("nodeCIDRMaskSizeIPv4", "node-cidr-mask-size-ipv4", 24),
        ("nodeCIDRMaskSizeIPv6", "node-cidr-mask-size-ipv6", 64),
    ] {
        let item = section.take(theirs);
        let origin = item.as_ref().map(|item| item.origin.clone());
        let size = number(item, account).filter(|size| *size != usual);
        if let (Some(size), Some(origin)) = (size, origin) {
            let to = at(&["cluster", "controllerManager", "extraArgs"]);
            let arg = json!({ "name": flag, "value": size.to_string() });
            account.draft.try_add(to, arg, origin);
        }
    }
}

fn cni(item: Option<Item>, words: &Words, account: &mut Account) {
    let Some(cni) = item else { return };
    let kind = word(&cni, "name").unwrap_or_default().to_owned();
    if matches!(kind.as_str(), "none" | "custom") && words.network_addon.is_none() {
        account.draft.set(
            at(&["cluster", "networkAddon", "type"]),
            "none",
            cni.origin.clone(),
        );
    }
    if kind == "custom" {
        account.leave(
            &cni.origin,
            "machines do not download CNI manifests",
            "install the pod network with kubectl or cluster.extraManifests",
        );
    } else if kind == "flannel" {
        flannel(&cni, account);
    }
}

pub(super) fn flannel(item: &Item, account: &mut Account) {
    account.leave(
        &item.origin,
        "Flannel is replaced by the built-in pod network",
        "pass --network-addon none if you install another pod network",
    );
}

/// Adds an inline manifest to `cluster.extraManifests`.
pub(super) fn manifest(item: Option<Item>, account: &mut Account) {
    let Some(item) = item else { return };
    if let Some(text) = account.text(&item).filter(|text| !text.trim().is_empty()) {
        let to = at(&["cluster", "extraManifests"]);
        account.draft.try_add(to, text.into(), item.origin);
    }
}

pub(super) fn external_manifest(item: Option<Item>, account: &mut Account) {
    let instead =
        "paste the manifest into cluster.extraManifests, or use machinectl gen config --manifest FILE";
    account.leave_unless(item, &[], "machines do not download manifests", instead);
}

/// Reports `externalCloudProvider` as skipped. The equivalent is a `cloud-provider` argument on
/// each component.
fn cloud_provider(section: &mut Section, account: &mut Account) {
    let enabled = section.take("enabled");
    account.leave_unless(
        enabled,
        &["false"],
        "an external cloud provider must be configured on each component",
        "add cloud-provider: external to extraArgs of machine.kubelet and cluster.controllerManager",
    );
    for url in account.entries(section.take("manifests")) {
        external_manifest(Some(url), account);
    }
}
