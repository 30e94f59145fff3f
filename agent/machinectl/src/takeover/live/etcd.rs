//! A read-only etcd client. Only the agent changes etcd's membership. The messages declare the
//! fields of etcd's `rpc.proto` that are used.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::try_join_all;
use http::uri::PathAndQuery;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use machine_cluster::kube_objects::{items, text};
use machine_config::ClusterSecrets;
use machine_pki::{CaKind, IssuedCertificate};
use machine_plan::etcd::snapshot::SnapshotChecksumVerifier;
use prost::Message;
use rustls::ClientConfig;
use serde_json::Value;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::failure::Failure;
use crate::files::AtomicFile;
use crate::kube_api::connection::{
    REQUEST_TIMEOUT, Server, issue_client_certificate, tls_config, transport_failure, within,
};

const RANGE: &str = "/etcdserverpb.KV/Range";

const KEYS_PER_PAGE: i64 = 2000;
const MAX_DEBUG_VARS_BYTES: usize = 1 << 20;

/// The credentials for an etcd cluster. Each call names the member's client URL.
#[derive(Clone)]
pub struct EtcdClient {
    tls: Arc<ClientConfig>,
    http1_tls: Arc<ClientConfig>,
}

impl std::fmt::Debug for EtcdClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EtcdClient")
    }
}

impl EtcdClient {
    /// Uses the credentials for an external etcd if there are any, or else the etcd CA.
    pub fn from_secrets(secrets: &ClusterSecrets) -> Result<Self, Failure> {
        let (ca, client) = match &secrets.external_etcd {
            Some(external) => (
                external.ca.clone(),
                IssuedCertificate {
                    certificate_pem: external.certificate.clone(),
                    key: external.key.clone(),
                },
            ),
            None => issue_client_certificate(secrets, CaKind::Etcd, None)?,
        };
        Ok(Self {
            tls: tls_config(&ca, Some(&client), "h2")?,
            http1_tls: tls_config(&ca, Some(&client), "http/1.1")?,
        })
    }

    /// Lists the members. The call fails if the cluster has no quorum.
    pub async fn members(&self, url: &str) -> Result<Vec<EtcdMember>, Failure> {
        let request = MemberListRequest { linearizable: true };
        let response: MemberListResponse = self
            .call(url, "/etcdserverpb.Cluster/MemberList", request)
            .await?;
        Ok(response.members)
    }

    pub async fn status(&self, url: &str) -> Result<EtcdStatus, Failure> {
        self.call(url, "/etcdserverpb.Maintenance/Status", ()).await
    }

    /// Describes the cluster's active alarms.
    pub async fn alarms(&self, url: &str) -> Result<Vec<String>, Failure> {
        let response: AlarmResponse = self
            .call(url, "/etcdserverpb.Maintenance/Alarm", ())
            .await?;
        let describe = |alarm: &Alarm| {
            let kind = match alarm.kind {
                1 => "NOSPACE",
                2 => "CORRUPT",
                _ => "UNKNOWN",
            };
            format!("{kind} on member {:x}", alarm.member)
        };
        Ok(response.alarms.iter().map(describe).collect())
    }

    /// Whether etcd's own authentication denies this client's reads. Unlike the call `AuthStatus`,
    /// a read adds no entry to the Raft log.
    pub async fn denies_reads(&self, url: &str) -> Result<bool, Failure> {
        let request = RangeRequest {
            key: b"/machined".to_vec(),
            ..RangeRequest::default()
        };
        let response: Result<RangeResponse, Status> = self.send(url, RANGE, request).await?;
        // InvalidArgument reports a missing user name.
        let denials = [Code::PermissionDenied, Code::InvalidArgument];
        Ok(response.is_err_and(|status| denials.contains(&status.code())))
    }

    /// Returns the first key that does not sort before `start`.
    pub async fn first_key_from(
        &self,
        url: &str,
        start: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let request = RangeRequest {
            key: start,
            range_end: vec![0],
            limit: 1,
            keys_only: true,
        };
        let entries = self.range(url, request).await?.entries;
        Ok(entries.into_iter().next().map(|entry| entry.key))
    }

    /// Reads a member's command line from `/debug/vars`.
    pub async fn command_line(&self, url: &str) -> Result<Vec<String>, Failure> {
        let server = Server::parse(url)?;
        let stream = server.connect(&self.http1_tls, &server.host).await?;
        let exchange = async {
            let request = http::Request::get("/debug/vars")
                .header(http::header::HOST, server.authority.as_str())
                .body(Empty::<Bytes>::new())?;
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
            // The task ends with the sender, which also receives any connection error.
            tokio::spawn(connection);
            let body = sender.send_request(request).await?.into_body();
            let body = Limited::new(body, MAX_DEBUG_VARS_BYTES).collect().await?;
            let variables = serde_json::from_slice::<Value>(&body.to_bytes())?;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(variables)
        };
        let variables = within(REQUEST_TIMEOUT, url, Box::pin(exchange))
            .await?
            .map_err(|error| transport_failure(url, &*error))?;
        let words = items(&variables["cmdline"]);
        Ok(words.map(|word| text(word).to_owned()).collect())
    }

    /// Reads the `count` oldest and `count` newest entries below `directory`, which has no trailing
    /// slash. Returns the entries in the order of their last change.
    pub async fn oldest_and_newest(
        &self,
        url: &str,
        directory: &str,
        count: usize,
    ) -> Result<Vec<EtcdEntry>, Failure> {
        // To sort a range, etcd would load all its values into memory.
        let mut keys: Vec<EtcdEntry> = Vec::new();
        loop {
            let request = RangeRequest {
                key: match keys.last() {
                    Some(last) => last.key.iter().copied().chain([0]).collect(),
                    None => format!("{directory}/").into_bytes(),
                },
                // The digit 0 follows the slash in ASCII.
                range_end: format!("{directory}0").into_bytes(),
                limit: KEYS_PER_PAGE,
                keys_only: true,
            };
            let page = self.range(url, request).await?;
            let is_last = !page.more || page.entries.is_empty();
            keys.extend(page.entries);
            if is_last {
                break;
            }
        }
        keys.sort_by_key(|entry| entry.mod_revision);
        if keys.len() > 2 * count {
            keys.drain(count..keys.len() - count);
        }
        let mut reads = Vec::new();
        for EtcdEntry { key, .. } in keys {
            reads.push(self.range(
                url,
                RangeRequest {
                    key,
                    ..RangeRequest::default()
                },
            ));
        }
        let responses = try_join_all(reads).await?;
        Ok(responses
            .into_iter()
            .flat_map(|response| response.entries)
            .collect())
    }

    async fn range(&self, url: &str, request: RangeRequest) -> Result<RangeResponse, Failure> {
        self.call(url, RANGE, request).await
    }

    /// Downloads a snapshot to a new file that only its owner can read, and returns its size and
    /// SHA-256. The file appears only if the snapshot's checksum is correct.
    pub async fn save_snapshot(&self, url: &str, path: &Path) -> Result<(u64, String), Failure> {
        const METHOD: &str = "/etcdserverpb.Maintenance/Snapshot";
        let failed = |status: Status| call_failure(url, METHOD, &status);
        let mut file = AtomicFile::create_owner_only(path, false)?;
        let mut grpc = within(REQUEST_TIMEOUT, url, Box::pin(self.connect(url))).await??;
        let codec = ProstCodec::<(), SnapshotResponse>::default();
        let call =
            grpc.server_streaming(Request::new(()), PathAndQuery::from_static(METHOD), codec);
        let mut stream = within(REQUEST_TIMEOUT, url, Box::pin(call))
            .await?
            .map_err(failed)?
            .into_inner();
        let mut verifier = SnapshotChecksumVerifier::default();
        while let Some(chunk) = within(REQUEST_TIMEOUT, url, stream.message())
            .await?
            .map_err(failed)?
        {
            verifier.hash_chunk(&chunk.blob);
            file.write(&chunk.blob)?;
        }
        let size = verifier.size();
        let digest = verifier.verify_and_return_sha256().map_err(|error| {
            Failure::failed(format!(
                "the etcd snapshot from {url} was discarded: {error}"
            ))
        })?;
        file.commit()?;
        Ok((size, digest))
    }

    async fn call<Q, R>(&self, url: &str, method: &'static str, request: Q) -> Result<R, Failure>
    where
        Q: Message + Send + Sync + 'static,
        R: Message + Default + Send + Sync + 'static,
    {
        let response = self.send(url, method, request).await?;
        response.map_err(|status| call_failure(url, method, &status))
    }

    async fn send<Q, R>(
        &self,
        url: &str,
        method: &'static str,
        request: Q,
    ) -> Result<Result<R, Status>, Failure>
    where
        Q: Message + Send + Sync + 'static,
        R: Message + Default + Send + Sync + 'static,
    {
        let mut grpc = within(REQUEST_TIMEOUT, url, Box::pin(self.connect(url))).await??;
        let codec = ProstCodec::<Q, R>::default();
        let call = grpc.unary(
            Request::new(request),
            PathAndQuery::from_static(method),
            codec,
        );
        let response = within(REQUEST_TIMEOUT, url, Box::pin(call)).await?;
        Ok(response.map(tonic::Response::into_inner))
    }

    async fn connect(&self, url: &str) -> Result<Grpc<Channel>, Failure> {
        let server = Server::parse(url)?;
        let mut once = Some(server.connect(&self.tls, &server.host).await?);
        let connector = tower::service_fn(move |_: http::Uri| {
            std::future::ready(
                once.take()
                    .ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)),
            )
        });
        let broken = |error: tonic::transport::Error| transport_failure(url, &error);
        let channel = Endpoint::from_static("http://etcd")
            .connect_with_connector(connector)
            .await
            .map_err(broken)?;
        let mut grpc = Grpc::new(channel);
        grpc.ready().await.map_err(broken)?;
        Ok(grpc)
    }
}

fn call_failure(url: &str, method: &str, status: &Status) -> Failure {
    match std::error::Error::source(status) {
        Some(cause) => transport_failure(url, cause),
        None => Failure::failed(format!(
            "the etcd request {url}{method} failed: {}",
            status.message()
        )),
    }
}

/// An entry of etcd's member list.
#[derive(Clone, PartialEq, Message)]
pub struct EtcdMember {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Empty until the member has started for the first time.
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, repeated, tag = "3")]
    pub peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub client_urls: Vec<String>,
    #[prost(bool, tag = "5")]
    pub is_learner: bool,
}

/// The state that one etcd member reports.
#[derive(Clone, PartialEq, Message)]
pub struct EtcdStatus {
    #[prost(string, tag = "2")]
    pub version: String,
    #[prost(uint64, tag = "3")]
    pub database_bytes: u64,
    /// The leader's ID, or 0 if the member knows no leader.
    #[prost(uint64, tag = "4")]
    pub leader: u64,
    #[prost(uint64, tag = "7")]
    pub applied_index: u64,
    /// The active alarms, and an entry if there is no leader.
    #[prost(string, repeated, tag = "8")]
    pub errors: Vec<String>,
    /// 0 before etcd 3.6, and in early releases of 3.6 if the quota is the default.
    #[prost(int64, tag = "12")]
    pub quota_bytes: i64,
}

#[derive(Clone, PartialEq, Message)]
struct MemberListRequest {
    #[prost(bool, tag = "1")]
    linearizable: bool,
}

#[derive(Clone, PartialEq, Message)]
struct MemberListResponse {
    #[prost(message, repeated, tag = "2")]
    members: Vec<EtcdMember>,
}

#[derive(Clone, PartialEq, Message)]
struct AlarmResponse {
    #[prost(message, repeated, tag = "2")]
    alarms: Vec<Alarm>,
}

#[derive(Clone, PartialEq, Message)]
struct Alarm {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(int32, tag = "2")]
    kind: i32,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotResponse {
    #[prost(bytes = "vec", tag = "3")]
    blob: Vec<u8>,
}

/// A key with its value, which may be an unencrypted Secret.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct EtcdEntry {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
}

impl std::fmt::Debug for EtcdEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "EtcdEntry({})", self.key.escape_ascii())
    }
}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    limit: i64,
    #[prost(bool, tag = "8")]
    keys_only: bool,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    entries: Vec<EtcdEntry>,
    #[prost(bool, tag = "3")]
    more: bool,
}
