//! Collects the facts about a cluster that is being taken over, and changes nothing.

mod add_ons;
mod api_clients;
mod core_dns;
mod dns_services;
mod finish;
mod image;
mod kubelets;
mod missing_section;
pub(super) mod observe;
mod observe_etcd;
mod other_keys;
mod pods;
mod stored_data;

use std::time::SystemTime;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use machine_cluster::survey::takeover::{KeyFacts, QueryError, QueryErrorKind, TakeoverSettings};
use machine_pki::{
    CaKind, certificate_fingerprint, is_within_validity_period, public_key_fingerprint,
};

use crate::cluster_file::ClusterFile;
use crate::failure::{Failure, FailureKind};

pub(crate) use missing_section::block_second_cluster;
pub(crate) use observe::extend_survey;

/// Returns `None` if no control plane's config has `cluster.takeover`.
pub(crate) fn settings_of(file: &ClusterFile) -> Option<TakeoverSettings> {
    let machines = || file.definition.present_machines();
    let render = |name: &str| {
        let config = file.configs.render(name)?.config;
        config.takeover().is_some().then_some(config)
    };
    let mut configs = machines()
        .filter(|machine| machine.role.is_control_plane())
        .filter_map(|machine| render(&machine.name));
    let config = configs.next().or_else(|| file.control_plane_config())?;
    let section = config.takeover()?.clone();
    Some(TakeoverSettings {
        other_configs: configs.collect(),
        without_section: machines()
            .filter(|machine| render(&machine.name).is_none())
            .map(|machine| machine.name.clone())
            .collect(),
        addresses: machines()
            .filter_map(|machine| Some((machine.name.clone(), machine.cluster_ip()?)))
            .collect(),
        keys: key_facts(file, section.etcd_minor.is_some()),
        section,
        config,
    })
}

fn key_facts(file: &ClusterFile, has_stacked_etcd: bool) -> KeyFacts {
    let secrets = &file.secrets;
    let mut unusable_cas = vec![CaKind::Kubernetes, CaKind::FrontProxy];
    unusable_cas.extend(has_stacked_etcd.then_some(CaKind::Etcd));
    unusable_cas.retain(|kind| {
        secrets
            .signing_ca(*kind)
            .is_none_or(|ca| !is_within_validity_period(ca.certificate_pem(), SystemTime::now()))
    });
    let pair = secrets.service_account.as_ref();
    let key_id = |public: &String| {
        let hex = public_key_fingerprint(public)?;
        Some(BASE64URL_NOPAD.encode(&HEXLOWER.decode(hex.as_bytes()).ok()?))
    };
    let additional = pair.iter().flat_map(|pair| &pair.additional_public_keys);
    KeyFacts {
        unusable_cas,
        front_proxy_fingerprint: secrets
            .ca(CaKind::FrontProxy)
            .and_then(|ca| certificate_fingerprint(&ca.issuing_certificate))
            .unwrap_or_default(),
        token_key_id: pair
            .and_then(|pair| key_id(&pair.public))
            .unwrap_or_default(),
        additional_token_key_ids: additional.filter_map(key_id).collect(),
        has_imported_encryption: secrets.encryption.imported.is_some(),
    }
}

impl From<Failure> for QueryError {
    fn from(failure: Failure) -> Self {
        let kind = match failure.kind {
            FailureKind::NotPermitted => QueryErrorKind::NotPermitted,
            FailureKind::Refused => QueryErrorKind::Refused,
            _ => QueryErrorKind::Other,
        };
        Self {
            kind,
            message: failure.message,
        }
    }
}
