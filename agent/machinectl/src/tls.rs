//! Who is believed: the cluster's machine CA, or, for a machine with a code, nobody yet.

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

/// The label that ties an enrolment code to one TLS connection.
pub const EXPORTER_LABEL: &[u8] = b"EXPORTER-machined-enrolment";

/// By what name a machine is believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names {
    /// The one by which it is asked.
    Own,
    /// Also that of a medium for many, whose certificate everybody has who has such a medium: for an install alone.
    OwnOrNone,
}

/// What is told of a machine that waits on such a medium, where another is meant.
pub const ON_MEDIUM: &str = "it waits on a medium";

/// TLS 1.3 with the context's client certificate; the machine CA vouches for the machine.
pub fn with_authority(context: &Context, names: Names) -> Result<ClientConfig, Failure> {
    let told = |what: &str| {
        Failure::usage(format!("context {}: {what} cannot be read", context.name))
            .next("make the context anew: machinectl context add … --force")
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&context.ca).ok_or_else(|| told("its CA certificate"))? {
        roots
            .add(certificate)
            .map_err(|_| told("its CA certificate"))?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .build()
        .map_err(|_| told("its CA certificate"))?;
    let chain = certificates(&context.certificate).ok_or_else(|| told("its certificate"))?;
    let key = private_key(&context.key).ok_or_else(|| told("its key"))?;
    let config = builder(provider)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(OfCluster {
            inner: verifier,
            names,
        }))
        .with_client_auth_cert(chain, key)
        .map_err(|_| told("its key, which does not fit the certificate,"))?;
    Ok(finished(config))
}

/// TLS 1.3 that believes no certificate: the code proves the machine afterwards.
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
        .map_err(|error| Failure::failed(format!("prepare TLS 1.3: {error}")))
}

fn finished(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![b"h2".to_vec()];
    // A resumed connection would skip the certificates, which commands look at.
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

/// Believes the machine CA. A machine that waits for its config on a medium for many has no name of its own yet.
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
