//! Signs a certificate with the exact bytes of the CA's subject as its issuer.
//!
//! Go and rustls compare the two names byte by byte, but rcgen can encode only simple names. rcgen
//! therefore builds an unsigned draft, and this module replaces the issuer and adds the signature.

use rcgen::{
    CertificateParams, Error, Issuer, KeyIdMethod, KeyPair, PublicKeyData, SignatureAlgorithm,
    SigningKey,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

use crate::trust::encode_pem;

const DER_SEQUENCE: u8 = 0x30;
const DER_BIT_STRING: u8 = 0x03;

/// Returns the PEM certificate for `params` and `subject_key`, issued by `ca`.
pub(crate) fn sign_certificate(
    params: &CertificateParams,
    subject_key: &impl PublicKeyData,
    ca: &X509Certificate<'_>,
    ca_key: &KeyPair,
) -> Result<String, Error> {
    let mut issuer = CertificateParams::default();
    for extension in ca.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
        }
    }
    let draft = params.signed_by(subject_key, &Issuer::new(issuer, DraftSigner(ca_key)))?;
    let (body, algorithm) = replace_issuer(draft.der(), ca.subject().as_raw())
        .ok_or(Error::CouldNotParseCertificate)?;
    // A bit string starts with the number of unused bits.
    let signature = encode_element(DER_BIT_STRING, &[&[0], &ca_key.sign(&body)?]);
    let certificate = encode_element(DER_SEQUENCE, &[&body, algorithm, &signature]);
    Ok(encode_pem("CERTIFICATE", &certificate))
}

/// Gives rcgen the CA's public key and algorithm, and a placeholder for the signature.
struct DraftSigner<'a>(&'a KeyPair);

impl PublicKeyData for DraftSigner<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.0.algorithm()
    }
}

impl SigningKey for DraftSigner<'_> {
    fn sign(&self, _message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(vec![0])
    }
}

/// Returns a version 3 certificate's `tbsCertificate` with another issuer, and its
/// `signatureAlgorithm`.
fn replace_issuer<'a>(certificate: &'a [u8], issuer: &[u8]) -> Option<(Vec<u8>, &'a [u8])> {
    let body = DerElement::first_in(DerElement::first_in(certificate)?.content)?;
    let version = DerElement::first_in(body.content)?;
    let serial = DerElement::first_in(version.rest)?;
    let algorithm = DerElement::first_in(serial.rest)?;
    let after_issuer = DerElement::first_in(algorithm.rest)?.rest;
    let fields = [
        version.whole,
        serial.whole,
        algorithm.whole,
        issuer,
        after_issuer,
    ];
    Some((encode_element(DER_SEQUENCE, &fields), algorithm.whole))
}

/// A DER element with a one-byte tag.
struct DerElement<'a> {
    /// The tag, the length and the content.
    whole: &'a [u8],
    content: &'a [u8],
    /// The bytes after the element.
    rest: &'a [u8],
}

impl<'a> DerElement<'a> {
    fn first_in(der: &'a [u8]) -> Option<Self> {
        let (header, length) = match usize::from(*der.get(1)?) {
            short @ ..0x80 => (2, short),
            long => {
                let header = 2 + (long & 0x7f);
                let digits = der.get(2..header)?.iter();
                let length = digits.fold(0, |sum, digit| (sum << 8) | usize::from(*digit));
                (header, length)
            }
        };
        let (whole, rest) = der.split_at_checked(header.checked_add(length)?)?;
        Some(Self {
            whole,
            content: whole.get(header..)?,
            rest,
        })
    }
}

fn encode_element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut element = vec![tag];
    match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => element.push(short),
        _ => {
            let digits = content.len().to_be_bytes().into_iter();
            let digits: Vec<_> = digits.skip_while(|digit| *digit == 0).collect();
            element.push(digits.iter().fold(0x80, |count, _| count + 1));
            element.extend(digits);
        }
    }
    element.extend(content);
    element
}
