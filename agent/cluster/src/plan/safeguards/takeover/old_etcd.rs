//! Finds settings and data of the old etcd members that would harm the cluster after a join.

use machine_config::{MachineConfig, TakeoverSource};

use super::health::describe_member;
use super::machines::old_machine_of;
use super::{Blocker, BlockerKind, Survey, TakeoverSurvey, blocker, short_list};

const QUOTA_FLAG: &str = "quota-backend-bytes";
/// etcd's quota if the flag is missing or 0.
const DEFAULT_QUOTA: u64 = 2 << 30;

pub(super) fn check(survey: &Survey, takeover: &TakeoverSurvey) -> Vec<Blocker> {
    let mut found = check_access(takeover);
    for old in old_members(survey, takeover) {
        let name = old.machine;
        let value = old.flag("force-new-cluster");
        if value.is_some_and(|value| !["0", "f", "false"].contains(&&*value.to_lowercase())) {
            let message = format!(
                "{name}: etcd runs with --force-new-cluster, so its next restart would remove all \
                 other members and lose their writes"
            );
            let next = if old.has_pod {
                "remove the flag, or the variable ETCD_FORCE_NEW_CLUSTER, from \
                 /etc/kubernetes/manifests/etcd.yaml, and wait for etcd to restart"
            } else {
                "remove the flag from the etcd service on that machine, and restart the service"
            };
            found.push(blocker(BlockerKind::TakeoverEtcd, message, next).on(name));
        }
    }
    let size = takeover.etcd().map_or(0, |etcd| etcd.database_bytes);
    if let Some(quota) = smallest_new_quota(takeover).filter(|quota| size >= *quota) {
        found.push(blocker(
            BlockerKind::TakeoverEtcd,
            format!(
                "etcd's database has {size} bytes, but a new member's quota is {quota} bytes, so \
                 that member would stop all writes with a NOSPACE alarm"
            ),
            format!("raise {QUOTA_FLAG} in cluster.etcd.extraArgs, or compact and defragment etcd"),
        ));
    }
    found
}

pub(super) fn warnings(survey: &Survey, takeover: &TakeoverSurvey) -> Vec<String> {
    let (mut found, mut services) = (Vec::new(), Vec::new());
    for old in old_members(survey, takeover) {
        let name = old.machine;
        if let Some(file) = old.flag("config-file") {
            found.push(format!(
                "{name}: etcd reads its settings from {file}, and the import checks only one \
                 member's copy; make sure that force-new-cluster is off in this file"
            ));
        } else if !old.has_pod {
            services.push(name);
        }
        if let Some((old, new)) = old.quota().zip(smallest_new_quota(takeover))
            && new < quota_in_force(old)
        {
            found.push(format!(
                "{name}: etcd has a larger {QUOTA_FLAG} ({old}) than new members, which stop all \
                 writes at {new} bytes; copy the value to cluster.etcd.extraArgs"
            ));
        }
    }
    // Talos passes all of etcd's settings on the command line.
    if !services.is_empty() && takeover.settings.section.from != TakeoverSource::Talos {
        found.push(format!(
            "etcd runs as a host service on {}, so its environment cannot be checked; make sure \
             that its environment file, such as /etc/etcd.env, does not set \
             ETCD_FORCE_NEW_CLUSTER, with which a restart would remove all other members",
            short_list(&services)
        ));
    }
    if let Some(etcd) = takeover.etcd().filter(|etcd| !etcd.other_keys.is_empty()) {
        found.push(format!(
            "etcd has keys that do not belong to Kubernetes ({}); their clients, such as Calico \
             or Cilium with an etcd datastore, know only the old members' addresses; before you \
             retire a control plane, move them to the Kubernetes datastore, or give them the new \
             members' addresses and open port 2379 in machine.network.firewall.ingress",
            short_list(&etcd.other_keys)
        ));
    }
    found
}

/// New machines use only TLS, and have no etcd user.
fn check_access(takeover: &TakeoverSurvey) -> Vec<Blocker> {
    let mut found = Vec::new();
    let Some(etcd) = takeover
        .etcd()
        .filter(|_| takeover.settings.has_stacked_etcd())
    else {
        return found;
    };
    if etcd.has_authentication {
        found.push(blocker(
            BlockerKind::TakeoverEtcd,
            "etcd's own authentication is enabled, so etcd would deny the requests of new machines",
            "make sure that all members run with --client-cert-auth, and run etcdctl auth disable \
             as etcd's root user",
        ));
    }
    for member in &etcd.members {
        if let Some(url) = member
            .peer_urls
            .iter()
            .find(|url| url.starts_with("http://"))
        {
            found.push(blocker(
                BlockerKind::TakeoverEtcd,
                format!(
                    "{} has the peer URL {url}, but new members need TLS between peers",
                    describe_member(member)
                ),
                format!(
                    "give every member a peer certificate from the etcd CA; then run etcdctl \
                     member update {:x} --peer-urls {}, and restart the member with that URL",
                    member.id,
                    url.replacen("http", "https", 1)
                ),
            ));
        }
    }
    found
}

/// The settings of the etcd member on an old machine, from its mirror pod and from the member.
struct OldMember<'a> {
    machine: &'a str,
    has_pod: bool,
    flags: Vec<&'a (String, String)>,
    reported_quota: Option<i64>,
}

impl OldMember<'_> {
    fn flag(&self, flag: &str) -> Option<&str> {
        let last = self.flags.iter().rfind(|(name, _)| name == flag);
        last.map(|(_, value)| value.as_str())
    }

    fn quota(&self) -> Option<i64> {
        self.reported_quota
            .or_else(|| self.flag(QUOTA_FLAG)?.parse().ok())
    }
}

fn old_members<'a>(survey: &Survey, takeover: &'a TakeoverSurvey) -> Vec<OldMember<'a>> {
    let mut found = Vec::new();
    for node in takeover.old_nodes() {
        found.extend(node.flags.get("etcd").map(|flags| OldMember {
            machine: &node.summary.name,
            has_pod: true,
            flags: flags.iter().collect(),
            reported_quota: None,
        }));
    }
    let Some(etcd) = takeover.etcd() else {
        return found;
    };
    for member in &etcd.members {
        let (Some(old), Some(settings)) = (
            old_machine_of(member, survey, takeover),
            etcd.member_settings.get(&member.name),
        ) else {
            continue;
        };
        match found.iter_mut().find(|known| known.machine == old.name) {
            Some(known) => {
                known.flags.extend(&settings.flags);
                known.reported_quota = settings.quota_bytes;
            }
            None => found.push(OldMember {
                machine: &old.name,
                has_pod: false,
                flags: settings.flags.iter().collect(),
                reported_quota: settings.quota_bytes,
            }),
        }
    }
    found
}

/// Returns `None` if the new machines run no etcd member.
fn smallest_new_quota(takeover: &TakeoverSurvey) -> Option<u64> {
    let settings = &takeover.settings;
    let quota = |config: &MachineConfig| {
        let mut args = config.etcd().extra_args.iter();
        let flag = args.rfind(|arg| arg.name == QUOTA_FLAG);
        quota_in_force(flag.and_then(|arg| arg.value.parse().ok()).unwrap_or(0))
    };
    let configs = settings.other_configs.iter().chain([&settings.config]);
    configs
        .map(quota)
        .min()
        .filter(|_| settings.has_stacked_etcd())
}

/// A negative value turns the quota off.
fn quota_in_force(configured: i64) -> u64 {
    match configured {
        0 => DEFAULT_QUOTA,
        bytes => u64::try_from(bytes).unwrap_or(u64::MAX),
    }
}
