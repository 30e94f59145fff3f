//! A Kubernetes API client for untyped JSON objects.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use http::{Method, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use machine_cluster::survey::local_data::LocalData;
use machine_config::ClusterSecrets;
use machine_pki::{CaKind, Secret};
use rustls::ClientConfig;
use serde_json::Value;
use zeroize::Zeroizing;

use super::connection::{
    REQUEST_TIMEOUT, Server, issue_client_certificate, tls_config, transport_failure, within,
};
use super::credentials::Credentials;
use crate::failure::{Failure, FailureKind};

const SERVICE_HOST_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const PAGE_SIZE: usize = 250;
const MAX_RESPONSE_BYTES: usize = 128 << 20;

/// A client for one API server or endpoint. Each request uses a new connection.
#[derive(Clone)]
pub struct KubeClient {
    server: Server,
    server_name: Option<String>,
    ca_pem: String,
    tls: Arc<ClientConfig>,
    token: Option<Secret>,
    max_response_bytes: usize,
}

impl std::fmt::Debug for KubeClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KubeClient({})", self.url())
    }
}

impl KubeClient {
    /// Uses the server and the credentials of a kubeconfig's current context.
    pub fn from_kubeconfig(path: &Path) -> Result<Self, Failure> {
        let text = Secret::new(crate::files::read_text(path)?);
        let credentials = Credentials::parse(&text, path.parent().unwrap_or(path));
        credentials.and_then(Self::new).map_err(|failure| {
            Failure::usage(format!(
                "cannot use the kubeconfig {}: {}",
                path.display(),
                failure.message
            ))
            .with_next_step("use an administrator's kubeconfig, such as /etc/kubernetes/admin.conf")
        })
    }

    /// Authenticates as the pod's service account, at the address of the Service `kubernetes`.
    pub fn from_service_account() -> Result<Self, Failure> {
        let variable = |name| {
            std::env::var(name)
                .map_err(|_| Failure::usage(format!("{name} is not set, as it is in a pod")))
        };
        let (host, port) = (
            variable(SERVICE_HOST_VARIABLE)?,
            variable("KUBERNETES_SERVICE_PORT")?,
        );
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        let read = |name| {
            crate::files::read_text(&Path::new(SERVICE_ACCOUNT_DIR).join(name)).map_err(|failure| {
                failure.with_next_step("set automountServiceAccountToken: true in the pod")
            })
        };
        Self::new(Credentials {
            url: format!("https://{host}:{port}"),
            server_name: None,
            ca_pem: read("ca.crt")?,
            client: None,
            token: Some(Secret::new(read("token")?)),
        })
    }

    /// Whether this process has the environment of a pod.
    pub fn is_in_pod() -> bool {
        std::env::var_os(SERVICE_HOST_VARIABLE).is_some()
    }

    /// Authenticates as a cluster administrator, with a new certificate from the Kubernetes CA.
    pub fn from_secrets(secrets: &ClusterSecrets, url: &str) -> Result<Self, Failure> {
        let (ca_pem, client) =
            issue_client_certificate(secrets, CaKind::Kubernetes, Some("system:masters"))?;
        Self::new(Credentials {
            url: url.to_owned(),
            server_name: None,
            ca_pem,
            client: Some(client),
            token: None,
        })
    }

    fn new(credentials: Credentials) -> Result<Self, Failure> {
        Ok(Self {
            server: Server::parse(&credentials.url)?,
            tls: tls_config(&credentials.ca_pem, credentials.client.as_ref(), "http/1.1")?,
            server_name: credentials.server_name,
            ca_pem: credentials.ca_pem,
            token: credentials.token,
            max_response_bytes: MAX_RESPONSE_BYTES,
        })
    }

    /// Returns a client with the same credentials for another API server.
    pub fn at(&self, url: &str) -> Result<Self, Failure> {
        Ok(Self {
            server: Server::parse(url)?,
            server_name: None,
            ..self.clone()
        })
    }

    /// Requires this DNS name or IP address in the server's certificate.
    pub fn with_server_name(self, name: &str) -> Self {
        Self {
            server_name: Some(name.to_owned()),
            ..self
        }
    }

    /// Makes a request fail if its response is larger.
    pub fn with_response_limit(self, max_response_bytes: usize) -> Self {
        Self {
            max_response_bytes,
            ..self
        }
    }

    /// Returns a client for the same server that authenticates only with a bearer token.
    pub fn with_token(&self, token: Secret) -> Result<Self, Failure> {
        Ok(Self {
            tls: tls_config(&self.ca_pem, None, "http/1.1")?,
            token: Some(token),
            ..self.clone()
        })
    }

    pub fn url(&self) -> &str {
        &self.server.url
    }

    /// Returns the CA certificates that verify the server.
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// Reads an object. Returns `None` if it does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Value>, Failure> {
        match self.request(Method::GET, path, None).await? {
            (404, _) => Ok(None),
            response => self.require_success("read", path, response).map(Some),
        }
    }

    /// Reads all pages of a list. `path` may have a query.
    pub async fn list(&self, path: &str) -> Result<Vec<Value>, Failure> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let (mut items, mut position) = (Vec::new(), String::new());
        loop {
            let page = format!("{path}{separator}limit={PAGE_SIZE}{position}");
            let response = self.request(Method::GET, &page, None).await?;
            let mut page = self.require_success("list", path, response)?;
            match page.get_mut("items") {
                Some(Value::Array(found)) => items.append(found),
                Some(Value::Null) => {}
                _ => {
                    return Err(Failure::failed(format!(
                        "{} returned no list for {path}",
                        self.url()
                    )));
                }
            }
            match page["metadata"]["continue"].as_str() {
                None | Some("") => return Ok(items),
                // The token is URL-safe base64.
                Some(token) => position = format!("&continue={token}"),
            }
        }
    }

    /// Posts an object, and returns the server's response.
    pub async fn create(&self, path: &str, body: &Value) -> Result<Value, Failure> {
        let response = self.request(Method::POST, path, Some(body)).await?;
        self.require_success("create", path, response)
    }

    /// Applies a JSON merge patch.
    pub async fn patch(&self, path: &str, body: &Value) -> Result<(), Failure> {
        let response = self.request(Method::PATCH, path, Some(body)).await?;
        self.require_success("update", path, response).map(drop)
    }

    /// Deletes an object if it exists.
    pub async fn delete(&self, path: &str) -> Result<(), Failure> {
        match self.request(Method::DELETE, path, None).await? {
            (404, _) => Ok(()),
            response => self.require_success("delete", path, response).map(drop),
        }
    }

    /// Returns the status and the body of any response. A body that is not JSON becomes a string.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(u16, Value), Failure> {
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let mut request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, self.server.authority.as_str())
            .header(header::USER_AGENT, "machinectl")
            .header(header::ACCEPT, "application/json, */*")
            .header(header::CONTENT_TYPE, content_type);
        if let Some(token) = &self.token {
            let value = Zeroizing::new(format!("Bearer {}", token.expose()));
            request = request.header(header::AUTHORIZATION, value.as_str());
        }
        let body = Bytes::from(body.map(Value::to_string).unwrap_or_default());
        let request = request.body(Full::new(body)).map_err(|error| {
            Failure::failed(format!("cannot build the request for {path}: {error}"))
        })?;
        within(REQUEST_TIMEOUT, self.url(), Box::pin(self.send(request))).await?
    }

    async fn send(&self, request: http::Request<Full<Bytes>>) -> Result<(u16, Value), Failure> {
        let name = match &self.server_name {
            Some(name) => name.as_str(),
            // Every API server's certificate has this name, but not every address of its machine.
            None if self.server.host.parse::<IpAddr>().is_ok() => "kubernetes",
            None => self.server.host.as_str(),
        };
        let broken = |error: hyper::Error| transport_failure(self.url(), &error);
        let stream = self.server.connect(&self.tls, name).await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake::<_, Full<Bytes>>(stream)
                .await
                .map_err(broken)?;
        // The task ends with the sender, which also receives any connection error.
        tokio::spawn(connection);
        let response = sender.send_request(request).await.map_err(broken)?;
        let status = response.status().as_u16();
        let body = Limited::new(response.into_body(), self.max_response_bytes)
            .collect()
            .await;
        let body = body
            .map_err(|error| transport_failure(self.url(), &*error))?
            .to_bytes();
        let value = serde_json::from_slice(&body)
            .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&body).into_owned()));
        Ok((status, value))
    }

    fn require_success(
        &self,
        verb: &str,
        path: &str,
        (status, body): (u16, Value),
    ) -> Result<Value, Failure> {
        let kind = match status {
            200..=299 => return Ok(body),
            401 | 403 => FailureKind::NotPermitted,
            _ => FailureKind::Failed,
        };
        let reason = body["message"]
            .as_str()
            .or(body.as_str())
            .unwrap_or_default();
        Err(Failure::new(
            kind,
            format!(
                "cannot {verb} {}{path}: HTTP {status}: {reason:.500}",
                self.url()
            ),
        ))
    }
}

/// Queries the cluster for everything that exists only on the named node.
pub async fn local_data(kube: &KubeClient, node: &str) -> Result<LocalData, Failure> {
    let nodes = kube.list("/api/v1/nodes").await?;
    let volumes = kube.list("/api/v1/persistentvolumes").await?;
    let pods = kube.pods_on(node).await?;
    Ok(LocalData::find(node, &nodes, &volumes, &pods))
}

impl KubeClient {
    /// Lists a node's pods in all namespaces.
    pub async fn pods_on(&self, node: &str) -> Result<Vec<Value>, Failure> {
        self.list(&format!(
            "/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"
        ))
        .await
    }
}
