//! Fetches and formats the host diagnostics, which need no Kubernetes API.

mod disk_health;
mod network;
mod text;
mod tunnel;
mod views;

use futures_util::TryFutureExt;
use machined_proto::v1::{
    CheckHostRequest, GetDiskHealthRequest, GetHostDisksRequest, GetHostNetworkRequest,
    GetHostUsageRequest, HostCheck, ListHostContainersRequest, ListHostFilesRequest,
    ListHostImagesRequest, ListHostProcessesRequest, ReadHostFileRequest, RemoveHostImageRequest,
};
use serde_json::Value;
use tonic::{Code, Response, Status};

use crate::client::connection::ApiConnection;
use crate::failure::Failure;
use crate::name;

/// How current and earlier agents refuse a call that their role table reserves for admins.
const ADMIN_ROLE_REFUSALS: [&str; 2] = [
    "this call requires the admin role",
    "this call needs the role admin",
];

/// A request to a machine's host service.
#[derive(Debug)]
pub(crate) enum HostQuery {
    Check,
    Network { all: bool },
    Disks,
    Usage,
    Processes { all: bool },
    Containers,
    Images,
    RemoveImage { image: String },
    Ls { path: String },
    Read { path: String },
}

/// One machine's response to a [`HostQuery`].
pub(crate) struct HostReport {
    pub(crate) value: Value,
    pub(crate) text: String,
    pub(crate) failed_checks: Vec<HostCheck>,
}

impl HostReport {
    fn new<T: serde::Serialize>(response: T, format: impl FnOnce(&T) -> String) -> Self {
        Self {
            value: serde_json::json!(response),
            text: format(&response),
            failed_checks: Vec::new(),
        }
    }

    pub(crate) fn text_with_warnings(&self) -> String {
        self.warnings().fold(self.text.clone(), |text, warning| {
            format!("{text}warning: {warning}\n")
        })
    }

    /// Returns the parts of the response that are missing or truncated.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let warnings = self.value["warnings"].as_array().into_iter().flatten();
        warnings.filter_map(Value::as_str).map(text::escape)
    }
}

/// Sends a query to one machine.
pub(crate) async fn fetch_report(
    link: &ApiConnection,
    query: &HostQuery,
) -> Result<HostReport, Failure> {
    let mut host = link.host_client();
    Ok(match query {
        HostQuery::Check => {
            let response = call(link, "host check", host.check_host(CheckHostRequest {})).await?;
            let failed = response
                .checks
                .iter()
                .filter(|check| check.result == "failed");
            HostReport {
                failed_checks: failed.cloned().collect(),
                ..HostReport::new(response, |response| {
                    name::insert_program_name_and_context(views::checks(response))
                })
            }
        }
        HostQuery::Network { all } => {
            let response = call(
                link,
                "host network",
                host.get_host_network(GetHostNetworkRequest {}),
            );
            let response = response.await?;
            let peers = Box::pin(tunnel::fetch(link, &response)).await;
            tunnel::report(response, peers, *all)
        }
        HostQuery::Disks => {
            let response = call(
                link,
                "host disks",
                host.get_host_disks(GetHostDisksRequest {}),
            );
            let response = response.await?;
            let mut client = link.disk_health_client();
            let health = Box::pin(call(
                link,
                "host disks",
                client.get_disk_health(GetDiskHealthRequest {}),
            ));
            disk_health::report(response, health.await.map(|health| health.disks))
        }
        HostQuery::Usage => {
            let response = call(
                link,
                "host usage",
                host.get_host_usage(GetHostUsageRequest {}),
            );
            HostReport::new(response.await?, views::usage)
        }
        HostQuery::Processes { all } => {
            let response = call(
                link,
                "host processes",
                host.list_host_processes(ListHostProcessesRequest {}),
            );
            HostReport::new(response.await?, |response| views::processes(response, *all))
        }
        HostQuery::Containers => {
            let response = call(
                link,
                "host containers",
                host.list_host_containers(ListHostContainersRequest {}),
            );
            HostReport::new(response.await?, views::containers)
        }
        HostQuery::Images => {
            let response = call(
                link,
                "host images",
                host.list_host_images(ListHostImagesRequest {}),
            );
            HostReport::new(response.await?, views::images)
        }
        HostQuery::RemoveImage { image } => {
            let request = RemoveHostImageRequest {
                image: image.clone(),
            };
            let response =
                link.await_response("host images remove", host.remove_host_image(request));
            HostReport::new(response.await?, views::removed_image)
        }
        HostQuery::Ls { path } => {
            let response = link.await_response(
                "host ls",
                host.list_host_files(ListHostFilesRequest { path: path.clone() }),
            );
            HostReport::new(response.await?, views::files)
        }
        HostQuery::Read { path } => {
            let response = link.await_response(
                "host read",
                host.read_host_file(ReadHostFileRequest { path: path.clone() }),
            );
            HostReport::new(response.await?, |file| file.content.clone())
        }
    })
}

/// Awaits a call that does not require the admin role.
async fn call<T>(
    link: &ApiConnection,
    operation: &str,
    response: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    link.await_response(operation, Box::pin(response).map_err(recognize_older_agent))
        .await
}

/// Corrects the status of a call that does not require the admin role. An agent requires that role
/// for every call that it does not know, so a reader or operator never sees `Unimplemented`.
pub(crate) fn recognize_older_agent(status: Status) -> Status {
    let demands_admin = ADMIN_ROLE_REFUSALS
        .iter()
        .any(|refusal| status.message().starts_with(refusal));
    if status.code() == Code::PermissionDenied && demands_admin {
        return Status::unimplemented("");
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_role_tables_demand_for_admin_means_an_older_agent() {
        for (message, code) in [
            (
                "this call requires the admin role; the role of ann is reader",
                Code::Unimplemented,
            ),
            (
                "this call requires the operator role; the role of admin is reader",
                Code::PermissionDenied,
            ),
            (
                "reading unredacted logs requires the admin role",
                Code::PermissionDenied,
            ),
        ] {
            assert_eq!(
                recognize_older_agent(Status::permission_denied(message)).code(),
                code
            );
        }
    }
}
