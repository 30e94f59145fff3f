//! The enrolment service, which is the only API that a machine without a config serves.
//!
//! Both sides authenticate before any config is read. With a trust anchor provided before boot,
//! they use mutual TLS. Otherwise the machine shows a code on its console, and each side proves
//! that it knows the code with an HMAC over the TLS connection's exporter value. A man in the
//! middle has two connections with different exporter values, so neither proof is valid on the
//! other connection.

mod anchor;
mod attempts;
mod install;

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use machine_config::Bundle;
use machine_node::ledger::{Acceptance, Ledger};
use machine_node::provision::install::Installer;
use machine_node::provision::sources::Found;
use machined_proto::v1;
use machined_proto::v1::enrolment_service_server::{EnrolmentService, EnrolmentServiceServer};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::audit::{Audit, Record};
use super::authz::{Guard, Role};
use super::limited::Limited;
use super::peer::Peer;
use super::tls::{Credentials, ServerTls};
use super::{ApiError, complete, convert, document, peer_of, server};
use crate::status::Board;
pub use anchor::Anchor;
use attempts::{Attempts, Refusal};

const PROVE: &str = "/machine.v1.EnrolmentService/Prove";
const ENROL: &str = "/machine.v1.EnrolmentService/Enrol";
const INSTALL: &str = "/machine.v1.EnrolmentService/Install";

/// The maximum size of a message from an unauthenticated client, in bytes. A proof has 32 bytes.
const PROOF_LIMIT: usize = 256;

/// The reason why maintenance mode ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// A config was stored in the ledger, and its sender has received the response.
    Enrolled {
        /// The generation number of the stored config.
        generation: u64,
    },
    /// The `stop` token was canceled before a config arrived.
    Stopped,
}

/// Serves the enrolment API until a config is accepted or `stop` is canceled.
pub async fn maintain(
    listener: Arc<TcpListener>,
    anchor: Anchor,
    ledger: Arc<Ledger>,
    audit: Audit,
    board: Arc<Board>,
    installer: Option<Arc<Installer>>,
    stop: CancellationToken,
) -> Result<Ended, ApiError> {
    let done = stop.child_token();
    let (credentials, attempts) = match anchor {
        Anchor::Credential(credentials) => (credentials, None),
        Anchor::Code { show } => {
            let credentials = Credentials::ephemeral(SystemTime::now())?;
            (
                credentials,
                Some(Attempts::new(show).map_err(ApiError::Code)?),
            )
        }
    };
    let rule = if attempts.is_some() {
        by_code
    } else {
        by_credential
    };
    let guard = Guard {
        rule,
        audit: audit.clone(),
    };
    let front = Arc::new(ServerTls::new(&credentials, board)?);
    let enrolled = Arc::new(Mutex::new(None));
    let service = Enrolment {
        attempts: Arc::new(attempts),
        ledger,
        audit,
        installer,
        enrolled: Arc::clone(&enrolled),
        done: done.clone(),
    };
    server::run(listener, front, guard, Routes::new(limited(service)), done).await?;
    let generation = *enrolled.lock().await;
    Ok(generation.map_or(Ended::Stopped, |generation| Ended::Enrolled { generation }))
}

/// Authorizes enrolment with a trust anchor: requires an admin certificate and allows only
/// enrolment calls.
fn by_credential(peer: Option<&Peer>, path: &str) -> Result<(), Status> {
    let identity = peer.and_then(Peer::identity).ok_or_else(|| {
        Status::unauthenticated("a client certificate issued by the machine CA is required")
    })?;
    match (identity.role, path) {
        (Some(Role::Admin), PROVE | ENROL | INSTALL) => Ok(()),
        (Some(Role::Admin), _) => Err(maintenance()),
        _ => Err(Status::permission_denied(
            "enrolling a machine requires the admin role",
        )),
    }
}

/// Authorizes enrolment with a code: only `Prove` is allowed until the client has proved that it
/// knows the code.
fn by_code(peer: Option<&Peer>, path: &str) -> Result<(), Status> {
    match (peer.is_some_and(Peer::proved), path) {
        (_, PROVE) | (true, ENROL | INSTALL) => Ok(()),
        (true, _) => Err(maintenance()),
        (false, _) => Err(Status::unauthenticated(
            "this machine requires its enrolment code: prove the code on this connection first",
        )),
    }
}

fn maintenance() -> Status {
    Status::unimplemented("this machine is in maintenance mode: it has no config yet and accepts only enrolment calls")
}

#[derive(Clone)]
struct Enrolment {
    attempts: Arc<Option<Attempts>>,
    ledger: Arc<Ledger>,
    audit: Audit,
    // Set if the machine runs from an installer image, which cannot store a config.
    installer: Option<Arc<Installer>>,
    // The generation of the accepted config. Locked while a config is being stored, so that only
    // one of two concurrent senders succeeds.
    enrolled: Arc<Mutex<Option<u64>>>,
    done: CancellationToken,
}

#[tonic::async_trait]
impl EnrolmentService for Enrolment {
    async fn prove(
        &self,
        request: Request<v1::ProveRequest>,
    ) -> Result<Response<v1::ProveResponse>, Status> {
        let peer = peer_of(&request)?;
        let attempts = self.attempts.as_ref().as_ref().ok_or_else(|| {
            Status::failed_precondition(
                "this machine has no enrolment code: it was given an enrolment bundle and authenticates with certificates",
            )
        })?;
        let proof = &request.get_ref().proof;
        let answer = attempts.prove(peer.remote().ip(), peer.exporter(), proof, Instant::now());
        match answer {
            Ok(proof) => {
                peer.set_proved();
                self.audit.note(Record::new(&peer, "Prove")).await;
                Ok(Response::new(v1::ProveResponse {
                    proof: proof.to_vec(),
                }))
            }
            Err(refusal) => {
                let status = refused(refusal);
                // Do not log rate-limited attempts, which would fill the audit log.
                if !matches!(refusal, Refusal::Wait(_)) {
                    self.audit
                        .note(Record::new(&peer, "Prove").refused(&status))
                        .await;
                }
                Err(status)
            }
        }
    }

    async fn enrol(
        &self,
        request: Request<v1::EnrolRequest>,
    ) -> Result<Response<v1::EnrolResponse>, Status> {
        let peer = peer_of(&request)?;
        // The authorization layer has already checked this. Check again as defense in depth.
        if !peer.proved() {
            return Err(Status::unauthenticated("prove the enrolment code first"));
        }
        let (this, request) = (self.clone(), request.into_inner());
        complete(async move { this.enrol(&peer, request).await })
            .await
            .map(Response::new)
    }

    type InstallStream = install::Answers;

    async fn install(
        &self,
        request: Request<v1::InstallRequest>,
    ) -> Result<Response<Self::InstallStream>, Status> {
        let peer = peer_of(&request)?;
        if !peer.proved() {
            return Err(Status::unauthenticated("prove the enrolment code first"));
        }
        let installer = self.installer.as_ref().ok_or_else(|| {
            Status::failed_precondition(
                "this machine already runs from its disk: send its config with machinectl apply-config",
            )
        })?;
        let request = request.into_inner();
        let asks = request.dry_run || request.document.is_empty();
        let record = Record::new(&peer, "Install");
        let answers = install::answer(installer, request, peer.by()).await;
        match &answers {
            Err(status) => self.audit.note(record.refused(status)).await,
            Ok(_) if !asks => self.audit.note(record).await,
            Ok(_) => {}
        }
        answers.map(Response::new)
    }
}

impl Enrolment {
    async fn enrol(
        &self,
        peer: &Peer,
        request: v1::EnrolRequest,
    ) -> Result<v1::EnrolResponse, Status> {
        if request.dry_run {
            read_first(request.document).await?;
            return Ok(v1::EnrolResponse { generation: 0 });
        }
        let record = Record::new(peer, "Enrol");
        match self.accept(peer, request).await {
            Ok(generation) => {
                // The config is already in the ledger, so a failure to log it does not fail the
                // call.
                self.audit.note(record.generation(generation)).await;
                // The server sends pending responses before it stops.
                self.done.cancel();
                Ok(v1::EnrolResponse { generation })
            }
            Err(status) => {
                self.audit.note(record.refused(&status)).await;
                Err(status)
            }
        }
    }

    async fn accept(&self, peer: &Peer, request: v1::EnrolRequest) -> Result<u64, Status> {
        let (text, bundle) = read_first(request.document).await?;
        if self.installer.is_some() {
            return Err(Status::failed_precondition(
                "this machine runs from an installer image and cannot store a config: install it to disk with machinectl install",
            ));
        }
        let mut enrolled = self.enrolled.lock().await;
        if let Some(generation) = *enrolled {
            return Err(Status::failed_precondition(format!(
                "this machine already has a config (generation {generation})"
            )));
        }
        let acceptance = Acceptance {
            sent_ms: convert::sent(request.sent_ms),
            ..Acceptance::new(text, bundle, peer.by())
        };
        let ledger = Arc::clone(&self.ledger);
        let generation = document::blocking(move || ledger.accept(acceptance))
            .await?
            .map_err(|e| convert::ledger(&e))?;
        *enrolled = Some(generation);
        if let Some(attempts) = &*self.attempts {
            attempts.use_up();
        }
        Ok(generation)
    }
}

/// Validates a config that was found at boot, with the same checks as a config sent over the API.
pub async fn first_config(found: Found) -> anyhow::Result<Acceptance> {
    let bytes = found.text.expose().as_bytes().to_vec();
    let read = read_first(bytes).await;
    let (text, bundle) =
        read.map_err(|status| anyhow::anyhow!("{}: {}", found.by, status.message()))?;
    Ok(Acceptance {
        expected: Some(0),
        ..Acceptance::new(text, bundle, found.by.to_owned())
    })
}

async fn read_first(document: Vec<u8>) -> Result<(String, Bundle), Status> {
    let (text, bundle) = document::read(document).await?;
    document::reachable(&bundle, SystemTime::now())?;
    document::fits_image(
        machine_node::host::image::own()
            .and_then(|image| machine_plan::minors::Pins::default().misfit(&bundle.config, &image)),
    )?;
    Ok((text, bundle))
}

/// Applies the message size limits. The limit for `Prove` is small because unauthenticated clients
/// may call it.
fn limited(service: Enrolment) -> Limited<EnrolmentServiceServer<Enrolment>> {
    let service = EnrolmentServiceServer::new(service);
    let limited = |bytes| service.clone().max_decoding_message_size(bytes);
    Limited {
        short: limited(PROOF_LIMIT),
        long: limited(machined_proto::MESSAGE_LIMIT),
        is_long: |path| matches!(path, ENROL | INSTALL),
    }
}

fn refused(refusal: Refusal) -> Status {
    let message = refusal.to_string();
    match refusal {
        Refusal::Used => Status::failed_precondition(message),
        Refusal::Wait(_) => Status::resource_exhausted(message),
        Refusal::Wrong => Status::unauthenticated(message),
    }
}

#[cfg(test)]
mod tests;
