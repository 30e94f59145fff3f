//! Validates the arguments, volumes and files of etcd and the control plane components.

use std::collections::BTreeMap;

use super::args::{self, ComponentKind};
use super::{component_files, volumes};
use crate::document::{
    ApiServerSection, ArgSection, ComponentSection, SchedulerSection, VolumeSection,
};
use crate::path::DocumentPath;
use crate::report::ProblemReport;
use crate::rules::etcd;
use crate::types::{COMPONENT_FILES_DIR, ComponentSettings, KubernetesVersion};

pub(in crate::rules) fn validate_api_server(
    api: ApiServerSection,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> ComponentSettings {
    let mut api_server = validate_component(
        api.extra_args,
        api.extra_volumes,
        &api.files,
        ComponentKind::ApiServer,
        at,
        version,
        report,
    );
    api_server.cert_sans = report.parse_each_or_report(&at.key("certSANs"), &api.cert_sans);
    let authentication = component_files::authn_config_with_anonymous_paths(
        &api_server.extra_args,
        api.authentication_configuration,
        at,
        version,
        report,
    );
    let config_files = vec![
        (&component_files::AUDIT_POLICY_FILE_SPEC, api.audit_policy),
        (
            &component_files::ADMISSION_FILE_SPEC,
            api.admission_configuration,
        ),
        (&component_files::AUTHENTICATION_FILE_SPEC, authentication),
        (
            &component_files::AUTHORIZATION_FILE_SPEC,
            api.authorization_configuration,
        ),
        (
            &component_files::TRACING_FILE_SPEC,
            api.tracing_configuration,
        ),
    ];
    component_files::validate_and_add_files(
        &mut api_server,
        api.files,
        config_files,
        at,
        version,
        report,
    );
    api_server
}

pub(in crate::rules) fn validate_controller_manager(
    manager: ComponentSection,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> ComponentSettings {
    let mut controller_manager = validate_component(
        manager.extra_args,
        manager.extra_volumes,
        &manager.files,
        ComponentKind::ControllerManager,
        at,
        version,
        report,
    );
    component_files::validate_and_add_files(
        &mut controller_manager,
        manager.files,
        Vec::new(),
        at,
        version,
        report,
    );
    controller_manager
}

pub(in crate::rules) fn validate_scheduler(
    section: SchedulerSection,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> ComponentSettings {
    let mut scheduler = validate_component(
        section.extra_args,
        section.extra_volumes,
        &section.files,
        ComponentKind::Scheduler,
        at,
        version,
        report,
    );
    component_files::validate_and_add_files(
        &mut scheduler,
        section.files,
        vec![(&component_files::SCHEDULER_FILE_SPEC, section.config)],
        at,
        version,
        report,
    );
    scheduler
}

pub(in crate::rules) fn validate_etcd(
    args: Vec<ArgSection>,
    volumes: Vec<VolumeSection>,
    server_sans: &[String],
    peer_sans: &[String],
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> ComponentSettings {
    let mut member = validate_component(
        args,
        volumes,
        &BTreeMap::new(),
        ComponentKind::Etcd,
        at,
        version,
        report,
    );
    etcd::validate_metrics_urls(&member.extra_args, &at.key("extraArgs"), report);
    etcd::validate_heartbeat_and_election(&member.extra_args, &at.key("extraArgs"), report);
    member.server_cert_sans = report.parse_each_or_report(&at.key("serverCertSANs"), server_sans);
    member.peer_cert_sans = report.parse_each_or_report(&at.key("peerCertSANs"), peer_sans);
    member
}

fn validate_component(
    args: Vec<ArgSection>,
    volumes: Vec<VolumeSection>,
    files: &BTreeMap<String, String>,
    kind: ComponentKind,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> ComponentSettings {
    let args_at = at.key("extraArgs");
    let component = ComponentSettings {
        extra_args: args::validate_extra_args(args, kind, &args_at, version, report),
        extra_volumes: volumes::validate_component_extra_volumes(
            volumes,
            kind,
            &at.key("extraVolumes"),
            report,
        ),
        ..ComponentSettings::default()
    };
    let is_available = |path: &std::path::Path| {
        let mut volumes = component.extra_volumes.iter();
        // etcd may run as a systemd unit, which can read the host's files.
        volumes.any(|volume| path.starts_with(&volume.mount_path))
            || kind == ComponentKind::Etcd && path.starts_with("/var")
            || files
                .keys()
                .any(|name| path == std::path::Path::new(COMPONENT_FILES_DIR).join(name))
    };
    let hint = "put the file's text in this component's files, and refer to it as /etc/kubernetes/files/NAME";
    args::validate_arg_files_exist(
        &component.extra_args,
        kind,
        &args_at,
        is_available,
        hint,
        report,
    );
    component
}
