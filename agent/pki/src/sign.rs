//! Builds the fields of CA and leaf certificates in one place, so that no certificate depends on a
//! library default.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose,
    SanType, SerialNumber,
};

use crate::leaf::{CertificateLifetime, LeafCertificateSpec, TlsUsage};
use crate::{PkiError, random};

/// The latest time that X.509 can represent, 9999-12-31T23:59:59Z, in Unix seconds.
const MAX_X509_TIME: u64 = 253_402_300_799;

/// The validity period of a certificate.
#[derive(Clone, Copy)]
pub(crate) struct ValidityPeriod {
    pub(crate) not_before: SystemTime,
    pub(crate) not_after: SystemTime,
}

impl ValidityPeriod {
    /// Returns a validity period from shortly before `now` until `now + lifetime`, or `None` if
    /// X.509 cannot represent it.
    pub(crate) fn from_now_with_clock_skew(now: SystemTime, lifetime: Duration) -> Option<Self> {
        let validity = Self {
            not_before: now.checked_sub(CertificateLifetime::CLOCK_SKEW_BACKDATE)?,
            not_after: now.checked_add(lifetime)?,
        };
        let fits = |time: SystemTime| {
            time.duration_since(UNIX_EPOCH)
                .is_ok_and(|since| since.as_secs() <= MAX_X509_TIME)
        };
        (fits(validity.not_before) && fits(validity.not_after)).then_some(validity)
    }
}

/// Builds the parameters of a CA certificate. They match kubeadm's, except that `cRLSign` is added
/// and `keyEncipherment`, which is meaningless for ECDSA, is omitted.
pub(crate) fn ca_params(
    common_name: &str,
    validity: ValidityPeriod,
) -> Result<CertificateParams, PkiError> {
    let mut params = common_params(common_name, validity)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];
    Ok(params)
}

/// Builds the parameters of a leaf certificate. `rsa` adds the `keyEncipherment` usage, which
/// applies only to RSA keys.
pub(crate) fn leaf_params(
    request: &LeafCertificateSpec,
    validity: ValidityPeriod,
    rsa: bool,
) -> Result<CertificateParams, PkiError> {
    let refuse = |problem: String| PkiError::Request {
        common_name: request.common_name.clone(),
        problem,
    };
    if request.common_name.is_empty() {
        return Err(refuse("the certificate's common name is empty".to_owned()));
    }
    let mut params = common_params(&request.common_name, validity)?;
    match request.organizations.as_slice() {
        [] => {}
        [organization] => params
            .distinguished_name
            .push(DnType::OrganizationName, organization.as_str()),
        many => {
            return Err(refuse(format!(
                "{} organizations were requested, but a certificate may have at most one",
                many.len()
            )));
        }
    }
    for name in &request.dns {
        let name = name.as_str().try_into();
        let name =
            name.map_err(|error: rcgen::Error| refuse(format!("invalid DNS name: {error}")))?;
        params.subject_alt_names.push(SanType::DnsName(name));
    }
    params
        .subject_alt_names
        .extend(request.ips.iter().copied().map(SanType::IpAddress));
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    if rsa {
        params.key_usages.push(KeyUsagePurpose::KeyEncipherment);
    }
    params.extended_key_usages = match request.usage {
        TlsUsage::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
        TlsUsage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        TlsUsage::Both => {
            vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ]
        }
    };
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn common_params(
    common_name: &str,
    validity: ValidityPeriod,
) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.not_before = validity.not_before.into();
    params.not_after = validity.not_after.into();
    params.serial_number = Some(random_serial()?);
    Ok(params)
}

/// Generates a serial number with 126 random bits. RFC 5280 allows a positive number of up to 20
/// bytes, and browsers require at least 64 random bits.
fn random_serial() -> Result<SerialNumber, PkiError> {
    let mut bytes: [u8; 16] = random::bytes("a certificate serial number")?;
    bytes[0] &= 0x7f;
    // Keep the first byte between 0x40 and 0x7f, so that the number is never zero and always 16
    // bytes long.
    bytes[0] |= 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}
