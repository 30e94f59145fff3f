//! Preflight checks for etcd disaster recovery: whether the cluster may be recreated from old data,
//! and what the consequences would be.

use crate::etcd::health::ObservedEtcdCluster;
use crate::etcd::membership::{MemberId, count_total_and_responding_voters, quorum};
use crate::etcd::operation::RecoverySource;
use crate::health::probe::Probe;

/// The facts that are gathered before an etcd recovery, to check and explain it.
#[derive(Debug, Clone, PartialEq)]
pub struct EtcdRecoveryContext {
    /// This machine's hostname.
    pub name: String,
    /// The peer URL that this machine's etcd member has or would have.
    pub peer_url: String,
    /// This machine's etcd member ID, if a membership is stored.
    pub own_id: Option<MemberId>,
    /// The state of the etcd cluster, as far as its members respond.
    pub etcd: ObservedEtcdCluster,
    /// Whether this machine has etcd data.
    pub data: Probe<()>,
    /// The IDs of the operations that set etcd data aside on this machine, oldest first.
    pub set_aside: Vec<String>,
    /// Whether an API server responds at the cluster endpoint although this machine knows of no
    /// etcd member.
    pub endpoint_responds: bool,
    /// Whether the API servers run on other machines, and so keep running during the recovery.
    pub has_remote_api_servers: bool,
    /// Whether a bootstrap is in progress.
    pub bootstrapping: bool,
    /// The SHA-256 digest of the Kubernetes CA's public key, as hex.
    pub ca_key_digest: Option<String>,
    /// The digests of the Kubernetes CAs that the current CA has replaced.
    pub retired_ca_key_digests: Vec<String>,
}

impl EtcdRecoveryContext {
    fn is_own(&self, observed: &crate::etcd::health::ObservedMember) -> bool {
        Some(observed.member.id) == self.own_id
            || observed.member.peer_urls.contains(&self.peer_url)
    }

    fn other_members(&self) -> impl Iterator<Item = &crate::etcd::health::ObservedMember> {
        self.etcd.members.iter().filter(|m| !self.is_own(m))
    }

    /// Returns why the recovery is impossible even with `--force`, or `None` if it is possible.
    pub fn reason_recovery_is_impossible(&self, from: &RecoverySource) -> Option<String> {
        if self.bootstrapping {
            return Some(
                "cannot recover etcd while this machine is bootstrapping a cluster: wait until \
                 the bootstrap has finished"
                    .to_owned(),
            );
        }
        match (from, &self.data) {
            (RecoverySource::Data, Probe::Absent) => {
                Some("etcd has no data on this machine: recover from a snapshot".to_owned())
            }
            (RecoverySource::Data, Probe::Unreadable(why)) => Some(format!(
                "cannot determine whether this machine has etcd data to recover from: {why}"
            )),
            (RecoverySource::Aside { order }, _) if !self.set_aside.contains(order) => {
                Some(format!(
                    "this machine has no etcd data that operation {order} set aside; available: {}",
                    self.list_set_aside()
                ))
            }
            _ => None,
        }
    }

    fn list_set_aside(&self) -> String {
        match self.set_aside.as_slice() {
            [] => "nothing".to_owned(),
            orders => orders.join(", "),
        }
    }

    /// Returns why the recovery is unsafe, or `None` if it is safe. It is unsafe if the cluster
    /// still works or may work again. `--force` overrides this check.
    pub fn reason_recovery_is_unsafe(&self, from: &RecoverySource) -> Option<String> {
        let (voter_count, responding) = count_total_and_responding_voters(&self.etcd.member_list());
        let alone = self.other_members().next().is_none();
        // A member that was recovered from the wrong backup is serving again, but must still be
        // able to return to the data that it set aside.
        let restores_set_aside = matches!(from, RecoverySource::Aside { .. }) && alone;
        if self.etcd.read == Probe::Seen(()) && !restores_set_aside {
            let undo_hint = match from {
                RecoverySource::Snapshot { .. } if alone => {
                    return Some(format!(
                        "etcd is serving on this machine, and no data is lost. To undo a mistake \
                         by restoring an older snapshot, repeat the command with --force: the \
                         current data of {} is set aside, and --from-backup restores it",
                        self.name
                    ));
                }
                RecoverySource::Snapshot { .. } => {
                    ". To undo a mistake by restoring an older snapshot, shut down every other etcd member first"
                }
                _ => "",
            };
            return Some(format!(
                "etcd has a quorum and needs no recovery: {responding} of {voter_count} voters respond, and a \
                 quorum needs {}. Remove members that are permanently gone with machinectl etcd \
                 remove-member NAME; machines that lost their disk rejoin automatically{undo_hint}",
                quorum(voter_count)
            ));
        }
        let alive: Vec<_> = self
            .other_members()
            .filter(|m| m.told.seen().is_some())
            .map(|m| m.member.display_name())
            .collect();
        if !alive.is_empty() {
            return Some(format!(
                "other etcd members still respond ({}): {responding} of {voter_count} voters respond, and \
                 etcd recovers automatically once {} do. Start the remaining members, or shut \
                 down every other member first",
                alive.join(", "),
                quorum(voter_count)
            ));
        }
        self.endpoint_responds.then(|| {
            "an API server responds at the cluster endpoint: a cluster already exists, and \
             recovering this machine would create a second cluster"
                .to_owned()
        })
    }

    /// Whether a snapshot belongs to another cluster. `snapshot_cas` holds the key digests of the
    /// client CAs found in the snapshot, and is empty if they are unknown.
    pub fn is_from_other_cluster(&self, snapshot_cas: &[String]) -> bool {
        let own = |own| !snapshot_cas.is_empty() && !snapshot_cas.contains(own);
        self.ca_key_digest.as_ref().is_some_and(own) && !self.is_from_before_rotation(snapshot_cas)
    }

    /// Whether a snapshot of this cluster was taken before its last CA rotation had finished.
    pub fn is_from_before_rotation(&self, snapshot_cas: &[String]) -> bool {
        let mut retired = self.retired_ca_key_digests.iter();
        retired.any(|retired| snapshot_cas.contains(retired))
    }

    /// Explains the state of etcd and the consequences of the recovery, one statement per line.
    pub fn describe_state_and_consequences(&self, from: &RecoverySource) -> Vec<String> {
        let mut lines = Vec::new();
        for observed in &self.etcd.members {
            let own_marker = if self.is_own(observed) {
                " (this machine)"
            } else {
                ""
            };
            let state = match &observed.told {
                Probe::Seen(status) => format!(
                    "responds: Raft term {}, index {}, {} bytes",
                    status.raft_term, status.raft_index, status.db_bytes
                ),
                Probe::Unreadable(why) => format!("is not responding: {why}"),
                Probe::Absent => "belongs to another cluster".to_owned(),
            };
            lines.push(format!(
                "etcd member {}{own_marker} {state}",
                observed.member.display_name()
            ));
        }
        let positions = self.etcd.members.iter().filter_map(|m| {
            let status = m.told.seen()?;
            Some((
                (status.raft_term, status.raft_index),
                m.member.display_name(),
            ))
        });
        if let Some((_, name)) = positions.max_by_key(|(position, _)| *position) {
            lines.push(format!(
                "{name} has the most recent data of the etcd members that respond"
            ));
        }
        let source = match from {
            RecoverySource::Snapshot { .. } => {
                "the snapshot: anything written after the snapshot was taken is lost"
            }
            RecoverySource::Data => {
                "this machine's own data: writes that it had not received are lost, so recover on \
                 the machine whose etcd member has the most recent data"
            }
            RecoverySource::Aside { .. } => {
                "the etcd data that was set aside: anything written since then is lost"
            }
        };
        lines.push(format!("the new etcd cluster starts from {source}"));
        lines.push(if self.has_remote_api_servers {
            format!(
                "{} becomes the only etcd member; etcd on this machine is stopped first, and \
                 restarted with the recovered data. The API servers keep running with stale \
                 caches: afterwards, reboot every control plane, one at a time",
                self.name
            )
        } else {
            format!(
                "{} becomes the only etcd member; the API server, the controllers and etcd on \
                 this machine are stopped first, and restarted with the recovered data",
                self.name
            )
        });
        if self.data != Probe::Absent {
            lines.push(
                "this machine's current etcd data is kept as member.before-recover-…; nothing is \
                 deleted"
                    .to_owned(),
            );
        }
        if !self.set_aside.is_empty() {
            lines.push(format!(
                "older etcd data on this machine was set aside by operation {}: --from-backup \
                 restores it",
                self.list_set_aside()
            ));
        }
        let others: Vec<_> = self
            .other_members()
            .map(|m| m.member.display_name())
            .collect();
        if !others.is_empty() {
            lines.push(format!(
                "{} must not restart with the old etcd data: that would form a second cluster \
                 whose API servers serve stale data. If such a machine returns, run machinectl \
                 etcd leave --discard -n NODE, and it rejoins as a new member",
                others.join(", ")
            ));
        }
        lines
    }
}

/// The maximum number of Secret names to list in a message.
const MAX_LISTED_SECRETS: usize = 3;

/// Formats Secret names for a message: the first few names, followed by the number of further
/// Secrets.
pub fn format_secret_names(secrets: &[&str]) -> String {
    let listed = secrets
        .get(..MAX_LISTED_SECRETS)
        .unwrap_or(secrets)
        .join(", ");
    match secrets.len().saturating_sub(MAX_LISTED_SECRETS) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

/// Returns why a snapshot is unusable if it contains `secrets` that no key in this machine's config
/// can decrypt. `secretbox` is whether they are encrypted with the provider that machined uses.
pub fn undecryptable_secrets_message(secrets: &[&str], secretbox: bool) -> Option<String> {
    let next = if secretbox {
        "give the control planes the missing key first. The key rotation that followed this \
         snapshot saved the key in secrets.yaml.oldN next to secrets.yaml: machinectl rotate \
         encryption-key DIR --read-with DIR/secrets.yaml.oldN adds it to their configs as \
         previousEncryptionKey"
    } else {
        "the Secrets were encrypted with another cluster's provider. If that cluster was taken \
         over, machinectl rotate encryption-key DIR --read-with DIR/secrets.yaml.oldN restores its \
         keys. Otherwise rewrite them unencrypted in that cluster, and take a new snapshot"
    };
    (!secrets.is_empty()).then(|| {
        format!(
            "the snapshot contains Secrets that are encrypted with a key that this machine's \
             config does not have: {}. The API server would never become ready. Next: {next}",
            format_secret_names(secrets)
        )
    })
}

#[cfg(test)]
mod tests;
