//! Builds one order for each CPU architecture, and gives a control plane the extension files of a
//! rollout.

use std::collections::BTreeMap;
use std::path::PathBuf;

use machine_cluster::survey::ArchitectureSupport;
use machine_config::Architecture;
use machined_proto::v1::{RolloutOrder, StartRolloutResponse, UpgradeWish};

use super::start::send_start_request;
use crate::client::architecture;
use crate::client::connection::ApiConnection;
use crate::failure::Failure;
use crate::operations::extensions::{self, Transfer};
use crate::releases::extension_file::{ExtensionFile, ExtensionFiles};
use crate::releases::release_file::ReleaseFile;

/// Sends the rollout request. If there are extension files, a dry run first shows which of them the
/// machines need, and only those and the ones that the user has named are uploaded.
pub(crate) async fn start_with_extensions(
    link: &ApiConnection,
    request: RolloutOrder,
    mut releases: &[ReleaseFile],
    paths: &[PathBuf],
) -> Result<StartRolloutResponse, Failure> {
    let support = architecture::query_support(link).await?;
    // An older agent can still upgrade an x86-64 cluster. An arm64 machine would refuse that release.
    if support.is_x86_64_only && releases.len() > 1 {
        releases = &releases[..1];
    }
    let dry_run = request.release.as_ref().is_some_and(|head| head.dry_run);
    let mut files = ExtensionFiles::for_rollout(paths, releases)?;
    if files.is_empty() {
        let orders = build_orders(&request, releases, [].into_iter(), dry_run);
        return send_start_request(link, orders, releases).await;
    }
    let listed = extensions::list(link).await?;
    if releases.is_empty() {
        let level = listed.status.as_ref().map_or("", |status| &status.level);
        keep_running_levels(&mut files, link, support, level)?;
    }
    let rehearsal = build_orders(&request, releases, files.iter(), true);
    let response = send_start_request(link, rehearsal, &[]).await?;
    let Some(rollout) = &response.rollout else {
        return Ok(response);
    };
    let is_delivered =
        |file: &&ExtensionFile| rollout.extensions.values().any(|id| *id == file.build.id);
    for file in files
        .iter()
        .filter(|file| is_delivered(file) || file.is_named())
    {
        Transfer::new(file, false, &listed)
            .send(link, dry_run)
            .await?;
    }
    if dry_run {
        return Ok(response);
    }
    let orders = build_orders(&request, releases, files.iter().filter(is_delivered), false);
    send_start_request(link, orders, releases).await
}

/// Keeps the files for the OS version that the cluster runs. `level` is the control plane's.
fn keep_running_levels(
    files: &mut ExtensionFiles,
    link: &ApiConnection,
    support: ArchitectureSupport,
    level: &str,
) -> Result<(), Failure> {
    let mut others = Vec::new();
    for other in Architecture::ALL {
        if other != support.own && !support.is_x86_64_only {
            others.extend(files.only_level_for(other)?.map(|level| (other, level)));
        }
    }
    let others = others.iter().map(|(other, level)| (*other, level.as_str()));
    let levels: Vec<_> = others.chain([(support.own, level)]).collect();
    files.keep_levels(&levels, &format!("the OS of {}", link.target()))?;
    if files.is_empty() {
        return Err(Failure::refused(format!(
            "none of the extension files is built for level {level}, which {} runs",
            link.target()
        ))
        .with_next_step("use the extension files of the OS release that the cluster runs"));
    }
    Ok(())
}

/// Returns a copy of `request` for each architecture that has a release or an extension, and at least
/// one copy.
fn build_orders<'a>(
    request: &RolloutOrder,
    releases: &[ReleaseFile],
    files: impl Iterator<Item = &'a ExtensionFile>,
    dry_run: bool,
) -> BTreeMap<Architecture, RolloutOrder> {
    let order_with = |head: UpgradeWish| RolloutOrder {
        release: Some(UpgradeWish { dry_run, ..head }),
        ..request.clone()
    };
    let mut orders: BTreeMap<_, _> = releases
        .iter()
        .map(|release| (release.architecture, order_with(release.metadata())))
        .collect();
    for file in files {
        let order = orders.entry(file.architecture);
        let order = order.or_insert_with(|| order_with(UpgradeWish::default()));
        order.extensions.push(file.build.clone());
    }
    if orders.is_empty() {
        orders.insert(Architecture::default(), order_with(UpgradeWish::default()));
    }
    orders
}
