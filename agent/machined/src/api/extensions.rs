//! The gRPC handlers that list, store and serve system extensions.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use machine_config::Architecture;
use machine_node::extensions::{
    Receipt, ReceiveExtensionError, VerifiedExtension, build_to_proto, image_chunk, status_to_proto,
};
use machined_proto::v1;
use machined_proto::v1::extension_part::Part;
use machined_proto::v1::extension_service_server::ExtensionService;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::audit::AuditRecord;
use super::etcd::operations::UPLOAD_IDLE_TIMEOUT;
use super::{ApiContext, peer_of};

/// The maximum number of concurrent extension downloads. Rejected machines retry later.
const MAX_DOWNLOADS: usize = 8;

/// The timeout for one download, so that a stalled client does not count against `MAX_DOWNLOADS` forever.
const DOWNLOAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3600);

/// The maximum size of an extension's key list and signatures together.
const MAX_KEY_BYTES: usize = 32 << 10;

type RpcResult<T> = Result<Response<T>, Status>;

pub(super) struct ExtensionApi {
    context: ApiContext,
    downloads: Arc<Semaphore>,
}

impl ExtensionApi {
    pub(super) fn new(context: ApiContext) -> Self {
        let downloads = Arc::new(Semaphore::new(MAX_DOWNLOADS));
        Self { context, downloads }
    }

    /// Verifies the signature, and checks the architecture and the free space.
    fn check_upload(&self, header: v1::ExtensionHeader) -> Result<VerifiedExtension, Status> {
        let ApiContext {
            ledger,
            control,
            extensions,
            ..
        } = &self.context;
        if header.keys.len() + header.keys_signatures.len() + header.manifest_signatures.len()
            > MAX_KEY_BYTES
        {
            return Err(Status::invalid_argument(
                "the extension's key list or signatures are too large",
            ));
        }
        // A staged config may bring the key together with the extension's name.
        let entry = ledger.next_boot_config();
        let entry =
            entry.ok_or_else(|| Status::failed_precondition("this machine has no config"))?;
        let keys = control
            .installed_versions()
            .trusted_keys(&entry.bundle.config);
        // A control plane keeps the builds of all architectures for other machines.
        let is_for_own_use = header.activate || !entry.bundle.config.role().is_control_plane();
        let extension = keys.verify_extension(header);
        let extension =
            extension.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let mismatch =
            Architecture::NATIVE.describe_mismatch("extension", extension.manifest.architecture);
        if let Some(why) = mismatch.filter(|_| is_for_own_use) {
            return Err(Status::failed_precondition(why));
        }
        match extensions.describe_insufficient_space(extension.manifest.image.bytes) {
            Some(why) if extensions.find(&extension.id).is_none() => {
                Err(Status::failed_precondition(why))
            }
            _ => Ok(extension),
        }
    }
}

fn to_status(error: ReceiveExtensionError) -> Status {
    let message = error.to_string();
    match error {
        ReceiveExtensionError::Transport(status) => status,
        ReceiveExtensionError::IdleTimeout => Status::deadline_exceeded(message),
        ReceiveExtensionError::Damaged => Status::invalid_argument(message),
        ReceiveExtensionError::InsufficientSpace(_) => Status::failed_precondition(message),
        ReceiveExtensionError::Store(_) => Status::internal(message),
    }
}

#[tonic::async_trait]
impl ExtensionService for ExtensionApi {
    type PutExtensionStream = BoxStream<'static, Result<v1::PutExtensionResponse, Status>>;
    type GetExtensionStream = BoxStream<'static, Result<v1::ExtensionPart, Status>>;

    async fn list_extensions(
        &self,
        _: Request<v1::ListExtensionsRequest>,
    ) -> RpcResult<v1::ListExtensionsResponse> {
        let ApiContext {
            ledger,
            control,
            extensions,
            ..
        } = &self.context;
        let state = control
            .installed_versions()
            .extension_state(extensions, ledger);
        Ok(Response::new(v1::ListExtensionsResponse {
            status: Some(status_to_proto(&state)),
            files: state.stored.iter().map(build_to_proto).collect(),
        }))
    }

    async fn put_extension(
        &self,
        request: Request<Streaming<v1::ExtensionPart>>,
    ) -> RpcResult<Self::PutExtensionStream> {
        let record = AuditRecord::new(&peer_of(&request)?, "PutExtension");
        let mut parts = request.into_inner();
        let first = tokio::time::timeout(UPLOAD_IDLE_TIMEOUT, parts.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the extension's manifest")
        })??;
        let Some(Part::Header(header)) = first.and_then(|first| first.part) else {
            return Err(Status::invalid_argument(
                "the first message of the PutExtension stream must contain the header",
            ));
        };
        let (dry_run, activate, context) = (header.dry_run, header.activate, self.context.clone());
        let progress = |percent| Ok(v1::PutExtensionResponse { percent });
        let extension = match self.check_upload(header) {
            checked if dry_run => {
                return checked
                    .map(|_| Response::new(futures_util::stream::iter([progress(100)]).boxed()));
            }
            Ok(extension) => extension,
            Err(status) => {
                context
                    .audit
                    .log_best_effort(record.with_error(&status))
                    .await;
                return Err(status);
            }
        };
        let (sender, responses) = mpsc::channel(16);
        tokio::spawn(async move {
            let VerifiedExtension { id, manifest, .. } = &extension;
            let record =
                record.with_object(format!("{} {} ({id})", manifest.name, manifest.version));
            let chunks = parts.map(|part| part.map(image_chunk));
            // A client that reads too slowly misses this progress update.
            let on_progress = |percent| drop(sender.try_send(progress(percent)));
            let stored = context.extensions.receive(
                &extension,
                Receipt::Sent { activate },
                chunks,
                on_progress,
            );
            let result = match stored.await.map_err(to_status) {
                Ok(()) => context.audit.log_change(record).await.and(progress(100)),
                Err(status) => {
                    context
                        .audit
                        .log_best_effort(record.with_error(&status))
                        .await;
                    Err(status)
                }
            };
            context.extensions.request_sync();
            context.wake.wake();
            // The send fails only if the client has disconnected.
            let _ = sender.send(result).await;
        });
        Ok(Response::new(ReceiverStream::new(responses).boxed()))
    }

    async fn get_extension(
        &self,
        request: Request<v1::GetExtensionRequest>,
    ) -> RpcResult<Self::GetExtensionStream> {
        let (store, id) = (self.context.extensions.clone(), request.into_inner().id);
        let not_found = || Status::not_found("this machine has no extension with the requested ID");
        store.find(&id).ok_or_else(not_found)?;
        let slot = Arc::clone(&self.downloads).try_acquire_owned();
        let slot = slot.map_err(|_| {
            Status::resource_exhausted("too many machines are downloading extensions: try again")
        })?;
        let parts = store.stream(&id, false).await;
        let (sender, responses) = mpsc::channel(2);
        tokio::spawn(async move {
            if let Ok(mut parts) = parts {
                let send = async {
                    while let Some(part) = parts.next().await {
                        sender.send(Ok(part)).await.ok()?;
                    }
                    Some(())
                };
                // The client has refused the manifest or is gone, so there is no reason to read the image.
                if !matches!(
                    tokio::time::timeout(DOWNLOAD_TIMEOUT, send).await,
                    Ok(Some(()))
                ) {
                    return;
                }
            }
            drop(sender);
            // The client does not report a damaged image, and would get the same one again.
            store.delete_if_damaged(&id).await;
            drop(slot);
        });
        Ok(Response::new(ReceiverStream::new(responses).boxed()))
    }
}
