//! Builds TLS client configs: one that verifies machines against the cluster's machine CA, and one
//! that skips verification for enrollment with a code.

use std::sync::Arc;

use machine_pki::{AnyCertificate, Secret};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::context::Context;
use crate::failure::Failure;
use crate::identity::ANY_MACHINE;

/// The TLS exporter label that binds an enrollment code proof to one connection.
pub const EXPORTER_LABEL: &[u8] = b"EXPORTER-machined-enrolment";

/// Which names are accepted in a machine's server certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names {
    /// Only the target's own name.
    Own,
    /// Also the shared name of machines that booted from an installer image. Anyone with the image
    /// has that certificate, so it must not be accepted where a configured machine is expected.
    OwnOrNone,
}

/// The TLS error text for a machine that presents an installer image's shared certificate when its
/// own certificate is required.
pub const ON_MEDIUM: &str = "the machine booted from an installer image and is waiting for a config";

/// Builds a TLS 1.3 config that presents the context's client certificate and verifies the machine
/// against the machine CA.
pub fn with_authority(context: &Context, names: Names) -> Result<ClientConfig, Failure> {
    let told = |what: &str| {
        Failure::usage(format!("context {}: cannot load {what}", context.name))
            .next("recreate the context: machinectl context add … --force")
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&context.ca).ok_or_else(|| told("the CA certificate"))? {
        roots
            .add(certificate)
            .map_err(|_| told("the CA certificate"))?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .build()
        .map_err(|_| told("the CA certificate"))?;
    let chain = certificates(&context.certificate).ok_or_else(|| told("the client certificate"))?;
    let key = private_key(&context.key).ok_or_else(|| told("the client key"))?;
    let config = builder(provider)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(OfCluster {
            inner: verifier,
            names,
        }))
        .with_client_auth_cert(chain, key)
        .map_err(|_| told("the client key, which does not match the client certificate"))?;
    Ok(finished(config))
}

/// Builds a TLS 1.3 config that accepts any server certificate. The caller must then authenticate
/// the machine with the enrollment code.
pub fn with_code() -> Result<ClientConfig, Failure> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let config = builder(provider)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate {
            algorithms,
            pin: None,
        }))
        .with_no_client_auth();
    Ok(finished(config))
}

type Builder = rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>;

fn builder(provider: Arc<CryptoProvider>) -> Result<Builder, Failure> {
    ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| Failure::failed(format!("cannot configure TLS 1.3: {error}")))
}

fn finished(mut config: ClientConfig) -> ClientConfig {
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
struct OfCluster {
    inner: Arc<WebPkiServerVerifier>,
    names: Names,
}

impl ServerCertVerifier for OfCluster {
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
        let judge = |name: &ServerName<'_>| {
            self.inner
                .verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
        };
        match judge(server_name) {
            Err(error @ InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                let any = ServerName::try_from(ANY_MACHINE);
                match (any.ok().and_then(|any| judge(&any).ok()), self.names) {
                    (None, _) => Err(error),
                    (Some(judged), Names::OwnOrNone) => Ok(judged),
                    (Some(_), Names::Own) => Err(rustls::Error::General(ON_MEDIUM.to_owned())),
                }
            }
            judged => judged,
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
