//! Sends a machine its first config. Both sides authenticate before any of the config is sent,
//! either with certificates from the machine CA or with the enrolment code on the machine's
//! console.

use std::io::Write;

use jiff::Timestamp;
use machine_pki::code::{EnrolmentCode, EnrolmentProofSender};
use machined_proto::v1::{EnrolRequest, ProveRequest};

use super::connection::{self, ApiConnection, ClientTimeouts};
use super::target::Target;
use crate::client::enrol;
use crate::failure::{Failure, FailureKind};

/// Parses an enrolment code. Its checksum catches typos before the machine is contacted, which
/// matters because a machine allows only a few attempts.
pub fn parse_code(text: &str) -> Result<EnrolmentCode, Failure> {
    EnrolmentCode::parse(text).map_err(|error| {
        Failure::usage(format!("invalid enrolment code: {error}")).with_next_step(
            "type the enrolment code exactly as the machine's console shows it: \
             XXXXX-XXXXX-XXXXX-XXXXX",
        )
    })
}

/// Sends a machine its first config, authenticating with the enrolment code from its console.
/// Returns the config generation.
pub async fn enrol_with_code(
    target: &Target,
    code: &EnrolmentCode,
    document: &[u8],
    dry_run: bool,
    limits: ClientTimeouts,
) -> Result<u64, Failure> {
    let link = connect_with_code(target, code, limits).await?;
    send_config(&link, document, dry_run).await
}

/// Opens a connection on which both sides have proved that they know the enrolment code. All later
/// calls must use this connection.
///
/// Both proofs are bound to the connection's TLS exporter. A man in the middle has two connections
/// with different exporters, so it can neither forge nor relay a proof.
pub async fn connect_with_code(
    target: &Target,
    code: &EnrolmentCode,
    limits: ClientTimeouts,
) -> Result<ApiConnection, Failure> {
    let link = connection::connect_unverified(target, limits).await?;
    // The peer is not authenticated yet, so its certificate is used only to give a clearer error
    // than the machine's refusal.
    if link.is_configured() {
        return Err(Failure::failed(format!(
            "cannot use an enrolment code: {target} already has a config"
        ))
        .with_next_step(
            "an enrolment code is only for a machine's first config: omit --code to replace the \
             existing config",
        ));
    }
    let proof = code
        .compute_proof(
            EnrolmentProofSender::Client,
            link.exported_keying_material(),
        )
        .to_vec();
    let response = link
        .await_response(
            "prove",
            link.enrolment_client().prove(ProveRequest { proof }),
        )
        .await;
    let response = response.map_err(|failure| explain_rejected_code(target, failure))?;
    if !code.verify_proof(
        EnrolmentProofSender::Machine,
        link.exported_keying_material(),
        &response.proof,
    ) {
        return Err(Failure::not_permitted(format!(
            "{target} could not prove that it knows the enrolment code; the config was not sent"
        ))
        .with_next_step(
            "this is not the machine whose console showed the enrolment code, or a man in the \
             middle is impersonating it: check the address and the network before you continue",
        ));
    }
    Ok(link)
}

/// Sends the first config to a machine that received an enrolment bundle before boot. Both sides'
/// certificates were verified when `link` was opened.
pub async fn enrol_with_certificate(
    link: &ApiConnection,
    document: &[u8],
    dry_run: bool,
) -> Result<u64, Failure> {
    send_config(link, document, dry_run).await
}

async fn send_config(link: &ApiConnection, document: &[u8], dry_run: bool) -> Result<u64, Failure> {
    let request = EnrolRequest {
        document: document.to_vec(),
        dry_run,
        sent_ms: Timestamp::now().as_millisecond(),
    };
    // The machine tests its TPM and its Tang servers before it responds.
    Ok(link
        .await_slow_response("enrol", link.enrolment_client().enrol(request))
        .await?
        .generation)
}

fn explain_rejected_code(target: &Target, failure: Failure) -> Failure {
    match failure.kind {
        FailureKind::NotPermitted => Failure::not_permitted(format!(
            "{target} rejected the enrolment code; the config was not sent\n  {}",
            failure.message
        ))
        .with_next_step(
            "check that this is the newest enrolment code on this machine's console; a code works \
             only once. If the code is correct, a man in the middle may be impersonating the \
             machine",
        ),
        _ => failure,
    }
}

pub(crate) fn read_enrolment_code(text: &str) -> Result<EnrolmentCode, Failure> {
    if text != "-" {
        return enrol::parse_code(text);
    }
    let read_error = |error| Failure::usage(format!("cannot read the enrolment code: {error}"));
    let mut out = std::io::stderr();
    write!(out, "enrolment code from the machine's console: ").map_err(read_error)?;
    out.flush().map_err(read_error)?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(read_error)?;
    enrol::parse_code(line.trim())
}
