//! What all machines of the cluster share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::args::{self, Program};
use super::{
    backup, duration, etcd, manifests, program_files, proxy, runtime, subnets, virtual_ip, volumes,
};
use crate::document::{ClusterSection, NetworkAddonKind, VolumeSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{
    Arg, Component, ComponentSource, Endpoint, EtcdBackup, EtcdRunAs, KubernetesVersion,
    NetworkAddon, PROGRAM_FILES, Proxy, VirtualIp, check_label,
};

/// The judged section; what could not be made sense of is none or left out.
pub(super) struct JudgedCluster {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) endpoint: Option<Endpoint>,
    pub(super) control_planes: Vec<IpAddr>,
    pub(super) virtual_ip: Option<VirtualIp>,
    pub(super) node_load_balancer: bool,
    pub(super) start_timeout: Duration,
    pub(super) pod_subnets: Vec<IpNet>,
    pub(super) service_subnets: Vec<IpNet>,
    pub(super) dns_domain: String,
    pub(super) api_server: Component,
    pub(super) controller_manager: Component,
    pub(super) scheduler: Component,
    pub(super) etcd: Component,
    pub(super) etcd_run_as: EtcdRunAs,
    pub(super) external_etcd: Option<Vec<Endpoint>>,
    pub(super) etcd_members: Option<Vec<IpAddr>>,
    pub(super) etcd_backup: Option<EtcdBackup>,
    pub(super) network_addon: NetworkAddon,
    pub(super) dns: bool,
    pub(super) proxy: Proxy,
    pub(super) extra_manifests: Vec<String>,
    pub(super) component_source: Option<ComponentSource>,
    pub(super) allow_scheduling_on_control_planes: bool,
}

pub(super) fn judge(
    section: ClusterSection,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> JudgedCluster {
    let at = Path::root().key("cluster");
    if let Err(fault) = check_label(&section.name) {
        report.value(&at.key("name"), fault);
    }
    if let Err(fault) = check_id(&section.id) {
        report.value(&at.key("id"), fault);
    }
    let endpoint = report.parse(
        &at.key("controlPlaneEndpoint"),
        &section.control_plane_endpoint,
    );
    let control_planes = etcd::control_planes(&section, &at, report);
    let virtual_ip = section.virtual_ip.and_then(|section| {
        virtual_ip::judge(&section, endpoint.as_ref(), &at.key("virtualIP"), report)
    });

    let api_at = at.key("apiServer");
    let api = section.api_server;
    let start_timeout = start_timeout(
        api.timeout_for_control_plane.as_deref(),
        &api_at.key("timeoutForControlPlane"),
        report,
    );
    let mut api_server = component(
        api.extra_args,
        (api.extra_volumes, &api.files),
        Program::ApiServer,
        &api_at,
        version,
        report,
    );
    api_server.cert_sans = report.parse_all(&api_at.key("certSANs"), &api.cert_sans);
    let authentication = program_files::without_anonymous(
        &api_server.extra_args,
        api.authentication_configuration,
        &api_at,
        version,
        report,
    );
    let typed = vec![
        (&program_files::AUDIT, api.audit_policy),
        (&program_files::ADMISSION, api.admission_configuration),
        (&program_files::AUTHENTICATION, authentication),
        (
            &program_files::AUTHORIZATION,
            api.authorization_configuration,
        ),
        (&program_files::TRACING, api.tracing_configuration),
    ];
    program_files::judge(
        &mut api_server,
        (api.files, typed),
        &api_at,
        version,
        report,
    );
    let (manager, manager_at) = (section.controller_manager, at.key("controllerManager"));
    let mut controller_manager = component(
        manager.extra_args,
        (manager.extra_volumes, &manager.files),
        Program::ControllerManager,
        &manager_at,
        version,
        report,
    );
    let files = (manager.files, Vec::new());
    program_files::judge(&mut controller_manager, files, &manager_at, version, report);
    let (own, own_at) = (section.scheduler, at.key("scheduler"));
    let mut scheduler = component(
        own.extra_args,
        (own.extra_volumes, &own.files),
        Program::Scheduler,
        &own_at,
        version,
        report,
    );
    let files = (own.files, vec![(&program_files::SCHEDULER, own.config)]);
    program_files::judge(&mut scheduler, files, &own_at, version, report);
    let etcd_at = at.key("etcd");
    let member = section.etcd;
    let external_etcd = etcd::external(&member, &etcd_at, report);
    let etcd_members = etcd::members(&member, &etcd_at, report);
    let etcd_run_as = etcd::run_as(&member, &etcd_at, report);
    let etcd_backup = backup::judge(member.backup, &etcd_at.key("backup"), report);
    let mut etcd_component = component(
        member.extra_args,
        (member.extra_volumes, &BTreeMap::new()),
        Program::Etcd,
        &etcd_at,
        version,
        report,
    );
    etcd::metrics(
        &etcd_component.extra_args,
        &etcd_at.key("extraArgs"),
        report,
    );
    etcd::timers(
        &etcd_component.extra_args,
        &etcd_at.key("extraArgs"),
        report,
    );
    etcd_component.server_cert_sans =
        report.parse_all(&etcd_at.key("serverCertSANs"), &member.server_cert_sans);
    etcd_component.peer_cert_sans =
        report.parse_all(&etcd_at.key("peerCertSANs"), &member.peer_cert_sans);

    let built_in = matches!(section.network_addon.kind, NetworkAddonKind::Bridge);
    let (pod_subnets, service_subnets) = subnets::judge(
        &section.networking,
        (&controller_manager.extra_args, built_in),
        &at.key("networking"),
        version,
        report,
    );
    let component_source = if section.image == "embedded" {
        Some(ComponentSource::Embedded)
    } else {
        let prefix = section.image.trim_end_matches('/').to_owned();
        match runtime::registry_prefix(&prefix) {
            Ok(()) => Some(ComponentSource::Registry(prefix)),
            Err(fault) => {
                report.value(&at.key("image"), fault);
                None
            }
        }
    };
    // A registry has the same from 1.37 on.
    let ours =
        component_source == Some(ComponentSource::Embedded) || etcd_run_as == EtcdRunAs::Unit;
    if ours || version.is_some_and(|version| version.at_least(37)) {
        etcd::known(
            &etcd_component.extra_args,
            &etcd_at.key("extraArgs"),
            report,
        );
    }
    let own_manifests = section.network_addon.manifests.iter();
    let mut own_manifests = own_manifests.chain(&section.extra_manifests);
    let dns = section.dns.enabled;
    let dns = dns.unwrap_or_else(|| !own_manifests.any(|text| manifests::brings_dns(text)));
    let proxy = proxy::judge(section.proxy, &at.key("proxy"), version, report);
    let network_addon = addon(section.network_addon, &at.key("networkAddon"), report);
    if network_addon.needs_node_subnets() {
        let at = at.key("controllerManager").key("extraArgs");
        subnets_are_given(&controller_manager.extra_args, &at, report);
    }
    manifests::judge(&section.extra_manifests, &at.key("extraManifests"), report);
    JudgedCluster {
        name: section.name,
        id: section.id,
        endpoint,
        control_planes,
        node_load_balancer: section.node_load_balancer.unwrap_or(virtual_ip.is_some()),
        virtual_ip,
        start_timeout,
        pod_subnets,
        service_subnets,
        dns_domain: section.networking.dns_domain,
        api_server,
        controller_manager,
        scheduler,
        etcd: etcd_component,
        etcd_run_as,
        external_etcd,
        etcd_members,
        etcd_backup,
        network_addon,
        dns,
        proxy,
        extra_manifests: section.extra_manifests,
        component_source,
        allow_scheduling_on_control_planes: section.allow_scheduling_on_control_planes,
    }
}

/// kubeadm's default.
const START_TIMEOUT: Duration = Duration::from_secs(240);

/// Whether a text is a time that the API server may take to start.
pub fn is_start_timeout(text: &str) -> bool {
    accepted_start_timeout(text).is_some()
}

fn accepted_start_timeout(text: &str) -> Option<Duration> {
    duration::parse(text).filter(|time| (60..=3600).contains(&time.as_secs()))
}

fn start_timeout(text: Option<&str>, at: &Path, report: &mut Report<'_>) -> Duration {
    let Some(text) = text else {
        return START_TIMEOUT;
    };
    accepted_start_timeout(text).unwrap_or_else(|| {
        let fault = Fault::new("is not a duration from 1m to 1h");
        report.value(at, fault.hint("for example 4m0s or 600s"));
        START_TIMEOUT
    })
}

fn check_id(id: &str) -> Result<(), Fault> {
    let allowed = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-');
    if (8..=64).contains(&id.len()) && id.bytes().all(allowed) {
        return Ok(());
    }
    Err(Fault::new("is not a cluster id")
        .hint("8 to 64 of 0-9, a-f and -; machinectl gen config makes one"))
}

fn addon(
    section: crate::document::NetworkAddonSection,
    at: &Path,
    report: &mut Report<'_>,
) -> NetworkAddon {
    manifests::judge(&section.manifests, &at.key("manifests"), report);
    let whole = report.whole(at);
    match section.kind {
        NetworkAddonKind::Manifests => {
            if section.manifests.is_empty() && whole {
                let fault = Fault::new("names no manifests");
                report.value(&at.key("type"), fault.hint("add manifests:, or use none"));
            }
            NetworkAddon::Manifests(section.manifests)
        }
        other => {
            if !section.manifests.is_empty() && whole {
                let fault = Fault::new("would not be applied");
                report.value(&at.key("manifests"), fault.hint("write type: manifests"));
            }
            match other {
                NetworkAddonKind::None => NetworkAddon::None,
                _ => NetworkAddon::Bridge,
            }
        }
    }
}

/// The built-in network waits for what the controller manager gives each node.
fn subnets_are_given(args: &[Arg], at: &Path, report: &mut Report<'_>) {
    for (index, arg) in args.iter().enumerate() {
        let off = match arg.name.as_str() {
            "allocate-node-cidrs" => arg.value == "false",
            "controllers" => arg.value.split(',').any(|word| word == "-nodeipam"),
            _ => false,
        };
        if off {
            let fault =
                Fault::new("leaves nodes without pod subnets, which the network bridge needs");
            let hint = "remove it, or choose another cluster.networkAddon";
            report.value(&at.index(index).key("value"), fault.hint(hint));
        }
    }
}

fn component(
    args: Vec<crate::document::ArgSection>,
    (volumes, files): (Vec<VolumeSection>, &BTreeMap<String, String>),
    program: Program,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Component {
    let args_at = at.key("extraArgs");
    let component = Component {
        extra_args: args::judge(args, program, &args_at, version, report),
        extra_volumes: volumes::judge(volumes, program, &at.key("extraVolumes"), report),
        ..Component::default()
    };
    let inside = |path: &std::path::Path| {
        let mut volumes = component.extra_volumes.iter();
        // etcd may be a unit, which sees the machine's own.
        volumes.any(|volume| path.starts_with(&volume.mount_path))
            || program == Program::Etcd && path.starts_with("/var")
            || files
                .keys()
                .any(|name| path == std::path::Path::new(PROGRAM_FILES).join(name))
    };
    let hint = "put its text into files beside it, and name /etc/kubernetes/files/NAME";
    args::files(
        &component.extra_args,
        program,
        &args_at,
        (inside, hint),
        report,
    );
    component
}
