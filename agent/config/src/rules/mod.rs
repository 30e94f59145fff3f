//! Semantic validation: the rules that a document must satisfy after it has passed the schema
//! check.

mod apis;
mod args;
mod backup;
mod cluster;
mod collisions;
mod components;
mod containerd;
mod duration;
mod egress;
mod embedded;
mod etcd;
mod fields;
mod files;
mod firewall;
mod flags;
mod gates;
mod hardware;
mod host;
mod install;
mod known;
mod kubelet;
mod kubelet_fields;
mod kubelet_values;
mod labels;
mod links;
mod manifests;
mod network;
mod program_files;
mod program_texts;
mod proxy;
mod proxy_values;
mod runtime;
mod secrets;
mod sections;
mod subnets;
mod swap;
mod syslog;
mod values;
mod virtual_ip;
mod volumes;

pub use apis::{RemovedApi, removed_apis};
pub use args::is_owned;
pub(crate) use backup::POST_QUANTUM;
pub use cluster::is_start_timeout;
pub use duration::parse as go_duration;
pub use files::{is_there, reads_missing};
pub use known::ETCD_GATES;
pub(crate) use kubelet_fields::is_kubelet_field;
pub use kubelet_fields::unknown as unknown_to_kubelet;
pub use labels::is_label_value;
pub(crate) use manifests::holds_secret;
pub use proxy::unknown as unknown_to_proxy;
pub use runtime::registry_host;
pub use secrets::is_pair;
pub(crate) use secrets::{Holder, judge as secrets};
pub use values::without_spaces;
pub use volumes::OWN_VOLUMES;

use crate::document::MachineDocument;
use crate::machine::MachineConfig;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{ComponentSource, Hardware, Hostname, KubernetesVersion, Role};

/// Returns the machine's role, or `None` if that field is invalid.
pub(crate) fn role(document: &MachineDocument, report: &Report<'_>) -> Option<Role> {
    let path = Path::root().key("machine").key("role");
    report.sound(&path).then_some(document.machine.role)
}

/// Returns the machine's hostname, or `None` if that field is invalid.
pub(crate) fn hostname(document: &MachineDocument, report: &Report<'_>) -> Option<String> {
    let path = Path::root().key("machine").key("hostname");
    let name = &document.machine.hostname;
    report.sound(&path).then(|| name.clone())
}

/// Returns whether the config uses an external etcd, or `None` if that field is invalid.
pub(crate) fn external_etcd(document: &MachineDocument, report: &Report<'_>) -> Option<bool> {
    let path = Path::root().key("cluster").key("etcd").key("external");
    report
        .sound(&path)
        .then_some(document.cluster.etcd.external.is_some())
}

/// Whether the machine uploads etcd backups to S3, and therefore needs S3 credentials.
pub(crate) fn sends_backups(document: &MachineDocument) -> bool {
    let etcd = &document.cluster.etcd;
    let has_member = match document.machine.role {
        Role::ControlPlane => etcd.members.is_empty() && etcd.external.is_none(),
        Role::Etcd => true,
        Role::Worker => false,
    };
    has_member
        && etcd
            .backup
            .as_ref()
            .is_some_and(|backup| backup.s3.is_some())
}

/// Validates a whole `MachineConfig` document and reports all problems. The result is usable only
/// if no problem was reported.
pub(crate) fn machine(document: MachineDocument, report: &mut Report<'_>) -> Option<MachineConfig> {
    let MachineDocument {
        machine, cluster, ..
    } = document;
    etcd::of_role(&machine, &cluster, report);
    let at = Path::root().key("machine");
    let hostname = report.parse::<Hostname>(&at.key("hostname"), &machine.hostname);
    let install_disk = install::disk(machine.install.disk, &at.key("install").key("disk"), report);
    let volumes = install::volumes(
        machine.volumes,
        machine.role != Role::Worker,
        &at.key("volumes"),
        report,
    );
    let network = network::judge(machine.network, &at.key("network"), report);
    let node_ip_subnets = network::ranges(
        &machine.node_address.subnets,
        &at.key("nodeAddress").key("subnets"),
        report,
    );
    let containerd = runtime::judge(machine.containerd, &at.key("containerd"), report);
    let trusted_cas = egress::authorities(machine.trusted_cas, &at.key("trustedCAs"), report);
    for (index, key) in machine.release_keys.iter().enumerate() {
        if let Err(fault) = egress::release_key(key) {
            report.value(&at.key("releaseKeys").index(index), fault);
        }
    }
    let outgoing_proxy = machine
        .proxy
        .and_then(|proxy| egress::proxy(proxy, &at.key("proxy"), report));
    let syslog = syslog::judge(machine.syslog, &at.key("syslog"), report);
    host::sysctls(&machine.sysctls, &at.key("sysctls"), report);
    let (kernel_modules, module_parameters) =
        host::modules(machine.kernel_modules, &at.key("kernelModules"), report);
    hardware::udev_rules(&machine.udev_rules, &at.key("udevRules"), report);
    hardware::kernel_arguments(
        &machine.kernel_arguments,
        &at.key("kernelArguments"),
        report,
    );
    let watchdog = hardware::watchdog(machine.watchdog, &at.key("watchdog"), report);
    let iscsi_initiator = hardware::iscsi(
        machine.iscsi,
        &cluster.id,
        &machine.hostname,
        &at.key("iscsi"),
        report,
    );
    let cert_sans = report.parse_all(&at.key("certSANs"), &machine.cert_sans);

    let version_at = Path::root().key("cluster").key("kubernetesVersion");
    let minor = KubernetesVersion::of_minor(&cluster.kubernetes_version);
    let version = minor.or_else(|| report.parse(&version_at, &cluster.kubernetes_version));
    let kubelet = kubelet::judge(
        machine.kubelet,
        &at.key("kubelet"),
        machine.role,
        version,
        report,
    );
    let hardware = Hardware {
        kernel_arguments: machine.kernel_arguments,
        udev_rules: machine.udev_rules,
        watchdog,
        swap: swap::judge(machine.swap, &at, &kubelet, version, report),
        iscsi_initiator,
    };
    let mut cluster = cluster::judge(cluster, version, report);
    collisions::judge(&network, &kubelet, &cluster, report);
    embedded::judge(&kubelet, &cluster, report);
    if let (Some(version), Some(ComponentSource::Registry(_))) = (minor, &cluster.component_source)
    {
        let fault = Fault::new("must include the patch version if the images come from a registry");
        report.later(&version_at, fault.hint(format!("use a full version such as {version}")));
    }
    program_files::drop_anonymous(&mut cluster.api_server.extra_args, version);

    Some(MachineConfig {
        role: machine.role,
        hostname: hostname?,
        install_disk,
        volumes,
        network,
        node_ip_subnets,
        kubelet,
        containerd,
        trusted_cas,
        release_keys: machine.release_keys,
        outgoing_proxy,
        syslog,
        sysctls: machine.sysctls,
        kernel_modules,
        module_parameters,
        hardware,
        cert_sans,
        cluster_name: cluster.name,
        cluster_id: cluster.id,
        control_plane_endpoint: cluster.endpoint?,
        control_planes: cluster.control_planes,
        virtual_ip: cluster.virtual_ip,
        node_load_balancer: cluster.node_load_balancer,
        start_timeout: cluster.start_timeout,
        kubernetes_version: version?,
        any_patch: minor.is_some(),
        image_version: None,
        pod_subnets: cluster.pod_subnets,
        service_subnets: cluster.service_subnets,
        dns_domain: cluster.dns_domain,
        api_server: cluster.api_server,
        controller_manager: cluster.controller_manager,
        scheduler: cluster.scheduler,
        etcd: cluster.etcd,
        etcd_run_as: cluster.etcd_run_as,
        external_etcd: cluster.external_etcd,
        etcd_members: cluster.etcd_members,
        etcd_backup: cluster.etcd_backup,
        network_addon: cluster.network_addon,
        dns: cluster.dns,
        proxy: cluster.proxy,
        extra_manifests: cluster.extra_manifests,
        component_source: cluster.component_source?,
        allow_scheduling_on_control_planes: cluster.allow_scheduling_on_control_planes,
    })
}
