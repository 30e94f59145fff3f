//! Gives a control plane the extension files of a rollout.

use machined_proto::v1::{RolloutOrder, StartRolloutResponse};

use super::send_start_request;
use crate::args::ExtensionFileArgs;
use crate::client::ApiConnection;
use crate::commands::extension::delivery::{self, Transfer};
use crate::commands::extension::file::ExtensionFiles;
use crate::commands::upgrade::file::ReleaseFile;
use crate::failure::Failure;

/// Sends the rollout request. If there are extension files, a dry run first shows which of them the
/// machines need, and only those and the ones that the user has named are uploaded.
pub(super) async fn start_with_extensions(
    link: &ApiConnection,
    mut request: RolloutOrder,
    release: Option<&ReleaseFile>,
    args: &ExtensionFileArgs,
) -> Result<StartRolloutResponse, Failure> {
    let mut files = match release {
        Some(release) => ExtensionFiles::for_release(&args.paths, release)?,
        None => ExtensionFiles::open(&args.paths)?,
    };
    if files.is_empty() {
        return send_start_request(link, request, release).await;
    }
    let listed = delivery::list(link).await?;
    if release.is_none() {
        let level = listed.status.as_ref().map_or("", |status| &status.level);
        files.keep_level(level, &format!("the OS of {}", link.target()))?;
        if files.is_empty() {
            return Err(Failure::refused(format!(
                "none of the extension files is built for level {level}, which {} runs",
                link.target()
            ))
            .with_next_step("use the extension files of the OS release that the cluster runs"));
        }
    }
    let mut rehearsal = request.clone();
    let dry_run = std::mem::replace(&mut rehearsal.release.get_or_insert_default().dry_run, true);
    rehearsal.extensions = files.iter().map(|file| file.build.clone()).collect();
    let response = send_start_request(link, rehearsal, None).await?;
    let Some(rollout) = &response.rollout else {
        return Ok(response);
    };
    for file in files.iter() {
        let is_delivered = rollout.extensions.get(&file.build.name) == Some(&file.build.id);
        if is_delivered || file.is_named() {
            Transfer::new(file, false, &listed)
                .send(link, dry_run)
                .await?;
        }
        request
            .extensions
            .extend(is_delivered.then(|| file.build.clone()));
    }
    if dry_run {
        return Ok(response);
    }
    send_start_request(link, request, release).await
}
