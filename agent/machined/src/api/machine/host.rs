//! The gRPC `HostService`, which diagnoses a machine without the Kubernetes API.

use std::path::Path;
use std::sync::Arc;

use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use machine_config::MachineConfig;
use machine_node::diagnostics::check::{self, ClusterPeers};
use machine_node::diagnostics::pod_logs::{PodLogReader, PodLogSource};
use machine_node::diagnostics::{DiagnosticError, containers, disks, files, network};
use machine_node::host::journal::to_truncated_single_line;
use machine_node::ledger::ConfigEntry;
use machined_proto::v1;
use machined_proto::v1::host_service_server::HostService;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Request, Response, Status};

use super::{MachineHandler, RpcResult};
use crate::api::audit::AuditRecord;
use crate::api::document::run_blocking;
use crate::api::{authz, logs, peer_of, run_to_completion};

/// Limits the views that are collected at the same time, because each needs memory and may start
/// programs. Further calls wait.
static VIEW_SLOTS: Semaphore = Semaphore::const_new(4);

/// Limits the checks, which open connections to other machines.
static CHECK_SLOTS: Semaphore = Semaphore::const_new(2);

/// Limits the scans that run or are queued. A queued scan outlives its call.
static SCAN_SLOTS: Semaphore = Semaphore::const_new(2);

/// The maximum length of a caller's path or name in the audit log.
const MAX_AUDIT_OBJECT_CHARS: usize = 300;

type LogStream = BoxStream<'static, Result<v1::LogLine, Status>>;

#[tonic::async_trait]
impl HostService for MachineHandler {
    type StaticPodLogsStream = LogStream;
    type PodLogsStream = LogStream;

    async fn get_host_network(
        &self,
        _: Request<v1::GetHostNetworkRequest>,
    ) -> RpcResult<v1::GetHostNetworkResponse> {
        let (_slot, entry) = (take(&VIEW_SLOTS).await?, self.config_entry()?);
        Ok(Response::new(
            network::read_network(&entry.bundle.config).await,
        ))
    }

    async fn get_host_disks(
        &self,
        _: Request<v1::GetHostDisksRequest>,
    ) -> RpcResult<v1::GetHostDisksResponse> {
        let _slot = take(&VIEW_SLOTS).await?;
        Ok(Response::new(disks::read_disks().await))
    }

    async fn get_host_usage(
        &self,
        _: Request<v1::GetHostUsageRequest>,
    ) -> RpcResult<v1::GetHostUsageResponse> {
        let (slot, entry) = (take(&SCAN_SLOTS).await?, self.config_entry()?);
        let scanner = Arc::clone(&self.parts.scanner);
        run_to_completion(async move {
            let _slot = slot;
            respond(scanner.usage(&entry.bundle.config).await)
        })
        .await
    }

    async fn list_host_processes(
        &self,
        _: Request<v1::ListHostProcessesRequest>,
    ) -> RpcResult<v1::ListHostProcessesResponse> {
        let (slot, entry) = (take(&SCAN_SLOTS).await?, self.config_entry()?);
        let scanner = Arc::clone(&self.parts.scanner);
        run_to_completion(async move {
            let _slot = slot;
            respond(scanner.processes(&entry.bundle.config).await)
        })
        .await
    }

    async fn list_host_containers(
        &self,
        _: Request<v1::ListHostContainersRequest>,
    ) -> RpcResult<v1::ListHostContainersResponse> {
        if !self.runs_containerd()? {
            return Ok(Response::new(v1::ListHostContainersResponse::default()));
        }
        let _slot = take(&VIEW_SLOTS).await?;
        respond(containers::list_containers().await)
    }

    async fn list_host_images(
        &self,
        _: Request<v1::ListHostImagesRequest>,
    ) -> RpcResult<v1::ListHostImagesResponse> {
        if !self.runs_containerd()? {
            return Ok(Response::new(v1::ListHostImagesResponse::default()));
        }
        let _slot = take(&VIEW_SLOTS).await?;
        respond(
            containers::list_images()
                .await
                .map(|images| v1::ListHostImagesResponse { images }),
        )
    }

    async fn remove_host_image(
        &self,
        request: Request<v1::RemoveHostImageRequest>,
    ) -> RpcResult<v1::RemoveHostImageResponse> {
        let (this, record) = (
            self.clone(),
            AuditRecord::new(&peer_of(&request)?, "RemoveHostImage"),
        );
        let reference = request.into_inner().image;
        run_to_completion(async move {
            let removed = containers::remove_unused_image(&reference).await;
            let result =
                respond(removed.map(|image| v1::RemoveHostImageResponse { image: Some(image) }));
            this.audit_diagnostic_call(record, &reference, result).await
        })
        .await
    }

    async fn check_host(
        &self,
        _: Request<v1::CheckHostRequest>,
    ) -> RpcResult<v1::CheckHostResponse> {
        let (_slot, entry) = (take(&CHECK_SLOTS).await?, self.config_entry()?);
        let config = &entry.bundle.config;
        let checks = check::run_checks(config, self.cluster_peers(config)).await;
        Ok(Response::new(v1::CheckHostResponse { checks }))
    }

    async fn list_host_files(
        &self,
        request: Request<v1::ListHostFilesRequest>,
    ) -> RpcResult<v1::ListHostFilesResponse> {
        let record = AuditRecord::new(&peer_of(&request)?, "ListHostFiles");
        let path = request.get_ref().path.clone();
        let listed = run_blocking(move || files::list_directory(Path::new("/"), &path)).await?;
        self.audit_diagnostic_call(record, &request.get_ref().path, respond(listed))
            .await
    }

    async fn read_host_file(
        &self,
        request: Request<v1::ReadHostFileRequest>,
    ) -> RpcResult<v1::ReadHostFileResponse> {
        let record = AuditRecord::new(&peer_of(&request)?, "ReadHostFile");
        let (path, scrubber) = (
            request.get_ref().path.clone(),
            logs::secret_scrubber(&self.parts.ledger, true),
        );
        let read = run_blocking(move || files::read_file(Path::new("/"), &path, &scrubber)).await?;
        self.audit_diagnostic_call(record, &request.get_ref().path, respond(read))
            .await
    }

    async fn static_pod_logs(&self, request: Request<v1::PodLogsRequest>) -> RpcResult<LogStream> {
        authz::authorize_raw_logs(&peer_of(&request)?, request.get_ref().raw)?;
        self.stream_pod_log(PodLogSource::static_pod, request.into_inner())
            .await
    }

    async fn pod_logs(&self, request: Request<v1::PodLogsRequest>) -> RpcResult<LogStream> {
        let record = AuditRecord::new(&peer_of(&request)?, "PodLogs");
        let pod = request.get_ref().pod.clone();
        let result = self
            .stream_pod_log(PodLogSource::any_pod, request.into_inner())
            .await;
        self.audit_diagnostic_call(record, &pod, result).await
    }
}

impl MachineHandler {
    /// Streams the log of a component that the `Logs` call names and that runs as a static pod.
    pub(super) async fn stream_component_log(
        &self,
        component: &str,
        request: &v1::LogsRequest,
    ) -> RpcResult<LogStream> {
        if request.boot != 0 {
            return Err(Status::not_found(format!(
                "{component} runs as a pod, whose logs are kept by container start and not by boot: use --previous instead of --boot"
            )));
        }
        let request = v1::PodLogsRequest {
            pod: component.to_owned(),
            follow: request.follow,
            since_ms: request.since_ms,
            tail: request.tail,
            raw: request.raw,
            ..v1::PodLogsRequest::default()
        };
        self.stream_pod_log(PodLogSource::static_pod, request).await
    }

    async fn stream_pod_log(
        &self,
        select: fn(&MachineConfig, &str) -> Result<PodLogSource, DiagnosticError>,
        request: v1::PodLogsRequest,
    ) -> RpcResult<LogStream> {
        let source =
            select(&self.config_entry()?.bundle.config, &request.pod).map_err(to_status)?;
        let scrubber = logs::secret_scrubber(&self.parts.ledger, !request.raw);
        let reader = run_blocking(move || PodLogReader::open(source, &request, scrubber)).await?;
        let lines = reader.map_err(to_status)?.into_stream();
        self.stream_ending_on_shutdown(
            lines.map_err(|error| Status::internal(format!("cannot read the pod's log: {error}"))),
        )
    }

    fn config_entry(&self) -> Result<Arc<ConfigEntry>, Status> {
        let entry = self.parts.ledger.active_config();
        entry.ok_or_else(|| Status::failed_precondition("this machine has no config"))
    }

    fn runs_containerd(&self) -> Result<bool, Status> {
        Ok(self
            .config_entry()?
            .bundle
            .config
            .role()
            .is_kubernetes_node())
    }

    fn cluster_peers(&self, config: &MachineConfig) -> ClusterPeers {
        let mut peers = ClusterPeers::default();
        peers
            .control_planes
            .extend(self.parts.ledger.control_plane_addresses());
        peers
            .control_planes
            .extend(config.control_plane_addresses());
        if let Some(pass) = self.parts.board.last_pass()
            && let Some(nodes) = pass.observed.kube.peers.seen()
        {
            peers
                .nodes
                .extend(nodes.iter().filter_map(|node| node.addresses.first()));
        }
        peers
    }

    /// Audits an admin call. The call succeeds even if the audit log cannot be written, because a
    /// full disk is a reason to make these calls. The entry still reaches the journal.
    async fn audit_diagnostic_call<T>(
        &self,
        record: AuditRecord,
        object: &str,
        result: RpcResult<T>,
    ) -> RpcResult<T> {
        let record = record.with_object(to_truncated_single_line(object, MAX_AUDIT_OBJECT_CHARS));
        let record = match &result {
            Ok(_) => record,
            Err(status) => record.with_error(status),
        };
        self.parts.audit.log_best_effort(record).await;
        result
    }
}

async fn take(slots: &'static Semaphore) -> Result<SemaphorePermit<'static>, Status> {
    slots
        .acquire()
        .await
        .map_err(|error| Status::internal(error.to_string()))
}

fn respond<T>(result: Result<T, impl Into<DiagnosticError>>) -> RpcResult<T> {
    result
        .map(Response::new)
        .map_err(|error| to_status(error.into()))
}

fn to_status(error: DiagnosticError) -> Status {
    let message = error.to_string();
    match error {
        DiagnosticError::NotFound(_) => Status::not_found(message),
        DiagnosticError::InvalidRequest(_) => Status::invalid_argument(message),
        DiagnosticError::NotAllowed(_) => Status::permission_denied(message),
        DiagnosticError::Failed(_) => Status::failed_precondition(message),
    }
}
