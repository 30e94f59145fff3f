//! Imports kubeadm's `ClusterConfiguration`.

use machine_config::Program;
use machine_config::checks::is_start_timeout;

use super::Words;
use super::account::Account;
use super::args;
use super::draft::at;
use super::etcd;
use super::input::{Item, Origin, Section};
use super::ranges;

/// The cluster name that kubeadm uses if none is configured.
const UNNAMED: &str = "kubernetes";
/// The registries that kubeadm pulls images from by default.
const DEFAULT_REGISTRIES: [&str; 2] = ["k8s.gcr.io", "registry.k8s.io"];

/// API server arguments that machines already set to these values, and that need no import.
const API_SERVER: &[(&str, &str)] = &[
    ("secure-port", "6443"),
    ("bind-address", "0.0.0.0"),
    ("client-ca-file", "/etc/kubernetes/pki/ca.crt"),
    ("tls-cert-file", "/etc/kubernetes/pki/apiserver.crt"),
    ("tls-private-key-file", "/etc/kubernetes/pki/apiserver.key"),
];
const CONTROLLER_MANAGER: &[(&str, &str)] = &[("secure-port", "10257")];
const SCHEDULER: &[(&str, &str)] = &[("secure-port", "10259")];

pub(super) fn configuration(item: Option<Item>, words: &Words, account: &mut Account) {
    if let Some(endpoint) = &words.endpoint {
        account.endpoint = Some((endpoint.clone(), Origin::Flag("--endpoint")));
    }
    let mut named = item.is_none() && words.like.is_some();
    account.section(item, |account, section| {
        named = basics(section, words, account);
        networking(section, words, account);
        components(section, account);
        let part = section.take("etcd");
        account.section(part, |account, section| etcd::carry(section, account));
        addons(section, account);
        certificates(section, account);
        gates(section.take("featureGates"), account);
        account.leave_unless(
            section.take("useHyperKubeImage"),
            &["false"],
            "the hyperkube image no longer exists",
            "remove this setting",
        );
    });
    // If the input has no `ClusterConfiguration`, the command line options have not been applied
    // yet.
    let fallbacks = [
        ("name", &words.name, "--name"),
        (
            "kubernetesVersion",
            &words.kubernetes_version,
            "--kubernetes-version",
        ),
        ("image", &words.image, "--image"),
    ];
    for (field, word, flag) in fallbacks {
        let path = ["cluster", field];
        if let Some(word) = word
            && account.draft.text(&path).is_none()
        {
            account
                .draft
                .set(at(&path), word.as_str(), Origin::Flag(flag));
        }
    }
    if !named && words.name.is_none() {
        let origin = Origin::Nowhere("ClusterConfiguration.clusterName");
        account.draft.set(at(&["cluster", "name"]), UNNAMED, origin);
    }
}

/// Imports the cluster name, Kubernetes version, endpoint and image repository. Returns whether the
/// input has a cluster name.
fn basics(section: &mut Section, words: &Words, account: &mut Account) -> bool {
    let name = section.take("clusterName");
    let named = name.as_ref().and_then(Item::text);
    let named = named.is_some_and(|name| !name.is_empty());
    let path = at(&["cluster", "name"]);
    account.carry_unless(name, path, words.name.as_deref(), "--name");
    version(section.take("kubernetesVersion"), words, account);
    if let Some(item) = section.take("controlPlaneEndpoint") {
        let text = account.text(&item).filter(|text| !text.is_empty());
        endpoint(text, item.origin, account);
    }
    image(section.take("imageRepository"), words, account);
    named
}

/// Sets the control plane endpoint if none is set yet. Otherwise, reports a differing endpoint as
/// skipped.
pub(super) fn endpoint(text: Option<String>, origin: Origin, account: &mut Account) {
    let Some(text) = text else { return };
    let whole = |text: &str| {
        let endpoint = text.parse::<machine_config::Endpoint>();
        endpoint.map_or_else(|_| text.to_owned(), |endpoint| endpoint.to_string())
    };
    match &account.endpoint {
        None => account.endpoint = Some((text, origin)),
        Some((said, _)) if whole(said) == whole(&text) => {}
        Some((_, Origin::Flag(flag))) => {
            let flag = *flag;
            account.give_way(&origin, flag);
        }
        Some(_) => account.leave(
            &origin,
            "differs from the cluster's controlPlaneEndpoint, which machines use to reach the Kubernetes API",
            "use the same endpoint in both places, or pass --endpoint",
        ),
    }
}

/// Imports `kubernetesVersion`. Like kubeadm, accepts a version without the leading `v`.
fn version(item: Option<Item>, words: &Words, account: &mut Account) {
    let path = at(&["cluster", "kubernetesVersion"]);
    let bare = |item: &Item| {
        let text = item.text().filter(|text| !text.is_empty())?;
        let digit = text.starts_with(|c: char| c.is_ascii_digit());
        Some(if digit {
            format!("v{text}")
        } else {
            text.to_owned()
        })
    };
    let written = item.as_ref().and_then(bare);
    account.minor = written.as_deref().and_then(minor);
    match (&words.kubernetes_version, written, item) {
        (Some(word), written, item) => {
            let flag = "--kubernetes-version";
            if let Some(item) = item
                && written.is_some_and(|written| written != *word)
            {
                account.give_way(&item.origin, flag);
            }
            account.draft.set(path, word.as_str(), Origin::Flag(flag));
        }
        (None, Some(written), Some(item)) => account.draft.set(path, written, item.origin),
        (None, None, Some(item)) => drop(account.text(&item)),
        (None, _, None) => {}
    }
}

/// Extracts the minor version, even from unsupported versions and labels such as `v1.18.0` and
/// `stable-1.21`.
fn minor(version: &str) -> Option<u16> {
    let number = version.trim_start_matches(|c: char| !c.is_ascii_digit());
    let rest = number.strip_prefix("1.")?;
    rest.split('.').next()?.parse().ok()
}

fn image(item: Option<Item>, words: &Words, account: &mut Account) {
    let default = item
        .as_ref()
        .and_then(Item::text)
        .is_some_and(|text| DEFAULT_REGISTRIES.contains(&text.trim_end_matches('/')));
    match item {
        Some(item) if default && words.image.is_none() => account.leave(
            &item.origin,
            "is kubeadm's default registry; machines run the Kubernetes components from their OS image instead",
            "pass --image to pull the components from a registry",
        ),
        item => {
            let path = at(&["cluster", "image"]);
            account.carry_unless(item, path, words.image.as_deref(), "--image");
        }
    }
}

fn networking(section: &mut Section, words: &Words, account: &mut Account) {
    let networking = section.take("networking");
    account.section(networking, |account, section| {
        for name in ["podSubnet", "serviceSubnet"] {
            let to = at(&["cluster", "networking", name]);
            let item = section.take(name);
            if name == "podSubnet" && words.pod_subnet.is_some() {
                account.carry(item, to)
            } else {
                ranges::carry(item, to, account)
            }
        }
        let domain = at(&["cluster", "networking", "dnsDomain"]);
        account.carry(section.take("dnsDomain"), domain);
    });
}

fn components(section: &mut Section, account: &mut Account) {
    let api_server = section.take("apiServer");
    account.section(api_server, |account, section| {
        let to = at(&["cluster", "apiServer"]);
        args::component(section, Program::ApiServer, API_SERVER, &to, account);
        account.carry_list(section.take("certSANs"), &to.key("certSANs"));
        start_timeout(section.take("timeoutForControlPlane"), account);
    });
    for (name, program, same) in [
        (
            "controllerManager",
            Program::ControllerManager,
            CONTROLLER_MANAGER,
        ),
        ("scheduler", Program::Scheduler, SCHEDULER),
    ] {
        let component = section.take(name);
        account.section(component, |account, section| {
            args::component(section, program, same, &at(&["cluster", name]), account);
        });
    }
}

/// Imports the API server's startup timeout, from either the older or the newer kubeadm field.
pub(super) fn start_timeout(item: Option<Item>, account: &mut Account) {
    let Some(item) = item.filter(|item| !item.is_empty()) else {
        return;
    };
    let path = at(&["cluster", "apiServer", "timeoutForControlPlane"]);
    match account.text(&item) {
        Some(text) if text.is_empty() || is_start_timeout(&text) => {
            let keys = ["cluster", "apiServer", "timeoutForControlPlane"];
            let other = account.draft.text(&keys).is_some_and(|said| said != text);
            if let Some(before) = account
                .draft
                .origin(&keys)
                .filter(|_| other && !text.is_empty())
            {
                account.leave(&before, "is overridden by the value in timeouts", "remove this setting");
            }
            account.carry(Some(item), path);
        }
        Some(_) => account.leave(
            &item.origin,
            "the API server's startup timeout must be a duration between 1m and 1h",
            "set a valid duration in cluster.apiServer.timeoutForControlPlane",
        ),
        None => {}
    }
}

/// Reports a component's `imageRepository` and `imageTag` as skipped. A repository that equals
/// `cluster.image` is not reported.
pub(super) fn images(section: &mut Section, why: &str, instead: &str, account: &mut Account) {
    let all = account.draft.text(&["cluster", "image"]);
    let all = all.unwrap_or_default().to_owned();
    account.leave_unless(
        section.take("imageRepository"),
        &[all.as_str()],
        why,
        instead,
    );
    account.leave_unless(section.take("imageTag"), &[], why, instead);
}

fn addons(section: &mut Section, account: &mut Account) {
    let dns = section.take("dns");
    account.section(dns, |account, section| {
        account.leave_unless(
            section.take("type"),
            &["CoreDNS"],
            "CoreDNS is the only supported cluster DNS",
            "remove this setting",
        );
        images(
            section,
            "CoreDNS always comes from the OS image, or from the registry in cluster.image",
            "to install your own DNS server, set cluster.dns.enabled: false",
            account,
        );
        disabled(section.take("disabled"), "dns", account);
    });
    let proxy = section.take("proxy");
    account.section(proxy, |account, section| {
        disabled(section.take("disabled"), "proxy", account);
    });
}

/// Disables an add-on in the draft if the kubeadm config sets `disabled: true`.
fn disabled(item: Option<Item>, addon: &str, account: &mut Account) {
    let Some(item) = item.filter(|item| !item.is_empty()) else {
        return;
    };
    if account.flag(&item) == Some(true) {
        let enabled = at(&["cluster", addon, "enabled"]);
        account.draft.set(enabled, false, item.origin);
    }
}

fn certificates(section: &mut Section, account: &mut Account) {
    account.leave_unless(
        section.take("certificatesDir"),
        &["/etc/kubernetes/pki"],
        "the agent manages certificates, always in /etc/kubernetes/pki",
        "remove this setting",
    );
    account.leave_unless(
        section.take("encryptionAlgorithm"),
        &["ECDSA-P256"],
        "certificate keys are always ECDSA P-256",
        "remove this setting",
    );
    for (name, same) in [
        ("certificateValidityPeriod", ["8760h0m0s", "8760h"]),
        ("caCertificateValidityPeriod", ["87600h0m0s", "87600h"]),
    ] {
        account.leave_unless(
            section.take(name),
            &same,
            "certificates are always valid for one year and are renewed automatically; CAs are valid for ten years",
            "remove this setting",
        );
    }
}

/// Reports kubeadm's own feature gates as skipped, unless they match how machines behave.
fn gates(item: Option<Item>, account: &mut Account) {
    let Some(item) = item else { return };
    let pods = account
        .draft
        .text(&["cluster", "networking", "podSubnet"])
        .unwrap_or_default();
    let dual = if pods.contains(',') { "true" } else { "false" };
    for (name, gate) in account.fields(item) {
        let same = match name.as_str() {
            "IPv6DualStack" => dual,
            "CoreDNS" | "PublicKeysECDSA" => "true",
            _ => "",
        };
        let instead = match name.as_str() {
            "IPv6DualStack" => "for dual-stack, set an IPv4 and an IPv6 range in podSubnet and serviceSubnet",
            _ => "if the gate is meant for a Kubernetes component, add it to feature-gates in extraArgs",
        };
        account.leave_unless(Some(gate), &[same], "is a feature gate of kubeadm itself, which machines do not use", instead);
    }
}
