//! A connection to one machine's API.
//!
//! The connection is never reopened automatically, because an enrolment proof is bound to its TLS
//! session. Connecting explicitly also lets a failed handshake be reported as such, rather than as
//! a generic transport error.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper_util::rt::TokioIo;
use machine_pki::CertificateFacts;
use machined_proto::MESSAGE_LIMIT;
use machined_proto::v1::enrolment_service_client::EnrolmentServiceClient;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use machined_proto::v1::rollout_service_client::RolloutServiceClient;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt;

use crate::context::Context;
use crate::explain;
use crate::failure::Failure;
use crate::target::Target;
use crate::tls::{self, Names};
use crate::tls_error::{Noted, Notes};

/// The maximum size of a metrics response. etcd's metrics are a few hundred KiB.
const LARGEST_TEXT: usize = 8 << 20;

/// The timeouts for connecting to a machine and for API calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The timeout for the TCP connection and the TLS handshake together.
    pub connect: Duration,
    /// The timeout for one API call, or for the first message of a stream.
    pub call: Duration,
}

/// An open TLS connection to one machine's API.
#[derive(Debug)]
pub struct Link {
    target: Target,
    channel: Channel,
    /// The parsed fields of the machine's server certificate.
    pub peer: Option<CertificateFacts>,
    exporter: [u8; 32],
    notes: Arc<Notes>,
    limits: Limits,
}

/// Connects with the context's client certificate, and verifies the machine's certificate against
/// the machine CA.
pub async fn connect(
    target: &Target,
    context: &Context,
    names: Names,
    limits: Limits,
) -> Result<Link, Failure> {
    explain::own_certificate(context)?;
    open(target, tls::with_authority(context, names)?, limits).await
}

/// Connects without verifying the machine's certificate, for enrolment by code. See the `enrol`
/// module.
pub async fn connect_unproven(target: &Target, limits: Limits) -> Result<Link, Failure> {
    open(target, tls::with_code()?, limits).await
}

async fn open(target: &Target, config: ClientConfig, limits: Limits) -> Result<Link, Failure> {
    match tokio::time::timeout(limits.connect, handshake(target, config)).await {
        Ok(stream) => wrap(target, stream?, limits).await,
        Err(_) => Err(explain::no_answer(target, limits.connect)),
    }
}

/// Opens a TCP connection, and retries once if the host is unreachable.
///
/// The kernel sends three ARP requests a second apart, then fails every connection that is waiting
/// for that address. A connection may have joined a lookup that another process started before the
/// machine was up; only the retry gets a lookup of its own.
async fn reach(target: &Target) -> io::Result<TcpStream> {
    let address = (target.host.as_str(), target.port);
    match TcpStream::connect(address).await {
        Err(error) if error.kind() == io::ErrorKind::HostUnreachable => {
            TcpStream::connect(address).await
        }
        reached => reached,
    }
}

async fn handshake(target: &Target, config: ClientConfig) -> Result<TlsStream<TcpStream>, Failure> {
    let tcp = reach(target)
        .await
        .map_err(|error| explain::tcp(target, &error))?;
    // A call is one small packet, so Nagle's algorithm would only add latency.
    tcp.set_nodelay(true)
        .map_err(|error| explain::tcp(target, &error))?;
    let name = ServerName::try_from(target.server_name().to_owned())
        .map_err(|_| Failure::usage(format!("{} is not a valid TLS server name", target.server_name())))?;
    TlsConnector::from(Arc::new(config))
        .connect(name, tcp)
        .await
        .map_err(|error| explain::handshake(target, &error))
}

async fn wrap(
    target: &Target,
    stream: TlsStream<TcpStream>,
    limits: Limits,
) -> Result<Link, Failure> {
    let (_, session) = stream.get_ref();
    let exporter = session
        .export_keying_material([0_u8; 32], tls::EXPORTER_LABEL, None)
        .map_err(|error| Failure::failed(format!("{target}: cannot export keying material from the TLS session: {error}")))?;
    let peer = session
        .peer_certificates()
        .and_then(|chain| chain.first())
        .and_then(|leaf| machine_pki::inspect(&explain::pem(leaf)).ok());
    let notes = Arc::new(Notes::default());
    let once = Mutex::new(Some(TokioIo::new(Noted::new(stream, notes.clone()))));
    let connector = tower::service_fn(move |_: http::Uri| {
        let stream = once.lock().ok().and_then(|mut once| once.take());
        async move { stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)) }
    });
    let channel = Endpoint::from_static("http://machine")
        .user_agent(concat!("machinectl/", env!("CARGO_PKG_VERSION")))
        .map_err(|error| explain::transport(target, &error, &notes))?
        // Without keepalives, a call would wait forever on a connection that the network has
        // silently dropped.
        .http2_keep_alive_interval(Duration::from_secs(10))
        .keep_alive_timeout(Duration::from_secs(20))
        .keep_alive_while_idle(true)
        .connect_with_connector(connector)
        .await
        .map_err(|error| explain::transport(target, &error, &notes))?;
    Ok(Link {
        target: target.clone(),
        channel,
        peer,
        exporter,
        notes,
        limits,
    })
}

impl Link {
    /// Returns the name and address of the connected machine.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the keying material exported from this TLS session, which binds an enrolment proof
    /// to the connection.
    pub fn exporter(&self) -> &[u8; 32] {
        &self.exporter
    }

    /// Whether the machine's certificate shows that it is waiting for its first config.
    pub fn awaits_enrolment(&self) -> bool {
        self.peer_is("machined:enrolment")
    }

    /// Whether the machine's certificate shows that it has a config.
    pub fn is_configured(&self) -> bool {
        self.peer_is("machined:node")
    }

    fn peer_is(&self, organization: &str) -> bool {
        self.peer
            .as_ref()
            .is_some_and(|peer| peer.organizations.iter().any(|o| o == organization))
    }

    /// Returns a gRPC client for the main API, which a configured machine serves.
    pub fn machine(&self) -> MachineServiceClient<Channel> {
        MachineServiceClient::new(self.channel.clone())
            .max_decoding_message_size(MESSAGE_LIMIT)
            .max_encoding_message_size(MESSAGE_LIMIT)
    }

    /// Returns a gRPC client for the cluster's rollout service.
    pub fn rollouts(&self) -> RolloutServiceClient<Channel> {
        RolloutServiceClient::new(self.channel.clone())
    }

    /// Returns a gRPC client for the enrolment service, which a machine without a config serves.
    pub fn enrolment(&self) -> EnrolmentServiceClient<Channel> {
        EnrolmentServiceClient::new(self.channel.clone())
            .max_decoding_message_size(MESSAGE_LIMIT)
            .max_encoding_message_size(MESSAGE_LIMIT)
    }

    /// Awaits a gRPC response with the call timeout. `operation` names the call in error messages.
    pub async fn call<T>(
        &self,
        verb: &str,
        answer: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, Failure> {
        let answer = async {
            let answer = answer.await.map_err(|status| self.told(verb, &status))?;
            Ok(answer.into_inner())
        };
        self.in_time(verb, answer).await
    }

    /// Runs `work`, which may consist of several API calls, within a single call timeout.
    pub async fn in_time<T>(
        &self,
        verb: &str,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        match tokio::time::timeout(self.limits.call, work).await {
            Ok(result) => result,
            Err(_) => Err(explain::call_too_long(&self.target, verb, self.limits.call)),
        }
    }

    /// Fetches `path` from the machine with a plain HTTP GET and returns the body. Used for
    /// metrics.
    pub async fn text(&self, path: &str) -> Result<String, Failure> {
        let target = self.target.label();
        let failed = |why: String| Failure::failed(format!("{target}: cannot fetch {path}: {why}"));
        let request = http::Request::get(format!("http://machine{path}"))
            .body(tonic::body::Body::empty())
            .map_err(|error| failed(error.to_string()))?;
        let asked = async {
            let answer = self.channel.clone().oneshot(request).await;
            let answer =
                answer.map_err(|error| explain::transport(&self.target, &error, &self.notes))?;
            // An agent that does not know the path treats the request as a gRPC call.
            if answer.headers().contains_key("grpc-status") {
                return Err(failed("the machine's agent does not serve this path".to_owned()));
            }
            let status = answer.status();
            let body = Limited::new(answer.into_body(), LARGEST_TEXT)
                .collect()
                .await;
            let body = body.map_err(|error| failed(error.to_string()))?.to_bytes();
            let text = String::from_utf8_lossy(&body).into_owned();
            if status.is_success() {
                Ok(text)
            } else {
                Err(failed(format!("{status}: {}", text.trim())))
            }
        };
        self.in_time(path, asked).await
    }

    /// Converts the gRPC status of a failed call into an error for the user.
    pub fn told(&self, verb: &str, status: &tonic::Status) -> Failure {
        explain::status(&self.target, verb, status, &self.notes)
    }
}
