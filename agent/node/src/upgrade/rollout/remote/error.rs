//! The error type for a rollout's calls to other machines.

use std::error::Error;

use machine_pki::PkiError;
use machine_plan::formats::os_version::ParseOsVersionError;
use tonic::Status;

use crate::error::format_error_chain;
use crate::pki::certs::CertificateError;

/// A failed call to the machine API of another machine.
#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    #[error(
        "cannot create the rollout's client certificate: the active config has no cluster secrets"
    )]
    NoSecretsForCertificate,
    #[error(transparent)]
    LoadCa(#[from] CertificateError),
    #[error("{}", format_error_chain(.0))]
    IssueCertificate(PkiError),
    #[error(
        "the rollout leader cannot connect to the machine: the machine's Node has no InternalIP address"
    )]
    NoAddress,
    #[error(
        "the rollout leader cannot connect to the machine: the leader's active config has no cluster secrets"
    )]
    NoSecretsForConnection,
    #[error("{0:#}")]
    Connect(anyhow::Error),
    #[error("{}", status_message(.0))]
    Rpc(#[from] Status),
    #[error("no response within {seconds} s")]
    Timeout { seconds: u64 },
    #[error(
        "the machine closed its response stream before the release was fully written to its inactive slot"
    )]
    StagingInterrupted,
    #[error(
        "the control plane that was asked for the rollout's cached release sent a different release"
    )]
    WrongRelease,
    #[error(
        "the rollout expected machine {name} at this address, but a different machine responded: role {role}, hostname {hostname}"
    )]
    WrongMachine {
        name: String,
        role: String,
        hostname: String,
    },
    #[error("the machine reports no A/B slot status, so a rollout cannot upgrade its OS")]
    NoSlotStatus,
    #[error(transparent)]
    InvalidVersion(#[from] ParseOsVersionError),
}

pub(super) fn status_message(status: &Status) -> String {
    match status.source() {
        // A status with a source is a local transport error, not a response from the machine.
        Some(_) => "the connection to the machine was lost".to_owned(),
        None => status.message().to_owned(),
    }
}
