//! Finds the existing installations on a machine that runs from an installer image.

use machine_plan::storage::disks::{DiskContents, DisplaySize};
use machined_proto::v1::{Disk, InstallRequest};

use crate::client::connection::ApiConnection;
use crate::failure::Failure;

/// Lists the machine's disks. Returns `None` if the machine does not run from an installer image.
/// The request has no config, so it writes nothing.
pub(super) async fn list_disks(link: &ApiConnection) -> Result<Option<Vec<Disk>>, Failure> {
    let call = async {
        let mut client = link.enrolment_client();
        let mut responses = match client.install(InstallRequest::default()).await {
            Ok(response) => response.into_inner(),
            Err(status) if status.code() == tonic::Code::FailedPrecondition => return Ok(None),
            Err(status) => return Err(link.grpc_status_to_failure("install", &status)),
        };
        let first = responses.message().await;
        let first = first.map_err(|status| link.grpc_status_to_failure("install", &status))?;
        let plan = first.and_then(|response| response.plan).unwrap_or_default();
        Ok(Some(plan.disks))
    };
    link.with_call_timeout("install", Box::pin(call)).await
}

/// Describes each disk that has an installation.
pub(super) fn installed_disks(disks: &[Disk]) -> Vec<String> {
    disks.iter().filter_map(describe_installed).collect()
}

fn describe_installed(disk: &Disk) -> Option<String> {
    // The API reports a disk's contents only as text.
    let installed = [
        DiskContents::Installation,
        DiskContents::DamagedInstallation,
    ];
    let installed = installed.map(|contents| contents.to_string());
    let Disk {
        device,
        serial,
        holds,
        ..
    } = disk;
    let size = DisplaySize(disk.bytes);
    installed
        .contains(holds)
        .then(|| format!("{device} ({size}, serial {serial:?}) has {holds}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intact_and_damaged_installations_are_recognized() {
        for (contents, expected) in [
            (DiskContents::Installation, true),
            (DiskContents::DamagedInstallation, true),
            (DiskContents::UnfinishedInstall, false),
            (DiskContents::Empty, false),
        ] {
            let disk = Disk {
                holds: contents.to_string(),
                ..Disk::default()
            };
            assert_eq!(describe_installed(&disk).is_some(), expected, "{contents}");
        }
    }
}
