//! Evidence about an API server that has been given a new minor.

use super::Part;
use crate::desired::Desired;
use crate::judge::Evidence;
use crate::observed::{Observed, Probe};
use crate::stages::Stage;
use crate::verdict::{Plan, Verdict};

/// It counts against the new one only once that has its manifest, and while etcd answers.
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
        _ if !has_manifest => Evidence::Silence("it waits for its turn".to_owned()),
        _ if !external && observed.etcd.members.seen().is_none() => {
            Evidence::Silence("etcd does not answer".to_owned())
        }
        Probe::Seen(()) => Evidence::Fails("the one of before still answers".to_owned()),
        Probe::Absent => Evidence::Fails("it does not listen".to_owned()),
        Probe::Unreadable(why) => Evidence::Fails(why.clone()),
    }
}
