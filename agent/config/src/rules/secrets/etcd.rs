//! Validates the etcd secrets: a CA if the cluster runs its own etcd, or client credentials for an
//! external etcd.

use machine_pki::{inspect, key_matches};

use super::{Holder, check_certificate, missing, not_for, only_section};
use crate::document::{EtcdClientSection, SecretsDocument};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::Role;

/// Checks that `etcdCA` or `externalEtcd` is present, as the machine requires. The cluster's
/// secrets file is not for a specific machine, so it may have both.
pub(super) fn whose(document: &SecretsDocument, holder: &Holder, report: &mut Report<'_>) {
    let root = Path::root();
    let (authority, client) = (root.key("etcdCA"), root.key("externalEtcd"));
    let there = (document.etcd_ca.is_some(), document.external_etcd.is_some());
    if let Some(role @ (Role::Worker | Role::Etcd)) = holder.role
        && there.1
    {
        report.key(&client, not_for(role));
    }
    if holder.role == Some(Role::Etcd) && !there.0 {
        report.value(&authority, missing(Role::Etcd));
    }
    if holder.role != Some(Role::ControlPlane) {
        return;
    }
    match (holder.external_etcd, there) {
        (Some(true), (of_its_own, of_another)) => {
            if of_its_own {
                let fault = Fault::new("the etcd CA is unused, because the cluster has an external etcd");
                report.key(&authority, fault.hint("remove the field from this machine's secrets"));
            }
            if !of_another {
                let fault = Fault::new("is required because cluster.etcd.external is set");
                report.value(
                    &client,
                    fault.hint("get ca, certificate and key from the operator of the external etcd"),
                );
            }
        }
        (Some(false), (_, true)) => {
            let fault = Fault::new("has no effect unless cluster.etcd.external is set");
            report.key(&client, fault.hint("remove the field from this machine's secrets"));
            if !there.0 {
                report.value(&authority, missing(Role::ControlPlane));
            }
        }
        (Some(false), (false, false)) | (None, (false, false)) => {
            report.value(&authority, missing(Role::ControlPlane));
        }
        _ => {}
    }
}

/// Validates the client credentials for an external etcd.
pub(super) fn judge(section: &EtcdClientSection, report: &mut Report<'_>) {
    let at = Path::root().key("externalEtcd");
    if let Err(fault) = check_certificate(&section.ca) {
        report.wrong(&at.key("ca"), fault);
    }
    if let Err(fault) = only_section(&section.certificate, "CERTIFICATE") {
        report.wrong(&at.key("certificate"), fault);
    } else if inspect(&section.certificate).is_err() {
        report.wrong(
            &at.key("certificate"),
            Fault::new("is not a PEM certificate"),
        );
    } else if !key_matches(&section.certificate, &section.key) {
        let fault = Fault::new("the private key does not match the client certificate");
        report.value(&at.key("key"), fault);
    }
}
