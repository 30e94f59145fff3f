//! Matches the cluster file's releases with the CPU architectures of the machines.

use std::collections::BTreeSet;

use machine_cluster::file::ReleaseFileReference;
use machine_cluster::survey::{Survey, SurveyedMachine};
use machine_config::Architecture;

use crate::client::architecture::query_unconfigured;
use crate::client::connection::ApiConnection;
use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::releases::release_file::ReleaseFile;

pub(super) fn release_files(file: &ClusterFile) -> &[ReleaseFileReference] {
    let release = file.definition.release.as_ref();
    release.map_or(&[], |release| &release.files)
}

/// Returns a release's architecture, unless only a download would show it.
pub(super) fn of_release(release: &ReleaseFileReference) -> Option<Architecture> {
    (release.architecture).or_else(|| ReleaseFile::read_architecture(&release.file))
}

/// Returns the architectures for which the cluster file has a release, if all of them are known.
pub(super) fn of_releases(file: &ClusterFile) -> Option<BTreeSet<Architecture>> {
    release_files(file).iter().map(of_release).collect()
}

/// Returns the releases that a machine may need, so that no other release is downloaded or uploaded.
pub(super) fn releases_in_use(file: &ClusterFile, survey: &Survey) -> Vec<ReleaseFileReference> {
    let may_have = |machine: &SurveyedMachine, architecture| match machine.configured() {
        Some(found) => found.architecture.own == architecture,
        None => machine.contact_error().is_some(),
    };
    let is_in_use = |release: &&ReleaseFileReference| {
        let mut machines = survey
            .machines
            .iter()
            .filter(|machine| machine.is_present());
        (release.architecture).is_none_or(|own| machines.any(|machine| may_have(machine, own)))
    };
    release_files(file)
        .iter()
        .filter(is_in_use)
        .cloned()
        .collect()
}

/// Refuses a new arm64 machine while a control plane could not lead a rollout that includes it.
pub(super) async fn check_new_machine(
    survey: &Survey,
    link: &ApiConnection,
) -> Result<(), Failure> {
    let Some(older) = survey.x86_64_only_control_plane() else {
        return Ok(());
    };
    match query_unconfigured(link).await? {
        Architecture::X86_64 => Ok(()),
        other => Err(Failure::refused(format!(
            "{} is {other}, but the agent on {older} supports only x86-64 machines",
            link.target().label()
        ))
        .with_next_step(
            "upgrade the control planes first: set release.version and release.files to a release \
             with arm64 support",
        )),
    }
}
