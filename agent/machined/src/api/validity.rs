//! Detects a wrong system clock from rejected client certificates.
//!
//! If a certificate from the machine CA appears expired or not yet valid, the cause may be this
//! machine's clock. Without this check, a machine whose clock is ahead would reject every client
//! and report nothing.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use machine_node::conditions::{Condition, ConditionKind, ConditionSource};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::clock::format_date;
use crate::status::StatusBoard;

/// Wraps a client certificate verifier, and sets a condition on the status board if a rejection
/// suggests that this machine's clock is wrong.
pub(super) struct ClockSkewReportingCertVerifier {
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    pub(super) board: Arc<StatusBoard>,
}

impl ClockSkewReportingCertVerifier {
    // Dates are checked before signatures, so an expiry error may be about a certificate from any
    // issuer. Report it only if the certificate verifies against the machine CA at the start of its
    // own validity period.
    fn clock_condition(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<Condition> {
        let facts = machine_pki::inspect_certificate_der(end_entity).ok()?;
        let not_before = u64::try_from(facts.not_before).ok()?;
        let then = UnixTime::since_unix_epoch(Duration::from_secs(not_before));
        self.verifier
            .verify_client_cert(end_entity, intermediates, then)
            .ok()?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let why = if now < facts.not_before {
            "the client certificate is not valid yet, so this machine's clock is probably behind"
        } else {
            "either the client certificate has expired, or this machine's clock is ahead"
        };
        let date = |seconds: i64| format_date(seconds.saturating_mul(1000));
        let message = format!(
            "the system clock reads {}, but client {} presented a certificate from the machine CA that is valid from {} to {}: {why}",
            date(now),
            facts.common_name,
            date(facts.not_before),
            date(facts.not_after)
        );
        Some(Condition::new(
            ConditionKind::ClockWrong,
            "client certificate",
            message,
        ))
    }
}

impl ClientCertVerifier for ClockSkewReportingCertVerifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        use CertificateError as C;
        let verified = self
            .verifier
            .verify_client_cert(end_entity, intermediates, now);
        match &verified {
            // A valid certificate shows that the earlier rejection was caused by that certificate,
            // not by the clock.
            Ok(_) => self
                .board
                .set_conditions(ConditionSource::Client, Vec::new()),
            Err(Error::InvalidCertificate(
                C::Expired
                | C::ExpiredContext { .. }
                | C::NotValidYet
                | C::NotValidYetContext { .. },
            )) => {
                if let Some(condition) = self.clock_condition(end_entity, intermediates, now) {
                    self.board
                        .set_conditions(ConditionSource::Client, vec![condition]);
                }
            }
            Err(_) => {}
        }
        verified
    }

    fn offer_client_auth(&self) -> bool {
        self.verifier.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

impl fmt::Debug for ClockSkewReportingCertVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validity").finish_non_exhaustive()
    }
}
