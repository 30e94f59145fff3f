//! Checks that the cluster is reachable and healthy enough for a machine to join.

use std::net::IpAddr;

use super::machines::{old_machine_of, peer_host};
use super::settings::REIMPORT_HINT;
use super::{Blocker, BlockerKind, Survey, TakeoverSurvey, blocker};
use crate::survey::EtcdMember;
use crate::survey::takeover::{QueryError, QueryErrorKind};

pub(super) fn check(survey: &Survey, takeover: &TakeoverSurvey) -> Vec<Blocker> {
    let live = match &takeover.live {
        Ok(live) => live,
        Err(failure) => return vec![query_blocker("the Kubernetes API", failure)],
    };
    let etcd = match &live.etcd {
        Ok(etcd) => etcd,
        Err(failure) => return vec![query_blocker("etcd", failure)],
    };
    let mut found = Vec::new();
    for alarm in &etcd.alarms {
        found.push(blocker(
            BlockerKind::TakeoverEtcd,
            format!("etcd has an active alarm: {alarm}"),
            "compact and defragment etcd for NOSPACE, or replace the member for CORRUPT; then run \
             etcdctl alarm disarm",
        ));
    }
    for member in &etcd.members {
        let problem = match member.silent.as_str() {
            _ if member.name.is_empty() => "it has never started",
            "" if member.learner => "it is still a learner",
            "" => continue,
            reason => reason,
        };
        found.push(blocker(
            BlockerKind::TakeoverEtcd,
            format!("{} is unhealthy: {problem}", describe_member(member)),
            format!(
                "repair the member, and check that this workstation can reach its client URL; if \
                 its machine no longer exists, run etcdctl member remove {:x}",
                member.id
            ),
        ));
    }
    let has_ip = |url: &String| peer_host(url).is_some_and(|host| host.parse::<IpAddr>().is_ok());
    for member in &etcd.members {
        if takeover.settings.has_stacked_etcd() && !member.peer_urls.iter().any(has_ip) {
            found.push(blocker(
                BlockerKind::TakeoverEtcd,
                format!(
                    "{} has no IP address in its peer URL, so new machines cannot find it",
                    describe_member(member)
                ),
                format!(
                    "run etcdctl member update {:x} --peer-urls https://ADDRESS:2380",
                    member.id
                ),
            ));
        }
    }
    for node in takeover.old_nodes() {
        let name = &node.summary.name;
        // The API server of a machine that is being retired has lost its etcd member, or is off.
        let should_serve = if takeover.settings.has_stacked_etcd() {
            etcd.members
                .iter()
                .filter_map(|member| old_machine_of(member, survey, takeover))
                .any(|old| old.name == *name)
        } else {
            node.summary.ready
        };
        if should_serve && let Some(Err(failure)) = &node.api_server {
            found.push(query_blocker(&format!("the API server on {name}"), failure).on(name));
        }
    }
    found
}

pub(super) fn describe_member(member: &EtcdMember) -> String {
    match member.name.as_str() {
        "" => format!(
            "etcd member {:x} ({})",
            member.id,
            member.peer_urls.join(",")
        ),
        name => format!("etcd member {name}"),
    }
}

fn query_blocker(subject: &str, failure: &QueryError) -> Blocker {
    let message = format!("cannot query {subject}: {}", failure.message);
    match failure.kind {
        QueryErrorKind::NotPermitted | QueryErrorKind::Refused => blocker(
            BlockerKind::TakeoverKeys,
            message,
            format!(
                "if a certificate has expired, renew it; if the secrets file has another cluster's CA, {REIMPORT_HINT}"
            ),
        ),
        _ => blocker(
            BlockerKind::TakeoverUnreachable,
            message,
            format!(
                "check that {subject} is healthy, that this workstation can reach it, and the addresses in the cluster file"
            ),
        ),
    }
}
