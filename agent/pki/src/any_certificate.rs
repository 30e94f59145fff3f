//! TLS without an authority, for servers that are proven otherwise: by an enrolment code, or by the digest of what they serve.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

/// Takes any certificate, or those of one key alone. The server must hold the key all the same, so that what is proven over the connection
/// afterwards is proven of that very server.
#[derive(Debug)]
pub struct AnyCertificate {
    /// What a handshake may be signed with.
    pub algorithms: WebPkiSupportedAlgorithms,
    /// The SHA-256 of that one key, in lower case: `machined.config.pin=` of the kernel's command line.
    pub pin: Option<String>,
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let facts = crate::inspect_der(end_entity);
        let found = facts.map_or_else(|_| String::new(), |facts| facts.spki_sha256);
        match &self.pin {
            Some(pin) if *pin != found => Err(rustls::Error::General(format!(
                "its key has SHA-256 {found}, not the {pin} of machined.config.pin="
            ))),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
