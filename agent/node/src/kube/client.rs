//! A minimal HTTP client for one Kubernetes API server, with only the requests that the agent
//! needs.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use http::header::{ACCEPT, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};

use super::connector::{Connector, Sender};
use super::error::Error;

/// The timeout for a request.
const ANSWER: Duration = Duration::from_secs(30);

/// How long the API server is asked to keep a watch open (`timeoutSeconds`).
const WATCH: Duration = Duration::from_secs(290);

/// How long after [`WATCH_DURATION`] the client waits for the API server to close the watch.
const LATE: Duration = Duration::from_secs(30);

/// How long an idle connection is reused. The API server closes connections after 90 s of
/// inactivity.
const IDLE: Duration = Duration::from_secs(60);

/// The size of the connection pool, which matches the number of concurrent requests in a reconcile
/// pass.
const MOST_IDLE: usize = 4;

/// An HTTP client for one API server. It keeps idle connections for reuse.
#[derive(Clone)]
pub struct KubeClient(Arc<Inner>);

struct Inner {
    connector: Connector,
    idle: Mutex<Vec<(Instant, Sender)>>,
}

/// The type of a PATCH request, which selects its content type.
#[derive(Debug, Clone, Copy)]
pub enum Patch {
    /// Server-side apply.
    Apply,
    /// A JSON merge patch.
    Merge,
}

/// One event from a Kubernetes watch.
#[derive(Debug, Deserialize)]
pub struct WatchEvent<T> {
    /// The event type: `ADDED`, `MODIFIED`, `DELETED`, or a type that is not a change, such as
    /// `BOOKMARK`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The object's state after the change.
    pub object: T,
}

#[derive(Deserialize)]
struct Refusal {
    message: String,
    #[serde(default)]
    details: Details,
}

#[derive(Deserialize, Default)]
struct Details {
    #[serde(default)]
    causes: Vec<Cause>,
}

#[derive(Deserialize)]
struct Cause {
    #[serde(default)]
    message: String,
}

/// The start of a `Status` response. A created object does not parse as this, because its `status`
/// is absent or not a string.
#[derive(Deserialize)]
struct StatusHead {
    status: String,
    #[serde(default)]
    code: u16,
}

impl KubeClient {
    /// Creates a client. It does not connect until the first request.
    pub fn new(connector: Connector) -> Self {
        let idle = Mutex::default();
        Self(Arc::new(Inner { connector, idle }))
    }

    /// Sends a GET request and parses the JSON response.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        parsed(&self.ask(Method::GET, path, None).await?)
    }

    /// Sends a GET request and checks only that the status is successful.
    pub async fn check(&self, path: &str) -> Result<(), Error> {
        self.ask(Method::GET, path, None).await.map(drop)
    }

    /// Sends a PATCH request of the given type.
    pub async fn patch(&self, path: &str, patch: Patch, body: &Value) -> Result<(), Error> {
        let kind = match patch {
            Patch::Apply => "application/apply-patch+yaml",
            Patch::Merge => "application/merge-patch+json",
        };
        let asked = self.ask(Method::PATCH, path, Some((kind, body)));
        asked.await.map(drop)
    }

    /// Sends a POST request to create an object.
    pub async fn post(&self, path: &str, body: &Value) -> Result<(), Error> {
        let asked = self.ask(Method::POST, path, Some(("application/json", body)));
        let answer = asked.await?;
        // An eviction of a pod with two PodDisruptionBudgets returns 201 Created, and reports the
        // failure only in the body.
        match serde_json::from_slice::<StatusHead>(&answer) {
            Ok(StatusHead { status, code }) if status == "Failure" => Err(refusal(code, &answer)),
            _ => Ok(()),
        }
    }

    /// Sends a DELETE request for the object at `path`.
    pub async fn delete(&self, path: &str) -> Result<(), Error> {
        self.ask(Method::DELETE, path, None).await.map(drop)
    }

    /// Sends a DELETE request with `DeleteOptions`, such as preconditions.
    pub async fn delete_if(&self, path: &str, options: &Value) -> Result<(), Error> {
        let asked = self.ask(Method::DELETE, path, Some(("application/json", options)));
        asked.await.map(drop)
    }

    /// Streams the changes to a collection since resource version `version`, until the API server
    /// or the connection ends the watch. `list` may include a query.
    pub async fn watch<T: DeserializeOwned>(
        &self,
        list: &str,
        version: &str,
    ) -> Result<impl Stream<Item = WatchEvent<T>> + use<T>, Error> {
        let seconds = WATCH.as_secs();
        let more = if list.contains('?') { '&' } else { '?' };
        let path =
            format!("{list}{more}watch=true&resourceVersion={version}&timeoutSeconds={seconds}");
        let until = Instant::now() + WATCH + LATE;
        let asked = self.send(self.request(Method::GET, &path, None)?);
        let (sender, answer) = timeout(ANSWER, asked).await.map_err(slow)??;
        if !answer.status().is_success() {
            let code = answer.status().as_u16();
            let body = timeout(ANSWER, answer.into_body().collect());
            let body = body.await.map_err(slow)??.to_bytes();
            return Err(refusal(code, &body));
        }
        let lines = Lines {
            body: answer.into_body(),
            read: Vec::new(),
            until,
            _sender: sender,
        };
        Ok(futures_util::stream::unfold(lines, async |mut lines| {
            let event = serde_json::from_slice(&lines.next().await?).ok()?;
            Some((event, lines))
        }))
    }

    async fn ask(
        &self,
        method: Method,
        path: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<Bytes, Error> {
        let request = self.request(method, path, body)?;
        let asked = async {
            let (sender, answer) = self.send(request).await?;
            let code = answer.status();
            let body = answer.into_body().collect().await?.to_bytes();
            self.keep(sender);
            if code.is_success() {
                Ok(body)
            } else {
                Err(refusal(code.as_u16(), &body))
            }
        };
        timeout(ANSWER, asked).await.map_err(slow)?
    }

    fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<Request<Full<Bytes>>, Error> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, self.0.connector.authority())
            .header(USER_AGENT, concat!("machined/", env!("CARGO_PKG_VERSION")))
            .header(ACCEPT, "application/json");
        let mut bytes = Bytes::new();
        if let Some((kind, body)) = body {
            request = request.header(CONTENT_TYPE, kind);
            bytes = body.to_string().into();
        }
        request
            .body(Full::new(bytes))
            .map_err(|e| Error::Unreadable(e.to_string()))
    }

    // Sends on a pooled connection, or on a new one if the API server has closed them all. Every
    // request of this client is safe to send twice.
    async fn send(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<(Sender, Response<Incoming>), Error> {
        while let Some(mut sender) = self.kept() {
            if sender.ready().await.is_ok()
                && let Ok(answer) = sender.send_request(request.clone()).await
            {
                return Ok((sender, answer));
            }
        }
        let mut sender = self.0.connector.open().await?;
        let answer = sender.send_request(request).await?;
        Ok((sender, answer))
    }

    fn kept(&self) -> Option<Sender> {
        let mut idle = self.0.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|(since, sender)| since.elapsed() < IDLE && !sender.is_closed());
        idle.pop().map(|(_, sender)| sender)
    }

    fn keep(&self, sender: Sender) {
        let mut idle = self.0.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < MOST_IDLE {
            idle.push((Instant::now(), sender));
        }
    }
}

/// Reads a streamed response body line by line.
struct Lines {
    body: Incoming,
    read: Vec<u8>,
    until: Instant,
    /// Held only to keep the connection open.
    _sender: Sender,
}

impl Lines {
    async fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                let rest = self.read.split_off(end + 1);
                return Some(std::mem::replace(&mut self.read, rest));
            }
            let frame = timeout_at(self.until, self.body.frame()).await;
            if let Ok(more) = frame.ok()??.ok()?.into_data() {
                self.read.extend_from_slice(&more);
            }
        }
    }
}

fn slow(_: tokio::time::error::Elapsed) -> Error {
    Error::Slow(ANSWER.as_secs())
}

fn parsed<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|e| Error::Unreadable(e.to_string()))
}

// The body can be plain text, as from `/readyz` or from a proxy in front of the API server.
fn refusal(code: u16, body: &[u8]) -> Error {
    let status = serde_json::from_slice(body).map(|status: Refusal| {
        // Only the causes name the PodDisruptionBudget that blocks an eviction.
        let causes = status.details.causes.iter();
        let causes = causes.filter(|cause| code == 429 && !cause.message.is_empty());
        causes.fold(status.message, |said, cause| {
            format!("{said} {}", cause.message)
        })
    });
    let message = status.unwrap_or_else(|_| String::from_utf8_lossy(body).into_owned());
    Error::Refused { code, message }
}

/// Percent-encodes text for use as a path segment or a query value.
pub fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b':' => {
                out.push(char::from(byte));
            }
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

#[cfg(test)]
mod tests;
