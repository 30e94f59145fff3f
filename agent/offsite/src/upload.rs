//! Uploads a backup atomically: the object appears completely or not at all, and the parts of a
//! failed upload are removed.

use std::future::Future;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Buf;
use http::Method;
use machine_plan::backup::Progress;
use object_store::client::{HttpRequestBody, HttpService};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{
    Error, MultipartUpload, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutResult,
};
use serde::Deserialize;

use crate::bucket::{Bucket, Patient};
use crate::encrypt::Parts;
use crate::store::say;

/// The time limit for aborting a multipart upload. A process that stops this program has to wait
/// for the abort.
const ABORTS: Duration = Duration::from_secs(30);

/// Uploads a backup and returns whether the bucket has versioning enabled. The upload is aborted
/// when `cancelled` resolves with a reason.
pub async fn put(
    bucket: &Bucket,
    to: &Path,
    mut parts: Parts,
    ended: impl Future<Output = String>,
) -> anyhow::Result<bool> {
    let mut ended = std::pin::pin!(ended);
    let first = parts.next()?.context("the etcd backup file is empty")?;
    let Some(second) = parts.next()? else {
        let length = first.len() as u64;
        let put = tokio::select! {
            put = bucket.store.put(to, first.into()) => put?,
            why = &mut ended => bail!(why),
        };
        check(bucket, to, length).await?;
        return Ok(versions(&put));
    };
    // A power failure may have left an incomplete upload of this backup.
    let _ = tokio::time::timeout(ABORTS, take_back(bucket, to)).await;
    let options = PutMultipartOptions::default().with_retry_policy(std::sync::Arc::new(Patient));
    let mut upload = bucket.store.put_multipart_opts(to, options).await?;
    let sent = tokio::select! {
        sent = all(&mut *upload, [first, second], parts) => sent,
        why = &mut ended => Err(anyhow::Error::msg(why)),
    };
    let length = match sent {
        Ok(length) => length,
        Err(error) => {
            // Uploaded parts use storage space until the upload is aborted.
            let _ = tokio::time::timeout(ABORTS, upload.abort()).await;
            return Err(error);
        }
    };
    let completed = tokio::select! {
        completed = upload.complete() => completed.map_err(anyhow::Error::from),
        why = &mut ended => Err(anyhow::Error::msg(why)),
    };
    // If only the response was lost, the object may exist anyway.
    match (completed, check(bucket, to, length).await) {
        (Ok(put), checked) => checked.map(|_| versions(&put)),
        (Err(_), Ok(true)) => Ok(false),
        (Err(error), _) => {
            let _ = tokio::time::timeout(ABORTS, upload.abort()).await;
            Err(error)
        }
    }
}

fn versions(put: &PutResult) -> bool {
    // A bucket whose versioning is suspended returns the version ID `null`.
    put.version
        .as_ref()
        .is_some_and(|version| version != "null")
}

/// Uploads all parts and returns the total number of bytes sent.
async fn all(
    upload: &mut dyn MultipartUpload,
    first: [Vec<u8>; 2],
    mut parts: Parts,
) -> anyhow::Result<u64> {
    let mut length = 0;
    let mut first = first.into_iter();
    while let Some(part) = first
        .next()
        .map_or_else(|| parts.next(), |part| Ok(Some(part)))?
    {
        length += part.len() as u64;
        upload.put_part(part.into()).await?;
        say(&Progress::Sent(length));
    }
    Ok(length)
}

/// Checks that the object exists with the expected length. Returns `false` if that cannot be
/// checked, as with a write-only key; the upload's response must then be trusted.
async fn check(bucket: &Bucket, to: &Path, length: u64) -> anyhow::Result<bool> {
    match bucket.store.head(to).await {
        Ok(there) => {
            let size = there.size;
            ensure!(
                size == length,
                "uploaded {length} bytes, but the object in the bucket has {size} bytes"
            );
            Ok(true)
        }
        Err(Error::NotFound { .. }) => bail!("the backup was uploaded, but the object does not exist in the bucket"),
        Err(_) => Ok(false),
    }
}

#[derive(Deserialize)]
struct Uploads {
    #[serde(rename = "Upload", default)]
    all: Vec<Upload>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Upload {
    key: String,
    upload_id: String,
}

/// Aborts incomplete multipart uploads that earlier attempts left for this backup. They do not
/// appear in object listings.
async fn take_back(bucket: &Bucket, of: &Path) -> anyhow::Result<()> {
    let request = http::Request::builder()
        .method(Method::GET)
        .uri(format!("{}?prefix={of}&uploads=", bucket.url))
        .body(HttpRequestBody::empty())?;
    let answer = bucket.client.call(request).await?;
    ensure!(answer.status().is_success(), "{}", answer.status());
    let listed = answer.into_body().bytes().await?;
    let listed: Uploads = quick_xml::de::from_reader(listed.reader())?;
    for upload in listed.all {
        // The listing matches by prefix, so it may include uploads of other objects.
        if upload.key == of.as_ref() {
            bucket.store.abort_multipart(of, &upload.upload_id).await?;
        }
    }
    Ok(())
}
