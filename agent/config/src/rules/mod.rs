//! Semantic validation: the rules that a document must satisfy after it has passed the schema
//! check.

mod apis;
mod backup;
mod cluster;
mod collisions;
mod components;
mod containerd;
mod duration;
mod egress;
mod encryption;
mod etcd;
mod ethernet;
mod extensions;
mod firewall;
mod gitops;
mod hardware;
mod host;
mod install;
mod labels;
mod links;
mod login;
mod manifests;
mod network;
mod pod_network;
mod pools;
mod revoked_clients;
mod runtime;
mod secrets;
mod storage;
mod subnets;
mod swap;
mod syslog;
mod takeover;
mod virtual_ip;

pub use apis::{RemovedApi, is_unavailable_built_in_api, removed_apis, stable_api_kinds};
pub(crate) use backup::AGE_POST_QUANTUM_PREFIX;
pub use cluster::is_valid_start_timeout;
pub use components::arg_files::{is_os_provided_or_generated_path, refers_to_missing_file};
pub use components::arg_values::normalized_list_value;
pub use components::args::is_managed_flag;
pub use components::component_files::config_file_field;
pub use components::known::{ETCD_FLAG_TO_FEATURE_GATE, is_etcd_flag};
pub(crate) use components::kubelet_fields::is_kubelet_field;
pub use components::kubelet_fields::unknown_kubelet_field_error;
pub(crate) use components::kubelet_flags::fields_set_by_flags;
pub use components::proxy::unknown_kube_proxy_field_error;
pub use components::volumes::RESERVED_POD_VOLUME_NAMES;
pub use duration::parse as parse_go_duration;
pub use labels::is_label_value;
pub(crate) use manifests::contains_secret;
pub use runtime::check_registry_host;
pub use secrets::is_pem_certificate_and_key;
pub(crate) use secrets::{SecretsValidationContext, validate as secrets};

pub use extensions::{MAX_EXTENSIONS, is_extension_name};

use crate::document::MachineDocument;
use crate::machine::MachineConfig;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{ComponentImageSource, HardwareSettings, Hostname, KubernetesVersion, Role};

/// Returns the machine's role, or `None` if that field is invalid.
pub(crate) fn role_if_valid(
    document: &MachineDocument,
    report: &ProblemReport<'_>,
) -> Option<Role> {
    let path = DocumentPath::root().key("machine").key("role");
    report.is_path_valid(&path).then_some(document.machine.role)
}

/// Returns the machine's hostname, or `None` if that field is invalid.
pub(crate) fn hostname_if_valid(
    document: &MachineDocument,
    report: &ProblemReport<'_>,
) -> Option<String> {
    let path = DocumentPath::root().key("machine").key("hostname");
    let name = &document.machine.hostname;
    report.is_path_valid(&path).then(|| name.clone())
}

/// Returns whether the config uses an external etcd, or `None` if that field is invalid.
pub(crate) fn uses_external_etcd(
    document: &MachineDocument,
    report: &ProblemReport<'_>,
) -> Option<bool> {
    let path = DocumentPath::root()
        .key("cluster")
        .key("etcd")
        .key("external");
    report
        .is_path_valid(&path)
        .then_some(document.cluster.etcd.external.is_some())
}

/// Whether the machine uploads etcd backups to S3, and therefore needs S3 credentials.
pub(crate) fn uploads_etcd_backups_to_s3(document: &MachineDocument) -> bool {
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
pub(crate) fn validate_machine_config(
    document: MachineDocument,
    report: &mut ProblemReport<'_>,
) -> Option<MachineConfig> {
    let MachineDocument {
        machine, cluster, ..
    } = document;
    etcd::validate_dedicated_etcd_machine(&machine, &cluster, report);
    let at = DocumentPath::root().key("machine");
    let hostname = report.parse_or_report::<Hostname>(&at.key("hostname"), &machine.hostname);
    let install_disk = install::validate_disk_selector(
        machine.install.disk,
        &at.key("install").key("disk"),
        report,
    );
    let install_mirror = machine.install.mirror.map(|section| {
        let at = at.key("install").key("mirror");
        install::validate_mirror_selector(section, &install_disk, &at, report)
    });
    let volumes = install::validate_data_volumes(
        machine.volumes,
        machine.role != Role::Worker,
        &at.key("volumes"),
        report,
    );
    install::validate_separate_disks(
        &volumes,
        &install_disk,
        install_mirror.as_ref(),
        &at.key("volumes"),
        report,
    );
    let network = network::validate(machine.network, &at.key("network"), report);
    let node_ip_subnets = network::validate_cidrs(
        &machine.node_address.subnets,
        &at.key("nodeAddress").key("subnets"),
        report,
    );
    let containerd =
        runtime::validate_containerd(machine.containerd, &at.key("containerd"), report);
    let trusted_cas =
        egress::validate_trusted_cas(machine.trusted_cas, &at.key("trustedCAs"), report);
    for (index, key) in machine.release_keys.iter().enumerate() {
        if let Err(error) = egress::check_release_public_key(key) {
            report.reject_value(&at.key("releaseKeys").index(index), error);
        }
    }
    let outgoing_proxy = machine
        .proxy
        .and_then(|proxy| egress::validate_proxy(proxy, &at.key("proxy"), report));
    let syslog = syslog::validate(machine.syslog, &at.key("syslog"), report);
    host::validate_sysctls(&machine.sysctls, &at.key("sysctls"), report);
    let (kernel_modules, module_parameters) =
        host::validate_kernel_modules(machine.kernel_modules, &at.key("kernelModules"), report);
    hardware::validate_udev_rules(&machine.udev_rules, &at.key("udevRules"), report);
    hardware::validate_kernel_arguments(
        &machine.kernel_arguments,
        &at.key("kernelArguments"),
        report,
    );
    let watchdog = hardware::validate_watchdog(machine.watchdog, &at.key("watchdog"), report);
    let iscsi_initiator = hardware::validate_iscsi(
        machine.iscsi,
        &cluster.id,
        &machine.hostname,
        &at.key("iscsi"),
        report,
    );
    let cert_sans = report.parse_each_or_report(&at.key("certSANs"), &machine.cert_sans);

    let version_at = DocumentPath::root().key("cluster").key("kubernetesVersion");
    let minor = KubernetesVersion::parse_without_patch(&cluster.kubernetes_version);
    let version =
        minor.or_else(|| parse_full_version(&cluster.kubernetes_version, &version_at, report));
    let kubelet = components::kubelet::validate(
        machine.kubelet,
        machine.cloud_provider,
        &at.key("kubelet"),
        machine.role,
        version,
        report,
    );
    let hardware = HardwareSettings {
        kernel_arguments: machine.kernel_arguments,
        storage: storage::validate(
            machine.storage,
            &machine.extensions,
            &at.key("storage"),
            report,
        ),
        extensions: extensions::validate(machine.extensions, &at.key("extensions"), report),
        udev_rules: machine.udev_rules,
        watchdog,
        swap: swap::validate(machine.swap, &at, &kubelet, version, report),
        iscsi_initiator,
    };
    let mut cluster = cluster::validate(cluster, version, report);
    collisions::reject_subnet_and_virtual_ip_overlaps(&network, &kubelet, &cluster, report);
    components::embedded::reject_embedded_image_conflicts(&kubelet, &cluster, report);
    if let (Some(version), Some(ComponentImageSource::Registry(_))) =
        (minor, &cluster.component_source)
    {
        let error =
            ValueError::new("must include the patch version if the images come from a registry");
        report.reject_unless_stored_config(
            &version_at,
            error.with_hint(format!("use a full Kubernetes version such as {version}")),
        );
    }
    components::component_files::remove_anonymous_and_oidc_flags(
        &mut cluster.api_server.extra_args,
        version,
    );

    let disk_unlock = machine
        .encryption
        .map(|section| encryption::validate(section, report));

    Some(MachineConfig {
        role: machine.role,
        hostname: hostname?,
        install_disk,
        install_mirror,
        disk_unlock,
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
        takeover: cluster.takeover,
        revoked_clients: cluster.revoked_clients,
        gitops: cluster.gitops,
        login: cluster.login,
        pools: cluster.pools,
        node_load_balancer: cluster.node_load_balancer,
        start_timeout: cluster.start_timeout,
        kubernetes_version: version?,
        allows_any_patch: minor.is_some(),
        image_versions: None,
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
        pod_tunnel: cluster.pod_tunnel,
        pod_mtu_limit: cluster.pod_mtu_limit,
        dns: cluster.dns,
        proxy: cluster.proxy,
        extra_manifests: cluster.extra_manifests,
        component_source: cluster.component_source?,
        allow_scheduling_on_control_planes: cluster.allow_scheduling_on_control_planes,
        exclude_control_planes_from_load_balancers: cluster
            .exclude_control_planes_from_load_balancers,
    })
    .inspect(|config| encryption::reject_servers_in_cluster(config, report))
    .inspect(|config| pools::reject_invalid_templates(config, report))
}

/// Parses a version with a patch number. For a minor version that lacks its `v`, the hint proposes
/// no patch number, because the OS image determines that number.
fn parse_full_version(
    text: &str,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<KubernetesVersion> {
    let minor = KubernetesVersion::parse_without_patch(&format!("v{text}"));
    if minor.is_some_and(|minor| minor.is_at_least_minor(KubernetesVersion::OLDEST_SUPPORTED_MINOR))
    {
        let error = ValueError::new("is not a valid Kubernetes version");
        report.reject_value(at, error.with_hint(format!("write v{text}")));
        return None;
    }
    report.parse_or_report(at, text)
}
