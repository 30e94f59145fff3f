//! Imports the `cluster.etcd` section of a running kubeadm cluster.

use super::etcd_placement::{EtcdPlacement, locate_etcd};
use super::etcd_settings::EtcdSettings;
use super::kubeadm::import_certificate_names;
use super::manifest::{ControlPlanePods, StaticPod};
use super::{KubeadmCopy, LiveCluster, etcd_checks, flags};
use crate::draft::field_path;
use crate::input::ValueOrigin;
use crate::state::ImportState;

pub(super) fn import_etcd(
    pods: &ControlPlanePods,
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    state: &mut ImportState,
) {
    let (api_server, pod) = (&pods.api_server, pods.etcd.as_ref());
    let ca_path = api_server.flag_file("etcd-cafile").unwrap_or_default();
    match (locate_etcd(pods, copy, live, state), pod, copy.etcd_config) {
        (None, ..) => {}
        (Some(EtcdPlacement::External), ..) => import_external_endpoints(api_server, state),
        (_, Some(pod), _) => {
            let settings = EtcdSettings::from_pod(pod, copy, state);
            // `diff` reports the flag in the command line of any old member.
            if pod.flag("force-new-cluster").is_none() {
                etcd_checks::check_force_new_cluster(&settings, state);
            }
            let host_path = |path: &str| pod.host_path(path);
            etcd_checks::check_peer_tls(&settings, &ca_path, host_path, copy, state);
            etcd_checks::check_tls_restrictions(&settings, state);
            import_member(settings, Some(pod), copy, live, state);
        }
        (_, None, Some(file)) => {
            let settings = EtcdSettings::from_host_file(file, copy, state);
            let servers = api_server.flag("etcd-servers").unwrap_or_default();
            etcd_checks::check_same_cluster(&settings, &servers, live, state);
            etcd_checks::check_host_service(&settings, &ca_path, copy, live, state);
            import_member(settings, None, copy, live, state);
        }
        (_, None, None) => state.record_note(
            &ValueOrigin::Implicit("etcd"),
            "etcd's settings were not read, so its quota is not imported and force-new-cluster \
             was not checked",
            "pass a copy of /etc/etcd.env or of etcd's systemd unit to --etcd-config",
        ),
    }
}

fn import_member(
    settings: EtcdSettings,
    pod: Option<&StaticPod>,
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    state: &mut ImportState,
) {
    for (flag, list) in [
        ("cert-file", "serverCertSANs"),
        ("peer-cert-file", "peerCertSANs"),
    ] {
        let path = settings.get(flag).map(|flag| match pod {
            Some(pod) => pod.host_path(&flag.value),
            None => flag.value.clone(),
        });
        let origin = &settings.origin;
        import_certificate_names((flag, path), origin, ("etcd", list), copy, live, state);
    }
    flags::import_etcd_flags(settings, pod, live, state);
}

fn import_external_endpoints(api_server: &StaticPod, state: &mut ImportState) {
    let to = field_path(&["cluster", "etcd", "external", "endpoints"]);
    let origin = api_server.origin_of("etcd-servers", &api_server.container);
    let servers = api_server.flag("etcd-servers").unwrap_or_default();
    for url in servers.split(',') {
        state.draft.append(to.clone(), url.into(), origin.clone());
    }
}
