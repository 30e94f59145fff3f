//! Reports when the CAs in the machine's config expire. Unlike the certificates that they issue, CAs
//! are not renewed automatically.

use machine_config::ConfigBundle;
use machine_node::conditions::{Condition, ConditionKind};
use machine_pki::{CaKind, inspect_certificate};

use crate::clock::format_date;

/// How long before its expiry a CA is reported. The alert `MachineCAExpires` uses the same time.
const WARNING_DAYS: i64 = 180;

const SECONDS_PER_DAY: i64 = 24 * 60 * 60;

/// The expiry of one CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CaExpiry {
    /// The CA's field in the `ClusterSecrets`.
    pub name: &'static str,
    /// The end of the CA's validity, in Unix seconds.
    pub not_after: i64,
}

/// Lists the CAs whose certificates the machine has.
pub fn list_ca_expiries(bundle: &ConfigBundle) -> Vec<CaExpiry> {
    let Some(secrets) = &bundle.secrets else {
        return Vec::new();
    };
    let own = |kind| secrets.ca(kind).map(|ca| &ca.issuing_certificate);
    let certificates = [
        ("machineCA", own(CaKind::Machine)),
        ("kubernetesCA", own(CaKind::Kubernetes)),
        ("etcdCA", own(CaKind::Etcd)),
        ("frontProxyCA", own(CaKind::FrontProxy)),
        (
            "externalEtcd.ca",
            secrets.external_etcd.as_ref().map(|etcd| &etcd.ca),
        ),
    ];
    let expiry = |(name, certificate): (_, Option<&String>)| {
        let not_after = inspect_certificate(certificate?).ok()?.not_after;
        Some(CaExpiry { name, not_after })
    };
    certificates.into_iter().filter_map(expiry).collect()
}

/// Returns a condition for each CA that has expired or expires soon. `now` is in Unix seconds.
pub fn ca_expiry_conditions(bundle: &ConfigBundle, now: i64) -> Vec<Condition> {
    let mut expiries = list_ca_expiries(bundle);
    expiries.retain(|ca| ca.not_after.saturating_sub(now) < WARNING_DAYS * SECONDS_PER_DAY);
    let condition = |ca: CaExpiry| {
        let date = format_date(ca.not_after.saturating_mul(1000));
        let message = if ca.not_after > now {
            format!(
                "this CA expires on {date}, and every certificate that it has issued stops working then"
            )
        } else {
            format!("this CA expired on {date}, unless the machine's clock is wrong")
        };
        Condition::new(ConditionKind::CaExpiring, ca.name, message)
    };
    expiries.into_iter().map(condition).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::fixture::cluster;

    #[test]
    fn each_ca_is_reported_from_180_days_before_it_expires() {
        let bundle =
            machine_config::parse_and_validate(cluster().control_plane.as_bytes()).unwrap();
        let end = list_ca_expiries(&bundle)[0].not_after;
        let at = |days_left: i64| ca_expiry_conditions(&bundle, end - days_left * SECONDS_PER_DAY);
        assert_eq!(at(181), []);
        let names: Vec<_> = at(179)
            .into_iter()
            .map(|condition| condition.object)
            .collect();
        assert_eq!(
            names,
            ["machineCA", "kubernetesCA", "etcdCA", "frontProxyCA"]
        );
        assert!(
            at(179)[0]
                .message
                .contains(&format!("expires on {}", format_date(end * 1000)))
        );
        assert!(at(-1)[0].message.contains("expired on"));
    }

    #[test]
    fn alert_fires_when_the_condition_is_raised() {
        let rule =
            format!("machined_ca_expiry_seconds - time() < {WARNING_DAYS} * {SECONDS_PER_DAY}");
        assert!(include_str!("../../machinectl/dist/alerts.yml").contains(&rule));
    }
}
