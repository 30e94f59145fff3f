//! Uploads a backup atomically: the object appears completely or not at all, and the parts of a
//! failed upload are removed.

use std::future::Future;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Buf;
use http::Method;
use machine_plan::etcd::backup::UploadProgress;
use object_store::client::{HttpRequestBody, HttpService};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{
    Error, MultipartUpload, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutResult,
};
use serde::Deserialize;

use crate::bucket::{PartRetryPolicy, S3BucketClients};
use crate::encrypt::UploadPartReader;
use crate::store::report_progress;

/// The time limit for aborting a multipart upload. A process that stops this program has to wait
/// for the abort.
const ABORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Uploads a backup and returns whether the bucket has versioning enabled. The upload is aborted
/// when `cancelled` resolves with a reason.
pub async fn upload_object(
    bucket: &S3BucketClients,
    object_path: &Path,
    mut parts: UploadPartReader,
    cancelled: impl Future<Output = String>,
) -> anyhow::Result<bool> {
    let mut cancelled = std::pin::pin!(cancelled);
    let first = parts
        .next_part()?
        .context("the etcd backup file is empty")?;
    let Some(second) = parts.next_part()? else {
        let length = first.len() as u64;
        let put = tokio::select! {
            put = bucket.store.put(object_path, first.into()) => put?,
            why = &mut cancelled => bail!(why),
        };
        verify_uploaded(bucket, object_path, length).await?;
        return Ok(has_version_id(&put));
    };
    // A power failure may have left an incomplete upload of this backup.
    let _ =
        tokio::time::timeout(ABORT_TIMEOUT, abort_incomplete_uploads(bucket, object_path)).await;
    let options =
        PutMultipartOptions::default().with_retry_policy(std::sync::Arc::new(PartRetryPolicy));
    let mut upload = bucket
        .store
        .put_multipart_opts(object_path, options)
        .await?;
    let sent = tokio::select! {
        sent = upload_parts(&mut *upload, [first, second], parts) => sent,
        why = &mut cancelled => Err(anyhow::Error::msg(why)),
    };
    let length = match sent {
        Ok(length) => length,
        Err(error) => {
            // Uploaded parts use storage space until the upload is aborted.
            let _ = tokio::time::timeout(ABORT_TIMEOUT, upload.abort()).await;
            return Err(error);
        }
    };
    let completed = tokio::select! {
        completed = upload.complete() => completed.map_err(anyhow::Error::from),
        why = &mut cancelled => Err(anyhow::Error::msg(why)),
    };
    // If only the response was lost, the object may exist anyway.
    match (
        completed,
        verify_uploaded(bucket, object_path, length).await,
    ) {
        (Ok(put), checked) => checked.map(|_| has_version_id(&put)),
        (Err(_), Ok(true)) => Ok(false),
        (Err(error), _) => {
            let _ = tokio::time::timeout(ABORT_TIMEOUT, upload.abort()).await;
            Err(error)
        }
    }
}

fn has_version_id(put: &PutResult) -> bool {
    // A bucket whose versioning is suspended returns the version ID `null`.
    put.version
        .as_ref()
        .is_some_and(|version| version != "null")
}

/// Uploads all parts and returns the total number of bytes sent.
async fn upload_parts(
    upload: &mut dyn MultipartUpload,
    first: [Vec<u8>; 2],
    mut parts: UploadPartReader,
) -> anyhow::Result<u64> {
    let mut length = 0;
    let mut first = first.into_iter();
    while let Some(part) = first
        .next()
        .map_or_else(|| parts.next_part(), |part| Ok(Some(part)))?
    {
        length += part.len() as u64;
        upload.put_part(part.into()).await?;
        report_progress(&UploadProgress::Sent(length));
    }
    Ok(length)
}

/// Checks that the object exists with the expected length. Returns `false` if that cannot be
/// checked, as with a write-only key; the upload's response must then be trusted.
async fn verify_uploaded(
    bucket: &S3BucketClients,
    object_path: &Path,
    length: u64,
) -> anyhow::Result<bool> {
    match bucket.store.head(object_path).await {
        Ok(metadata) => {
            let size = metadata.size;
            ensure!(
                size == length,
                "the backup upload failed verification: uploaded {length} bytes, but the object in the bucket has {size} bytes"
            );
            Ok(true)
        }
        Err(Error::NotFound { .. }) => {
            bail!("the backup was uploaded, but the object does not exist in the bucket")
        }
        Err(_) => Ok(false),
    }
}

#[derive(Deserialize)]
struct MultipartUploadList {
    #[serde(rename = "Upload", default)]
    all: Vec<IncompleteUpload>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct IncompleteUpload {
    key: String,
    upload_id: String,
}

/// Aborts incomplete multipart uploads that earlier attempts left for this backup. They do not
/// appear in object listings.
async fn abort_incomplete_uploads(
    bucket: &S3BucketClients,
    object_path: &Path,
) -> anyhow::Result<()> {
    let request = http::Request::builder()
        .method(Method::GET)
        .uri(format!("{}?prefix={object_path}&uploads=", bucket.url))
        .body(HttpRequestBody::empty())?;
    let response = bucket.client.call(request).await?;
    ensure!(response.status().is_success(), "{}", response.status());
    let listed = response.into_body().bytes().await?;
    let listed: MultipartUploadList = quick_xml::de::from_reader(listed.reader())?;
    for upload in listed.all {
        // The listing matches by prefix, so it may include uploads of other objects.
        if upload.key == object_path.as_ref() {
            bucket
                .store
                .abort_multipart(object_path, &upload.upload_id)
                .await?;
        }
    }
    Ok(())
}
