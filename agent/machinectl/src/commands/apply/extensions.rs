//! Compares a machine's extensions with the files that the cluster file provides.

use machine_cluster::file::MachineEntry;
use machine_cluster::survey::MachineExtensions;

use super::{ManagedCluster, architectures};
use crate::client::architecture;
use crate::client::connection::ApiConnection;
use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::operations::extensions::{self, Delivery, Needs, refusal};
use crate::releases::extension_file::ExtensionFiles;

/// Opens the files in `extensionFiles` and, if a config names an extension, those beside the releases.
pub(super) fn open_files(file: &ClusterFile) -> Result<Delivery, Failure> {
    let files = ExtensionFiles::open(&file.definition.extension_files)?;
    let names = file.configs.extension_names().cloned().collect();
    let mut delivery = Delivery { files, names };
    if delivery.names.is_empty() {
        return Ok(delivery);
    }
    for release in architectures::release_files(file) {
        let architecture = architectures::of_release(release);
        // The parent of a URL is no directory, so nothing is found there.
        delivery
            .files
            .add_beside_release(release.file.parent(), |file| {
                architecture.is_none_or(|architecture| architecture == file.architecture)
            })?;
    }
    Ok(delivery)
}

/// Returns the names in a machine's config, as the cluster file has it.
pub(super) fn wanted_by(cluster: &ManagedCluster, entry: &MachineEntry) -> Vec<String> {
    let summary = cluster.file.configs.summary(&entry.name);
    summary
        .map(|summary| summary.extensions.clone())
        .unwrap_or_default()
}

/// Observes the extensions of a configured machine. A machine that needs none is not asked.
pub(super) async fn observe(
    cluster: &ManagedCluster,
    entry: &MachineEntry,
    link: &ApiConnection,
) -> Result<MachineExtensions, Failure> {
    let Delivery { files, names } = &cluster.extensions;
    if names.is_empty() {
        return Ok(MachineExtensions::default());
    }
    let rendered = cluster.file.configs.get(&entry.name);
    let needs = rendered.map(|rendered| Needs::of_config(&rendered.config, names));
    let Some(needs) = needs.filter(|needs| !needs.wanted.is_empty() || needs.shared.is_some())
    else {
        return Ok(MachineExtensions::default());
    };
    let listed = extensions::list(link).await?;
    let Some(status) = &listed.status else {
        return Ok(MachineExtensions::default());
    };
    let support = architecture::query_support(link).await?;
    let mut transfers = needs.transfers(files, &listed, &status.level);
    transfers.retain(|transfer| transfer.is_supported(support));
    let mut activated = transfers
        .iter()
        .filter(|transfer| transfer.activate)
        .map(|transfer| &transfer.file.build);
    let to_send = transfers.iter().map(|transfer| {
        format!(
            "{} {}",
            transfer.file.build.name, transfer.file.build.version
        )
    });
    Ok(MachineExtensions {
        level: Some(status.level.clone()),
        stored: listed
            .files
            .iter()
            .map(|file| (file.name.clone(), file.level.clone()))
            .collect(),
        to_send: to_send.collect(),
        will_change: activated.any(|build| status.active.get(&build.name) != Some(&build.id)),
        refusal: refusal(status).map(str::to_owned),
    })
}
