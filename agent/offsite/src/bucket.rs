//! Configures the S3 client for the backup bucket, with retries that ride out short network and
//! storage outages.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use http::StatusCode;
use machine_plan::backup::Store;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential};
use object_store::retry::{RetryContext, RetryFailure, RetryPolicy};
use object_store::{BackoffConfig, RetryConfig};

use crate::connect::Outside;
use crate::request::Client;

/// How many times one request is retried. Together with the retry timeout, retries last two to
/// three minutes.
const TRIES: usize = 12;
const PATIENCE: Duration = Duration::from_secs(180);

/// The initial and the maximum delay between retries of a request.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(20));

/// How many rounds of retries one part of a multipart upload gets. Giving up on a part would mean
/// uploading all earlier parts again.
const MORE: usize = 8;
const PAUSE: Duration = Duration::from_secs(60);

/// The clients and the URL for accessing the S3 bucket that stores backups.
pub struct Bucket {
    /// The `object_store` client for operations on objects.
    pub store: AmazonS3,
    /// The HTTP client for S3 requests that `object_store` does not support.
    pub client: Client,
    /// The base URL of the bucket.
    pub url: String,
}

/// Creates the clients for the configured S3 bucket. No request is sent yet.
pub fn open(store: &Store) -> anyhow::Result<Bucket> {
    let place = &store.place;
    let client = Client {
        outside: Outside::new(store)?,
        credential: Arc::new(AwsCredential {
            key_id: store.access_key.clone(),
            secret_key: store.secret_key.expose().to_owned(),
            token: None,
        }),
        region: place.region.clone(),
    };
    let (endpoint, url) = match (place.path_style, place.endpoint.split_once("://")) {
        (false, Some((scheme, host))) => {
            let url = format!("{scheme}://{}.{host}", place.bucket);
            (url.clone(), url)
        }
        _ => {
            let url = format!("{}/{}", place.endpoint, place.bucket);
            (place.endpoint.clone(), url)
        }
    };
    let (init_backoff, max_backoff) = PAUSES;
    let built = AmazonS3Builder::new()
        // Our own HTTP client signs the requests, so the library never looks for credentials
        // elsewhere.
        .with_skip_signature(true)
        .with_endpoint(endpoint)
        .with_virtual_hosted_style_request(!place.path_style)
        .with_region(&place.region)
        .with_bucket_name(&place.bucket)
        .with_allow_http(true)
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig {
            backoff: BackoffConfig {
                init_backoff,
                max_backoff,
                base: 2.,
            },
            max_retries: TRIES,
            retry_timeout: PATIENCE,
        })
        .with_http_connector(client.clone())
        .build();
    Ok(Bucket {
        store: built.context("invalid S3 endpoint or bucket settings")?,
        client,
        url,
    })
}

/// Retries one part of a multipart upload after all of its ordinary request retries have failed.
#[derive(Debug)]
pub struct Patient;

#[async_trait]
impl RetryPolicy for Patient {
    async fn retry(&self, context: RetryContext) -> bool {
        let again = match context.failure {
            // Amazon S3 returns 400 for a stalled connection, but also for many permanent errors,
            // so retry only once.
            RetryFailure::Status(StatusCode::BAD_REQUEST) => context.attempt == 1,
            RetryFailure::Status(status) => {
                let passes = [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT];
                (status.is_server_error() || passes.contains(&status)) && context.attempt < MORE
            }
            _ => context.attempt < MORE,
        };
        if again {
            tokio::time::sleep(PAUSE).await;
        }
        again
    }
}
