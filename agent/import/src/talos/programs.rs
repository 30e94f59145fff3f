//! Imports the settings of the control plane components, etcd, kube-proxy and CoreDNS, in both the
//! older and the newer Talos format.

use machine_config::Program;
use machine_config::syntax::{Path, Writer};
use serde_json::Value;

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};
use super::super::{args, proxy};
use super::images::{program, version};
use super::machine::keys;
use super::text_of;

pub(super) fn programs(section: &mut Section, account: &mut Account) {
    let item = section.take("apiServer");
    account.section(item, |account, section| api_server(section, account));
    let item = section.take("controllerManager");
    account.section(item, |account, section| {
        controller_manager(section, account)
    });
    let item = section.take("scheduler");
    account.section(item, |account, section| scheduler(section, account));
    let item = section.take("etcd");
    account.section(item, |account, section| etcd(section, account));
    let item = section.take("proxy");
    account.section(item, |account, section| kube_proxy(section, account));
    let item = section.take("coreDNS");
    account.section(item, |account, section| core_dns(section, account));
}

pub(super) fn api_server(section: &mut Section, account: &mut Account) {
    let to = at(&["cluster", "apiServer"]);
    common(section, Program::ApiServer, &to, account);
    let names = section.take("certSANs").or(section.take("certExtraSANs"));
    account.carry_list(names, &to.key("certSANs"));
    text(section.take("auditPolicy"), to.key("auditPolicy"), account);
    if let Some(item) = section
        .take("admissionControl")
        .filter(|item| !item.is_empty())
    {
        let mut out = admission();
        out.listed("plugins", &item.node);
        let field = to.key("admissionConfiguration");
        account.draft.try_set(field, out.finish(), item.origin);
    }
    let config = section.take("authorizationConfig");
    account.leave_unless(
        config,
        &[],
        "Talos's own authorizer list format is not imported",
        "cluster.apiServer.authorizationConfiguration",
    );
    let policies = section.take("disablePodSecurityPolicy");
    account.leave_unless(policies, &["true"], "PodSecurityPolicy has been removed from Kubernetes", "remove this setting");
    let probes = section.take("startupProbes");
    let instead = "set cluster.apiServer.timeoutForControlPlane to change the allowed startup time";
    account.leave_unless(
        probes,
        &["true"],
        "control plane pods always have startup probes",
        instead,
    );
    super::cluster::api_port(section.take("apiPort"), account);
}

pub(super) fn controller_manager(section: &mut Section, account: &mut Account) {
    let to = at(&["cluster", "controllerManager"]);
    common(section, Program::ControllerManager, &to, account);
}

pub(super) fn scheduler(section: &mut Section, account: &mut Account) {
    let to = at(&["cluster", "scheduler"]);
    common(section, Program::Scheduler, &to, account);
    let config = section.take("config").filter(|config| !config.is_empty());
    // The newer Talos format omits `apiVersion` and `kind`.
    let whole = config
        .as_ref()
        .is_none_or(|config| config.node.get("kind").is_some());
    let head = if whole {
        ""
    } else {
        "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n"
    };
    if let Some(config) = config {
        match text_of(&config) {
            Some(text) => {
                let text = head.to_owned() + &text;
                account.draft.try_set(to.key("config"), text, config.origin);
            }
            None => account.carry(Some(config), to.key("config")),
        }
    }
}

pub(super) fn etcd(section: &mut Section, account: &mut Account) {
    program(section.take("image"), account);
    keys(section.take("ca"), account);
    let to = at(&["cluster", "etcd"]);
    args::component(section, Program::Etcd, &[], &to, account);
    for name in ["subnet", "advertisedSubnets", "listenSubnets"] {
        let instead = "machine.nodeAddress.subnets";
        account.leave_unless(
            section.take(name),
            &[],
            "etcd always uses the node's own address",
            instead,
        );
    }
}

pub(super) fn kube_proxy(section: &mut Section, account: &mut Account) {
    program(section.take("image"), account);
    let to = at(&["cluster", "proxy"]);
    off(section, to.clone(), account);
    account.carry(section.take("mode"), to.key("mode"));
    let instead = "set the equivalent fields in cluster.proxy.extraConfig";
    account.leave_unless(
        section.take("extraArgs"),
        &[],
        "kube-proxy is configured by its config file, not by arguments",
        instead,
    );
    proxy::configuration(section.take("config"), account);
    resources(section, account);
}

pub(super) fn core_dns(section: &mut Section, account: &mut Account) {
    program(section.take("image"), account);
    off(section, at(&["cluster", "dns"]), account);
}

/// Imports the settings that the API server, controller manager and scheduler have in common.
fn common(section: &mut Section, program: Program, to: &Path, account: &mut Account) {
    version(section.take("image"), account);
    args::component(section, program, &[], to, account);
    account.leave_unless(
        section.take("env"),
        &[],
        "environment variables for individual components are not supported",
        "use machine.proxy to configure an HTTP proxy",
    );
    resources(section, account);
}

fn resources(section: &mut Section, account: &mut Account) {
    let why = "resource requests cannot be configured; components use kubeadm's defaults";
    account.leave_unless(section.take("resources"), &[], why, "remove this setting");
}

/// Disables an add-on if the input has `disabled: true`, or `enabled: false` in the newer Talos
/// format.
fn off(section: &mut Section, to: Path, account: &mut Account) {
    for (name, word) in [("disabled", true), ("enabled", false)] {
        if let Some(item) = section.take(name)
            && account.flag(&item) == Some(word)
        {
            account.draft.set(to.key("enabled"), false, item.origin);
        }
    }
}

fn text(item: Option<Item>, to: Path, account: &mut Account) {
    let Some(item) = item else { return };
    match text_of(&item) {
        Some(text) => account.draft.try_set(to, text, item.origin),
        None => account.carry(Some(item), to),
    }
}

/// Starts an `AdmissionConfiguration` document, to which the caller adds the plugins.
pub(super) fn admission() -> Writer {
    let mut out = Writer::empty();
    out.value(0, "apiVersion", &Value::from("apiserver.config.k8s.io/v1"));
    out.value(0, "kind", &Value::from("AdmissionConfiguration"));
    out
}
