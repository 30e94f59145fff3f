//! Keeps a chart's generated certificates consistent with their keys, names and CAs.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use machine_pki::leaf::CertificateLifetime;
use machine_pki::{
    CaKind, CertificateAuthority, LeafCertificateSpec, Secret, inspect_certificate, is_issued_by,
    is_within_validity_period, key_matches_certificate,
};

use super::generated::{GeneratedField, PEM_START, Replacements, decode, split};
use super::record::{Chart, ChartContent};

const CERTIFICATE_START: &str = "-----BEGIN CERTIFICATE-----";

/// How long before a certificate's expiry `diff` and `apply` warn.
const EXPIRY_WARNING_SECONDS: i64 = 60 * 24 * 3600;

/// Corrects `replacements`, so that each new, changed or renewed certificate is signed by the CA
/// that is kept. If the chart does not store that CA's key, the CA is replaced too.
pub(super) fn keep_consistent(
    content: &ChartContent,
    replacements: &mut Replacements,
    renew: bool,
    now: SystemTime,
) {
    let blocks = generated_blocks(content);
    let mut certificates: Vec<_> = blocks
        .iter()
        .copied()
        .filter(|block| block.starts_with(CERTIFICATE_START))
        .collect();
    // Issuers come before the certificates that they sign.
    certificates.sort_by_cached_key(|pem| (!is_ca(pem), !is_issued_by(pem, pem)));
    let fresh = FreshCertificates {
        keys: blocks
            .iter()
            .filter(|block| block.contains("PRIVATE KEY"))
            .map(|block| Secret::new((*block).to_owned()))
            .collect(),
        authorities: all_authorities(content),
        renew,
        now,
    };
    if !certificates
        .iter()
        .all(|pem| fresh.reconcile(pem, replacements))
    {
        for pem in certificates {
            fresh.forget(pem, replacements);
        }
    }
}

/// Returns a warning if a generated certificate expires soon.
pub(crate) fn expiry_warning(chart: &Chart, now: jiff::Timestamp) -> Option<String> {
    let certificates = generated_blocks(&chart.content)
        .into_iter()
        .filter_map(|pem| inspect_certificate(pem).ok());
    let end = certificates.map(|facts| facts.not_after).min()?;
    let (name, time) = (&chart.record.name, jiff::Timestamp::from_second(end).ok()?);
    (end - now.as_second() < EXPIRY_WARNING_SECONDS).then(|| {
        format!(
            "a certificate that chart {name} generated is valid only until {time}; renew it with \
             --renew-chart-certificates {name}"
        )
    })
}

/// The keys and CAs of a new rendering.
struct FreshCertificates {
    keys: Vec<Secret>,
    /// Includes the CAs from the chart's values.
    authorities: BTreeSet<String>,
    renew: bool,
    now: SystemTime,
}

impl FreshCertificates {
    /// Returns `false` if the certificate needs a signature that the kept CA cannot give.
    fn reconcile(&self, pem: &str, replacements: &mut Replacements) -> bool {
        let issuer = self
            .authorities
            .iter()
            .map(String::as_str)
            .find(|ca| *ca != pem && is_issued_by(pem, ca));
        if self.can_keep(pem, issuer, replacements) {
            return true;
        }
        self.forget(pem, replacements);
        let Some(issuer) = issuer.filter(|ca| replacements.contains_key(*ca)) else {
            return true;
        };
        let Some(signed) = self.sign_with_kept_ca(pem, issuer, replacements) else {
            return false;
        };
        replacements.insert(pem.to_owned(), signed.trim_end().to_owned());
        true
    }

    fn can_keep(&self, pem: &str, issuer: Option<&str>, replacements: &Replacements) -> bool {
        let Some(old) = replacements.get(pem) else {
            return false;
        };
        let kept = |text: &str| {
            replacements
                .get(text)
                .cloned()
                .unwrap_or_else(|| text.to_owned())
        };
        let names = |pem: &str| {
            inspect_certificate(pem)
                .ok()
                .map(|facts| (facts.common_name, facts.dns, facts.ips))
        };
        let survives_renewal =
            is_ca(old) && is_within_validity_period(old, self.now + CertificateLifetime::LEAF);
        names(old) == names(pem)
            && (!self.renew || survives_renewal)
            && issuer.is_none_or(|ca| is_issued_by(old, &kept(ca)))
            && self
                .key_of(pem)
                .is_none_or(|key| key_matches_certificate(old, &Secret::new(kept(key.expose()))))
    }

    fn sign_with_kept_ca(
        &self,
        pem: &str,
        issuer: &str,
        replacements: &Replacements,
    ) -> Option<String> {
        let ca_key = Secret::new(replacements.get(self.key_of(issuer)?.expose())?.clone());
        // The kind only labels errors.
        let ca =
            CertificateAuthority::from_pem(CaKind::Kubernetes, replacements.get(issuer)?, &ca_key)
                .ok()?;
        let facts = inspect_certificate(pem).ok().filter(|facts| !facts.is_ca)?;
        let spec = LeafCertificateSpec {
            common_name: facts.common_name,
            organizations: facts.organizations,
            usage: facts.usage?,
            dns: facts.dns,
            ips: facts.ips,
            lifetime: Duration::from_secs(facts.not_after.abs_diff(facts.not_before)),
        };
        ca.issue_for_key(self.key_of(pem)?, &spec, self.now).ok()
    }

    fn key_of(&self, pem: &str) -> Option<&Secret> {
        self.keys
            .iter()
            .find(|key| key_matches_certificate(pem, key))
    }

    fn forget(&self, pem: &str, replacements: &mut Replacements) {
        replacements.remove(pem);
        if let Some(key) = self.key_of(pem) {
            replacements.remove(key.expose());
        }
    }
}

fn is_ca(pem: &str) -> bool {
    pem.starts_with(CERTIFICATE_START) && inspect_certificate(pem).is_ok_and(|facts| facts.is_ca)
}

fn generated_blocks(content: &ChartContent) -> BTreeSet<&str> {
    let fields = content
        .objects
        .iter()
        .flat_map(|object| object.generated.values());
    fields
        .flat_map(GeneratedField::random_parts)
        .filter(|part| part.starts_with(PEM_START))
        .collect()
}

fn all_authorities(content: &ChartContent) -> BTreeSet<String> {
    let fields = content
        .objects
        .iter()
        .flat_map(|object| object.fields().into_values());
    let mut authorities = BTreeSet::new();
    for text in fields.filter_map(|(_, value)| value.as_str()) {
        let decoded = decode(text);
        let parts = split(decoded.as_deref().unwrap_or(text));
        authorities.extend(
            parts
                .into_iter()
                .filter(|part| is_ca(part))
                .map(str::to_owned),
        );
    }
    authorities
}
