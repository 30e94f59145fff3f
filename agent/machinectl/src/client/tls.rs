//! Builds TLS client configs: one that verifies machines against the cluster's machine CA, and one
//! that skips verification for enrolment with a code.

use std::sync::Arc;

use machine_pki::{AnyCertificateVerifier, Secret};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use super::context::Context;
use super::identity::SHARED_INSTALLER_CERT_NAME;
use crate::failure::Failure;

/// The TLS exporter label that binds an enrolment code proof to one connection.
pub const ENROLMENT_EXPORTER_LABEL: &[u8] = b"EXPORTER-machined-enrolment";

/// Which names are accepted in a machine's server certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptedServerNames {
    /// Only the target's own name.
    TargetOnly,
    /// Also the shared name of machines that booted from an installer image. Anyone with the image
    /// has that certificate, so it must not be accepted where a configured machine is expected.
    TargetOrInstaller,
}

/// The TLS error text for a machine that presents an installer image's shared certificate when its
/// own certificate is required.
pub const UNEXPECTED_INSTALLER_CERT_MESSAGE: &str =
    "the machine booted from an installer image and is waiting for a config";

/// Builds a TLS 1.3 config that presents the context's client certificate and verifies the machine
/// against the machine CA.
pub fn mutual_tls_config(
    context: &Context,
    names: AcceptedServerNames,
) -> Result<ClientConfig, Failure> {
    let load_failure = |what: &str| {
        Failure::usage(format!("context {}: cannot load {what}", context.name))
            .with_next_step("recreate the context: machinectl context add … --force")
    };
    let mut roots = RootCertStore::empty();
    for certificate in
        certificates(&context.ca).ok_or_else(|| load_failure("the CA certificate"))?
    {
        roots
            .add(certificate)
            .map_err(|_| load_failure("the CA certificate"))?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .build()
        .map_err(|_| load_failure("the CA certificate"))?;
    let chain =
        certificates(&context.certificate).ok_or_else(|| load_failure("the client certificate"))?;
    let key = private_key(&context.key).ok_or_else(|| load_failure("the client key"))?;
    let config = builder(provider)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(MachineCaVerifier {
            inner: verifier,
            names,
        }))
        .with_client_auth_cert(chain, key)
        .map_err(|_| load_failure("the client key, which does not match the client certificate"))?;
    Ok(finish_config(config))
}

/// Builds a TLS 1.3 config that accepts any server certificate. The caller must then authenticate
/// the machine with the enrolment code.
pub fn unverified_tls_config() -> Result<ClientConfig, Failure> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let config = builder(provider)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificateVerifier {
            algorithms,
            pin: None,
        }))
        .with_no_client_auth();
    Ok(finish_config(config))
}

type Builder = rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>;

fn builder(provider: Arc<CryptoProvider>) -> Result<Builder, Failure> {
    ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| Failure::failed(format!("cannot configure TLS 1.3: {error}")))
}

fn finish_config(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![b"h2".to_vec()];
    // Disable resumption: a resumed session would skip the certificate exchange, and commands
    // inspect the machine's certificate.
    config.resumption = Resumption::disabled();
    config
}

fn certificates(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    found.ok().filter(|found| !found.is_empty())
}

fn private_key(key: &Secret) -> Option<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(key.expose().as_bytes()).ok()
}

/// Verifies a machine's certificate against the machine CA. Depending on `names`, also accepts the
/// shared name of machines that booted from an installer image.
#[derive(Debug)]
struct MachineCaVerifier {
    inner: Arc<WebPkiServerVerifier>,
    names: AcceptedServerNames,
}

impl ServerCertVerifier for MachineCaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
        use rustls::Error::InvalidCertificate;
        let verify = |name: &ServerName<'_>| {
            self.inner
                .verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
        };
        match verify(server_name) {
            Err(error @ InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                let any = ServerName::try_from(SHARED_INSTALLER_CERT_NAME);
                match (any.ok().and_then(|any| verify(&any).ok()), self.names) {
                    (None, _) => Err(error),
                    (Some(verified), AcceptedServerNames::TargetOrInstaller) => Ok(verified),
                    (Some(_), AcceptedServerNames::TargetOnly) => Err(rustls::Error::General(
                        UNEXPECTED_INSTALLER_CERT_MESSAGE.to_owned(),
                    )),
                }
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
