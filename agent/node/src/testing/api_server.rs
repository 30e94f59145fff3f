//! A mock Kubernetes API server whose responses come from the test. It serves real TLS and HTTP on
//! loopback and requires a client certificate.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use machine_pki::{CaKind, CertificateAuthority, IssuedCertificate, LeafCertificateSpec, TlsUsage};
use rustls::crypto::aws_lc_rs;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinHandle};
use tokio_rustls::TlsAcceptor;

use crate::kube::{ApiServerConnector, ClientIdentity, KubeClient};

type Body = BoxStream<'static, Result<Frame<Bytes>, Infallible>>;

/// A request that the mock server received.
pub struct ReceivedRequest {
    pub method: String,
    /// The path, including the query string.
    pub path: String,
    pub content_type: String,
    pub body: Bytes,
}

/// An HTTP status and a body stream, whose chunks may be delayed.
pub type StreamedResponse = (u16, BoxStream<'static, Bytes>);

/// A running mock API server. It stops on drop.
pub struct ApiServer {
    port: u16,
    ca: CertificateAuthority,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

impl ApiServer {
    /// Starts a server that responds to each request with the status and JSON from `handler`.
    pub async fn start(
        handler: impl Fn(&ReceivedRequest) -> (u16, Value) + Send + Sync + 'static,
    ) -> Self {
        Self::start_with(move |received| json_response(handler(received))).await
    }

    /// Starts an admission webhook, which needs no client certificate. Returns the server and its `clientConfig`.
    pub async fn webhook(
        handler: impl Fn(&ReceivedRequest) -> Value + Send + Sync + 'static,
    ) -> (Self, Value) {
        let server = Self::listen(
            move |received| json_response((200, handler(received))),
            false,
        )
        .await;
        let ca = data_encoding::BASE64.encode(server.ca.certificate_pem().as_bytes());
        let config = serde_json::json!({"url": format!("https://127.0.0.1:{}/", server.port), "caBundle": ca});
        (server, config)
    }

    /// Like [`Self::start`], but with streamed response bodies.
    pub async fn start_with(
        handler: impl Fn(&ReceivedRequest) -> StreamedResponse + Send + Sync + 'static,
    ) -> Self {
        Self::listen(handler, true).await
    }

    async fn listen(
        handler: impl Fn(&ReceivedRequest) -> StreamedResponse + Send + Sync + 'static,
        client_auth: bool,
    ) -> Self {
        let ca = CertificateAuthority::generate(CaKind::Kubernetes, SystemTime::now()).unwrap();
        let acceptor = acceptor(&ca, client_auth);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = Arc::new(Shared {
            handler: Box::new(handler),
            requests: Mutex::default(),
            running: Mutex::default(),
        });
        let serving = Arc::clone(&shared);
        let task = tokio::spawn(async move {
            loop {
                let (tcp, _) = listener.accept().await.unwrap();
                let connection = tokio::spawn(serve(acceptor.clone(), tcp, Arc::clone(&serving)));
                serving
                    .running
                    .lock()
                    .unwrap()
                    .push(connection.abort_handle());
            }
        });
        Self {
            port,
            ca,
            shared,
            task,
        }
    }

    /// Returns a client with a certificate that the server accepts.
    pub fn client(&self) -> KubeClient {
        let issued = issue_certificate(&self.ca, TlsUsage::Client);
        self.client_with(Some(&ClientIdentity {
            certificate: issued.certificate_pem,
            key: issued.key,
        }))
    }

    /// Returns a client that trusts this server's CA but connects to `port`. It has no client
    /// certificate.
    pub fn client_at(&self, port: u16) -> KubeClient {
        let connector = ApiServerConnector::new("127.0.0.1", port, self.ca.certificate_pem(), None);
        KubeClient::new(connector.unwrap())
    }

    /// Returns a client that presents `identity`.
    pub fn client_with(&self, identity: Option<&ClientIdentity>) -> KubeClient {
        KubeClient::new(
            ApiServerConnector::new("127.0.0.1", self.port, self.ca.certificate_pem(), identity)
                .unwrap(),
        )
    }

    /// Returns the method and path of each request so far, in order and without query strings.
    pub fn requests(&self) -> Vec<String> {
        self.shared.requests.lock().unwrap().clone()
    }

    /// Returns the number of connections accepted so far.
    pub fn connections(&self) -> usize {
        self.shared.running.lock().unwrap().len()
    }

    /// Closes all open connections. The server keeps listening.
    pub fn hang_up(&self) {
        for connection in self.shared.running.lock().unwrap().iter() {
            connection.abort();
        }
    }

    /// Stops listening and closes all connections.
    pub fn stop(&self) {
        self.task.abort();
        self.hang_up();
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Shared {
    handler: Box<dyn Fn(&ReceivedRequest) -> StreamedResponse + Send + Sync>,
    requests: Mutex<Vec<String>>,
    /// One handle for every connection accepted so far, including closed connections.
    running: Mutex<Vec<AbortHandle>>,
}

async fn serve(acceptor: TlsAcceptor, tcp: TcpStream, shared: Arc<Shared>) {
    let Ok(stream) = acceptor.accept(tcp).await else {
        return;
    };
    let service = service_fn(move |request: Request<Incoming>| {
        let shared = Arc::clone(&shared);
        async move { Ok::<_, Infallible>(shared.respond(request).await) }
    });
    let _ = http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

impl Shared {
    async fn respond(&self, request: Request<Incoming>) -> Response<StreamBody<Body>> {
        let (head, body) = request.into_parts();
        let content_type = head.headers.get(CONTENT_TYPE);
        let received = ReceivedRequest {
            method: head.method.to_string(),
            path: head.uri.path_and_query().unwrap().to_string(),
            content_type: content_type
                .map_or("", |content_type| content_type.to_str().unwrap())
                .to_owned(),
            body: body.collect().await.unwrap().to_bytes(),
        };
        let line = format!("{} {}", head.method, head.uri.path());
        self.requests.lock().unwrap().push(line);
        let (code, parts) = (self.handler)(&received);
        let parts = parts.map(|part| Ok(Frame::data(part))).boxed();
        let mut response = Response::new(StreamBody::new(parts));
        response
            .headers_mut()
            .insert(CONTENT_TYPE, "application/json".parse().unwrap());
        *response.status_mut() = code.try_into().unwrap();
        response
    }
}

fn json_response((code, value): (u16, Value)) -> StreamedResponse {
    let body = Bytes::from(value.to_string());
    (code, futures_util::stream::iter([body]).boxed())
}

fn acceptor(ca: &CertificateAuthority, client_auth: bool) -> TlsAcceptor {
    let leaf = issue_certificate(ca, TlsUsage::Server);
    let certificates = |pem: &str| -> Vec<_> {
        let all = CertificateDer::pem_slice_iter(pem.as_bytes());
        all.collect::<Result<_, _>>().unwrap()
    };
    let key = PrivateKeyDer::from_pem_slice(leaf.key.expose().as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(ca.certificate_pem()));
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = if client_auth {
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .build()
            .unwrap()
    } else {
        WebPkiClientVerifier::no_client_auth()
    };
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(certificates(&leaf.certificate_pem), key)
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

fn issue_certificate(ca: &CertificateAuthority, usage: TlsUsage) -> IssuedCertificate {
    let request = LeafCertificateSpec {
        common_name: "test".to_owned(),
        organizations: Vec::new(),
        usage,
        dns: [].into(),
        ips: [std::net::Ipv4Addr::LOCALHOST.into()].into(),
        lifetime: Duration::from_secs(3600),
    };
    ca.issue(&request, SystemTime::now()).unwrap()
}
