//! Validates the arguments, volumes and files of etcd and the control plane components.

use std::collections::BTreeMap;

use super::args::{self, Program};
use super::{etcd, program_files, volumes};
use crate::document::{
    ApiServerSection, ArgSection, ComponentSection, SchedulerSection, VolumeSection,
};
use crate::path::Path;
use crate::report::Report;
use crate::types::{Component, KubernetesVersion, PROGRAM_FILES};

pub(super) fn api_server(
    api: ApiServerSection,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Component {
    let mut api_server = component(
        api.extra_args,
        api.extra_volumes,
        &api.files,
        Program::ApiServer,
        at,
        version,
        report,
    );
    api_server.cert_sans = report.parse_all(&at.key("certSANs"), &api.cert_sans);
    let authentication = program_files::without_anonymous(
        &api_server.extra_args,
        api.authentication_configuration,
        at,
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
    program_files::judge(&mut api_server, api.files, typed, at, version, report);
    api_server
}

pub(super) fn controller_manager(
    manager: ComponentSection,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Component {
    let mut controller_manager = component(
        manager.extra_args,
        manager.extra_volumes,
        &manager.files,
        Program::ControllerManager,
        at,
        version,
        report,
    );
    program_files::judge(
        &mut controller_manager,
        manager.files,
        Vec::new(),
        at,
        version,
        report,
    );
    controller_manager
}

pub(super) fn scheduler(
    own: SchedulerSection,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Component {
    let mut scheduler = component(
        own.extra_args,
        own.extra_volumes,
        &own.files,
        Program::Scheduler,
        at,
        version,
        report,
    );
    program_files::judge(
        &mut scheduler,
        own.files,
        vec![(&program_files::SCHEDULER, own.config)],
        at,
        version,
        report,
    );
    scheduler
}

pub(super) fn member(
    args: Vec<ArgSection>,
    volumes: Vec<VolumeSection>,
    server_sans: &[String],
    peer_sans: &[String],
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Component {
    let mut member = component(
        args,
        volumes,
        &BTreeMap::new(),
        Program::Etcd,
        at,
        version,
        report,
    );
    etcd::metrics(&member.extra_args, &at.key("extraArgs"), report);
    etcd::timers(&member.extra_args, &at.key("extraArgs"), report);
    member.server_cert_sans = report.parse_all(&at.key("serverCertSANs"), server_sans);
    member.peer_cert_sans = report.parse_all(&at.key("peerCertSANs"), peer_sans);
    member
}

fn component(
    args: Vec<ArgSection>,
    volumes: Vec<VolumeSection>,
    files: &BTreeMap<String, String>,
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
        // etcd may run as a systemd unit, which can read the host's files.
        volumes.any(|volume| path.starts_with(&volume.mount_path))
            || program == Program::Etcd && path.starts_with("/var")
            || files
                .keys()
                .any(|name| path == std::path::Path::new(PROGRAM_FILES).join(name))
    };
    let hint = "put the file's text in this component's files, and refer to it as /etc/kubernetes/files/NAME";
    args::files(
        &component.extra_args,
        program,
        &args_at,
        inside,
        hint,
        report,
    );
    component
}
