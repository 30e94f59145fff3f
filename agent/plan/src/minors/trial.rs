//! The health check of an API server after a minor version upgrade.

use super::Part;
use crate::desired::Desired;
use crate::judge::Evidence;
use crate::observed::{Observed, Probe};
use crate::stages::Stage;
use crate::verdict::{Plan, Verdict};

/// Checks the health of the upgraded API server. A failure counts against the new version only once
/// its manifest is written, and only while etcd responds.
pub fn api_server_evidence(desired: &Desired, observed: &Observed, plan: &Plan) -> Evidence {
    let kube = &observed.kube;
    let is_new =
        kube.api_server_minor.is_some() && kube.api_server_minor == desired.minor(Part::ApiServer);
    let has_manifest = plan
        .stages
        .contains(&(Stage::ControlPlane, Verdict::Settled));
    let external = desired.etcd.elsewhere && desired.etcd.machines.is_empty();
    match &kube.api_server {
        Probe::Seen(()) if is_new => Evidence::Works,
        _ if !has_manifest => Evidence::Silence("the API server restart is waiting for the maintenance lock".to_owned()),
        _ if !external && observed.etcd.members.seen().is_none() => {
            Evidence::Silence("etcd is not responding".to_owned())
        }
        Probe::Seen(()) => Evidence::Fails("the previous API server version is still responding".to_owned()),
        Probe::Absent => Evidence::Fails("the API server is not listening".to_owned()),
        Probe::Unreadable(why) => Evidence::Fails(why.clone()),
    }
}
