//! TLS without a CA, for servers that are authenticated in another way: by an enrolment code, or by
//! the digest of the content that they serve.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

/// A TLS verifier that accepts any server certificate, or only certificates for one pinned public
/// key. The server must still prove that it holds the private key, so later authentication over the
/// connection applies to that same server.
#[derive(Debug)]
pub struct AnyCertificateVerifier {
    /// The signature algorithms that are accepted in the TLS handshake.
    pub algorithms: WebPkiSupportedAlgorithms,
    /// The SHA-256 of the only accepted public key, in lower-case hexadecimal. It comes from
    /// `machined.config.pin=` on the kernel command line.
    pub pin: Option<String>,
}

impl ServerCertVerifier for AnyCertificateVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let facts = crate::inspect_certificate_der(end_entity);
        let found = facts.map_or_else(|_| String::new(), |facts| facts.spki_sha256);
        match &self.pin {
            Some(pin) if *pin != found => Err(rustls::Error::General(format!(
                "the server's public key has SHA-256 {found}, but machined.config.pin= requires {pin}"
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
