//! Observes the kept workers and the old CoreDNS before the last step of a takeover.

use machine_cluster::kube_objects::name_of;
use machine_cluster::survey::Survey;
use machine_config::MachineConfig;
use machine_plan::reconcile::config_change::takeover::check_kept_workers;
use machine_plan::render::addon_objects;

use super::core_dns;
use super::dns_services::DnsReplacement;
use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::takeover::inventory::kept_worker;
use crate::takeover::live;

pub(super) async fn observe(file: &ClusterFile, survey: &mut Survey) {
    let Some(config) = file.control_plane_config() else {
        return;
    };
    let has_old_node = survey
        .nodes
        .iter()
        .flatten()
        .any(|node| !node.runs_machined);
    if has_old_node
        && let Err(failure) = Box::pin(observe_kept_workers(file, &config, survey)).await
    {
        survey.takeover_finish.labels_error = Some(file.definition.scrub(failure.message));
    }
    if config.installs_coredns()
        && let Err(failure) = Box::pin(observe_dns(file, &config, survey)).await
    {
        survey.core_dns_losses = Err(file.definition.scrub(failure.message));
    }
}

/// Reads the Nodes' labels, which the agents' list of Nodes does not include.
async fn observe_kept_workers(
    file: &ClusterFile,
    config: &MachineConfig,
    survey: &mut Survey,
) -> Result<(), Failure> {
    let kube = live::connect_kube(file, config).await?;
    let objects = kube.list("/api/v1/nodes").await?;
    let kept: Vec<_> = objects.iter().filter_map(kept_worker).collect();
    for node in survey.nodes.iter_mut().flatten() {
        node.is_kept = kept.iter().any(|worker| worker.name == node.name);
    }
    survey.takeover_finish.kept_worker_conflict = check_kept_workers(config, &kept).err();
    Ok(())
}

async fn observe_dns(
    file: &ClusterFile,
    config: &MachineConfig,
    survey: &mut Survey,
) -> Result<(), Failure> {
    let kube = live::connect_kube(file, config).await?;
    let deployments = kube
        .list("/apis/apps/v1/namespaces/kube-system/deployments")
        .await?;
    let old = deployments.iter().find(|found| name_of(found) == "coredns");
    if let Some(old) = old {
        let config_map = kube
            .get("/api/v1/namespaces/kube-system/configmaps/coredns")
            .await?
            .unwrap_or_default();
        let pod = &old["spec"]["template"]["spec"];
        survey.core_dns_losses = Ok(core_dns::losses(pod, &config_map["data"]));
    }
    let services = kube.list("/api/v1/services").await?;
    let addons = addon_objects(config);
    if let Some(replacement) = DnsReplacement::new(&addons, &deployments, &services) {
        survey.takeover_finish.dns_conflicts = replacement.conflicts();
        survey.takeover_finish.dns_warnings = replacement.warnings();
    }
    Ok(())
}
