//! Copies extensions between machines, through the machine API.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::{Stream, StreamExt, stream};
use machine_plan::extensions::StoredExtension;
use machined_proto::v1;
use machined_proto::v1::extension_part::Part;
use machined_proto::v1::extension_service_client::ExtensionServiceClient;
use tokio::io::AsyncReadExt;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{ExtensionStore, Receipt, TrustedKeys};
use crate::pki::signer::MachineConnection;

/// The number of bytes sent per message.
const CHUNK_SIZE: u64 = 256 << 10;

/// The longest allowed gap between two messages from the other machine.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the image data in a message. The result is empty for any other message.
pub fn image_chunk(message: v1::ExtensionPart) -> Vec<u8> {
    match message.part {
        Some(Part::Blob(blob)) => blob,
        _ => Vec::new(),
    }
}

impl ExtensionStore {
    /// Streams a stored build: its header, then its image. A read error ends the stream early, and the
    /// receiver reports that.
    pub async fn stream(
        &self,
        id: &str,
        activate: bool,
    ) -> std::io::Result<impl Stream<Item = v1::ExtensionPart> + Send + Unpin + use<>> {
        let header = v1::ExtensionHeader {
            activate,
            ..self.header(id)?
        };
        let file = tokio::fs::File::open(self.image_path(id)).await?;
        let chunks = stream::unfold(file, |mut file| async move {
            let mut chunk = Vec::new();
            (&mut file)
                .take(CHUNK_SIZE)
                .read_to_end(&mut chunk)
                .await
                .ok()?;
            (!chunk.is_empty()).then_some((Part::Blob(chunk), file))
        });
        let parts = stream::iter([Part::Header(header)]).chain(chunks);
        Ok(Box::pin(
            parts.map(|part| v1::ExtensionPart { part: Some(part) }),
        ))
    }

    /// Deletes a build if it is damaged, so that this machine fetches a good copy.
    pub async fn delete_if_damaged(&self, id: &str) {
        let (store, id) = (self.clone(), id.to_owned());
        if let Ok(Err(error)) =
            tokio::task::spawn_blocking(move || store.verify_or_delete(&id)).await
        {
            tracing::warn!("cannot serve an extension: {error:#}");
        }
    }
}

/// The extension service of another machine.
#[derive(Debug, Clone)]
pub struct ExtensionPeer(ExtensionServiceClient<Channel>);

fn call_error(status: Status) -> anyhow::Error {
    let message = status.message().to_owned();
    anyhow::Error::new(status).context(message)
}

impl ExtensionPeer {
    pub fn new(connection: &MachineConnection) -> Self {
        Self::from_channel(connection.channel.clone())
    }

    pub(crate) fn from_channel(channel: Channel) -> Self {
        Self(
            ExtensionServiceClient::new(channel)
                .max_decoding_message_size(machined_proto::MESSAGE_LIMIT),
        )
    }

    /// Lists the machine's extensions. An agent without extension support has none.
    pub async fn list(&mut self) -> anyhow::Result<v1::ListExtensionsResponse> {
        match self.0.list_extensions(v1::ListExtensionsRequest {}).await {
            Ok(response) => Ok(response.into_inner()),
            // An older agent allows a method that it does not know only to administrators.
            Err(status)
                if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) =>
            {
                Ok(v1::ListExtensionsResponse::default())
            }
            Err(status) => Err(call_error(status)),
        }
    }

    /// Downloads a build into the store. Its signature is verified before the image is read.
    pub async fn fetch(
        &mut self,
        build: &StoredExtension,
        store: &ExtensionStore,
        keys: &TrustedKeys,
    ) -> anyhow::Result<()> {
        let request = v1::GetExtensionRequest {
            id: build.id.clone(),
        };
        let mut parts = self
            .0
            .get_extension(request)
            .await
            .map_err(call_error)?
            .into_inner();
        let first = tokio::time::timeout(IDLE_TIMEOUT, parts.message()).await?;
        let Some(Part::Header(header)) = first.map_err(call_error)?.and_then(|first| first.part)
        else {
            bail!("the control plane sent no manifest");
        };
        let extension = keys.verify_extension(header)?;
        ensure!(
            extension.id == build.id,
            "the control plane sent another extension"
        );
        let receipt = Receipt::Fetched {
            received_ms: build.received_ms,
        };
        let chunks = parts.map(|part| part.map(image_chunk));
        Ok(store.receive(&extension, receipt, chunks, drop).await?)
    }

    /// Makes the machine use a stored build from its next reboot on. The image is sent only if
    /// `has_file` is false.
    pub(crate) async fn send(
        &mut self,
        id: &str,
        has_file: bool,
        store: &ExtensionStore,
    ) -> anyhow::Result<()> {
        let parts = store.stream(id, true).await;
        let parts = parts.context("the rollout leader does not have the file")?;
        let parts = parts.take(if has_file { 1 } else { usize::MAX });
        let mut responses = self
            .0
            .put_extension(parts)
            .await
            .map_err(call_error)?
            .into_inner();
        loop {
            match tokio::time::timeout(IDLE_TIMEOUT, responses.message()).await? {
                Ok(Some(response)) if response.percent >= 100 => return Ok(()),
                Ok(Some(_)) => {}
                Ok(None) => bail!("the machine closed the stream before it had stored the file"),
                Err(status) => {
                    if status.code() == Code::InvalidArgument {
                        store.delete_if_damaged(id).await;
                    }
                    return Err(call_error(status));
                }
            }
        }
    }
}
