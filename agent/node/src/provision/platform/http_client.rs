//! A plain HTTP client for metadata services. It uses no DNS, no proxy and no redirects.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use zeroize::Zeroizing;

use super::error::MetadataError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MAX_DOCUMENT_BYTES: usize = 1 << 20;

/// A metadata document, which may contain secrets.
pub(super) type Document = Zeroizing<Vec<u8>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BaseUrl {
    pub address: SocketAddr,
    /// Empty, or a path with a leading and no trailing slash.
    prefix: String,
}

impl BaseUrl {
    /// Parses `http://IP[:PORT][/PREFIX]`.
    pub fn parse(text: &str) -> Option<Self> {
        let rest = text.strip_prefix("http://")?;
        let (host, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let address: SocketAddr = host
            .parse()
            .or_else(|_| format!("{host}:80").parse())
            .ok()?;
        let is_plain = prefix
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte));
        let prefix = prefix.trim_end_matches('/').to_owned();
        is_plain.then_some(Self { address, prefix })
    }

    pub fn client<'a>(&'a self, headers: &'a [(&'a str, &'a str)]) -> MetadataClient<'a> {
        MetadataClient { url: self, headers }
    }
}

/// Sends requests with a fixed set of headers.
pub(super) struct MetadataClient<'a> {
    url: &'a BaseUrl,
    headers: &'a [(&'a str, &'a str)],
}

impl MetadataClient<'_> {
    pub async fn get(&self, path: &'static str) -> Result<Document, MetadataError> {
        self.send(Method::GET, path, String::new()).await
    }

    /// Returns `None` if the document does not exist.
    pub async fn get_optional(
        &self,
        path: &'static str,
    ) -> Result<Option<Document>, MetadataError> {
        match self.get(path).await {
            Err(MetadataError::Status { status: 404, .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    pub async fn get_text(&self, path: &'static str) -> Result<String, MetadataError> {
        Ok(trimmed_text(&self.get(path).await?))
    }

    /// Returns an empty string if the document does not exist.
    pub async fn get_optional_text(&self, path: &'static str) -> Result<String, MetadataError> {
        Ok(trimmed_text(
            &self.get_optional(path).await?.unwrap_or_default(),
        ))
    }

    pub async fn send(
        &self,
        method: Method,
        path: &'static str,
        body: String,
    ) -> Result<Document, MetadataError> {
        let BaseUrl { address, prefix } = self.url;
        let host = address.to_string();
        let mut request = Request::builder()
            .uri(format!("{prefix}/{path}"))
            .header(header::HOST, host.strip_suffix(":80").unwrap_or(&host));
        if method != Method::GET {
            request = request.header(header::CONTENT_LENGTH, body.len());
        }
        for (name, value) in self.headers {
            request = request.header(*name, *value);
        }
        // AWS's token is the only part of a request's head that comes from outside.
        let request = request
            .method(method)
            .body(Full::new(Bytes::from(body)))
            .map_err(|_| MetadataError::Invalid("session token"))?;
        tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(exchange(*address, request, path)))
            .await
            .map_err(|_| MetadataError::Unreachable(*address))?
    }
}

pub(super) fn trimmed_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

async fn exchange(
    address: SocketAddr,
    request: Request<Full<Bytes>>,
    path: &'static str,
) -> Result<Document, MetadataError> {
    let no_response = || MetadataError::Unreachable(address);
    let stream = TcpStream::connect(address)
        .await
        .map_err(|_| no_response())?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|_| no_response())?;
    // Dropping the set closes the connection, also after a timeout.
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(connection);
    let response = sender
        .send_request(request)
        .await
        .map_err(|_| no_response())?;
    if response.status() == StatusCode::TOO_MANY_REQUESTS {
        return Err(MetadataError::Throttled);
    }
    if !response.status().is_success() {
        let status = response.status().as_u16();
        return Err(MetadataError::Status { status, path });
    }
    match Limited::new(response.into_body(), MAX_DOCUMENT_BYTES)
        .collect()
        .await
    {
        Ok(body) => Ok(Zeroizing::new(body.to_bytes().into())),
        Err(error) if error.is::<LengthLimitError>() => Err(MetadataError::ResponseTooLarge),
        Err(_) => Err(no_response()),
    }
}
