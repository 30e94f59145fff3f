//! Validates the etcd secrets: a CA if the cluster runs its own etcd, or client credentials for an
//! external etcd.

use machine_pki::{inspect_certificate, key_matches_certificate};

use super::{
    SecretsValidationContext, check_ca_certificate, check_single_pem_block, forbidden_for_role,
    missing_for_role,
};
use crate::document::{EtcdClientSection, SecretsDocument};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::Role;

/// Checks that `etcdCA` or `externalEtcd` is present, as the machine requires. The cluster's
/// secrets file is not for a specific machine, so it may have both.
pub(super) fn require_etcd_ca_or_client_cert(
    document: &SecretsDocument,
    recipient: &SecretsValidationContext,
    report: &mut ProblemReport<'_>,
) {
    let root = DocumentPath::root();
    let (ca_at, client_at) = (root.key("etcdCA"), root.key("externalEtcd"));
    let present = (document.etcd_ca.is_some(), document.external_etcd.is_some());
    if let Some(role @ (Role::Worker | Role::Etcd)) = recipient.role
        && present.1
    {
        report.reject_key(&client_at, forbidden_for_role(role));
    }
    if recipient.role == Some(Role::Etcd) && !present.0 {
        report.reject_value(&ca_at, missing_for_role(Role::Etcd));
    }
    if recipient.role != Some(Role::ControlPlane) {
        return;
    }
    match (recipient.external_etcd, present) {
        (Some(true), (has_ca, has_client)) => {
            if has_ca {
                let error = ValueError::new(
                    "is not allowed: the etcd CA is unused, because the cluster has an external etcd",
                );
                report.reject_key(
                    &ca_at,
                    error.with_hint("remove the etcd CA from this machine's secrets"),
                );
            }
            if !has_client {
                let error = ValueError::new("is required because cluster.etcd.external is set");
                report.reject_value(
                    &client_at,
                    error.with_hint(
                        "get ca, certificate and key from the operator of the external etcd",
                    ),
                );
            }
        }
        (Some(false), (_, true)) => {
            let error = ValueError::new(
                "has no effect unless cluster.etcd.external is set, and is not allowed without it",
            );
            report.reject_key(
                &client_at,
                error.with_hint("remove the external etcd credentials from this machine's secrets"),
            );
            if !present.0 {
                report.reject_value(&ca_at, missing_for_role(Role::ControlPlane));
            }
        }
        (Some(false), (false, false)) | (None, (false, false)) => {
            report.reject_value(&ca_at, missing_for_role(Role::ControlPlane));
        }
        _ => {}
    }
}

/// Validates the client credentials for an external etcd.
pub(super) fn validate_external_etcd_credentials(
    section: &EtcdClientSection,
    report: &mut ProblemReport<'_>,
) {
    let at = DocumentPath::root().key("externalEtcd");
    if let Err(error) =
        check_each_certificate(&section.ca, |pem| check_ca_certificate(pem).map(drop))
    {
        report.reject_subtree(&at.key("ca"), error);
    }
    if let Err(error) = check_each_certificate(&section.certificate, |pem| {
        check_single_pem_block(pem, "CERTIFICATE")
    }) {
        report.reject_subtree(&at.key("certificate"), error);
    } else if inspect_certificate(&section.certificate).is_err() {
        report.reject_subtree(
            &at.key("certificate"),
            ValueError::new("is not a PEM certificate"),
        );
    } else if !key_matches_certificate(&section.certificate, &section.key) {
        let error = ValueError::new("the private key does not match the client certificate");
        report.reject_value(&at.key("key"), error);
    }
}

/// Checks each certificate of a bundle or chain, together with the text up to the next certificate.
fn check_each_certificate(
    pem: &str,
    check: impl Fn(&str) -> Result<(), ValueError>,
) -> Result<(), ValueError> {
    let mut start = 0;
    for (next, _) in pem.match_indices("-----BEGIN CERTIFICATE-----").skip(1) {
        check(&pem[start..next])?;
        start = next;
    }
    check(&pem[start..])
}
