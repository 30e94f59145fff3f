//! Whether a cluster may be made again of old data, and what that would mean.

use crate::etcd_health::EtcdSeen;
use crate::membership::{MemberId, quorum, voters};
use crate::observed::Probe;
use crate::order::RecoverySource;

/// What is known before anything is done.
#[derive(Debug, Clone, PartialEq)]
pub struct Survey {
    /// This machine's name.
    pub name: String,
    /// Where this machine's member is, or would be.
    pub peer_url: String,
    /// Its member's id, if one is remembered.
    pub own: Option<MemberId>,
    /// etcd, as far as it answers.
    pub etcd: EtcdSeen,
    /// Whether etcd has data here.
    pub data: Probe<()>,
    /// The orders whose data is aside here, the newest last.
    pub aside: Vec<String>,
    /// Whether an API server of this cluster answers where this machine knows of no member.
    pub endpoint_answers: bool,
    /// API servers run on other machines, which go on meanwhile.
    pub api_elsewhere: bool,
    /// A bootstrap that is going on.
    pub bootstrapping: bool,
    /// The API servers' authority: SHA-256 of its public key, hexadecimal.
    pub authority: Option<String>,
}

impl Survey {
    fn is_own(&self, seen: &crate::etcd_health::MemberSeen) -> bool {
        Some(seen.member.id) == self.own || seen.member.peer_urls.contains(&self.peer_url)
    }

    fn others(&self) -> impl Iterator<Item = &crate::etcd_health::MemberSeen> {
        self.etcd.members.iter().filter(|m| !self.is_own(m))
    }

    /// Why nothing may be done, whatever is said; none where it may.
    pub fn forbidden(&self, from: &RecoverySource) -> Option<String> {
        if self.bootstrapping {
            return Some("this machine is making a cluster by order: wait for that".to_owned());
        }
        match (from, &self.data) {
            (RecoverySource::Data, Probe::Absent) => {
                Some("etcd has no data on this machine: recover from a snapshot".to_owned())
            }
            (RecoverySource::Data, Probe::Unreadable(why)) => {
                Some(format!("cannot tell whether etcd has data here: {why}"))
            }
            (RecoverySource::Aside { order }, _) if !self.aside.contains(order) => Some(format!(
                "nothing that {order} has set aside is on this machine; there is: {}",
                self.shown_aside()
            )),
            _ => None,
        }
    }

    fn shown_aside(&self) -> String {
        match self.aside.as_slice() {
            [] => "nothing".to_owned(),
            orders => orders.join(", "),
        }
    }

    /// Why it should not be done: a cluster that lives, or may live again. None where it should.
    pub fn refused(&self, from: &RecoverySource) -> Option<String> {
        let (all, answer) = voters(&self.etcd.listed());
        let alone = self.others().next().is_none();
        // Who was recovered from the wrong copy serves by now, and is to go back all the same.
        let goes_back = matches!(from, RecoverySource::Aside { .. }) && alone;
        if self.etcd.read == Probe::Seen(()) && !goes_back {
            let mistake = match from {
                RecoverySource::Snapshot { .. } if alone => {
                    return Some(format!(
                        "etcd serves here, and nothing is lost. To undo a mistake with an older copy, say it again with \
                         --force: what {} has now is set aside, and --from-backup brings it back",
                        self.name
                    ));
                }
                RecoverySource::Snapshot { .. } => {
                    ". To undo a mistake with an older copy, shut every other member down first"
                }
                _ => "",
            };
            return Some(format!(
                "etcd has its quorum: of {all} voters {answer} answer, and {} are needed. Members that \
                 are gone are taken out (machinectl etcd remove NAME), machines that lost their disk \
                 join by themselves{mistake}",
                quorum(all)
            ));
        }
        let alive: Vec<_> = self
            .others()
            .filter(|m| m.told.seen().is_some())
            .map(|m| m.member.shown())
            .collect();
        if !alive.is_empty() {
            return Some(format!(
                "{} still answers: of {all} voters {answer} answer, and with {} etcd serves again by \
                 itself. Bring the others up, or shut every other member down first",
                alive.join(", "),
                quorum(all)
            ));
        }
        self.endpoint_answers.then(|| {
            "an API server answers at the cluster's endpoint: a cluster is there, and this machine \
             would make a second one"
                .to_owned()
        })
    }

    /// Whether a snapshot is of another cluster. `authorities`: whose clients it would have, where that is known.
    pub fn is_anothers(&self, authorities: &[String]) -> bool {
        let own = |own| !authorities.is_empty() && !authorities.contains(own);
        self.authority.as_ref().is_some_and(own)
    }

    /// What it means, line by line.
    pub fn explained(&self, from: &RecoverySource) -> Vec<String> {
        let mut lines = Vec::new();
        for seen in &self.etcd.members {
            let whose = if self.is_own(seen) {
                " (this machine)"
            } else {
                ""
            };
            let state = match &seen.told {
                Probe::Seen(told) => format!(
                    "answers: term {}, index {}, {} bytes",
                    told.raft_term, told.raft_index, told.db_bytes
                ),
                Probe::Unreadable(why) => format!("does not answer: {why}"),
                Probe::Absent => "is of another cluster".to_owned(),
            };
            lines.push(format!("member {}{whose} {state}", seen.member.shown()));
        }
        let furthest = self.etcd.members.iter().filter_map(|m| {
            let told = m.told.seen()?;
            Some(((told.raft_term, told.raft_index), m.member.shown()))
        });
        if let Some((_, name)) = furthest.max_by_key(|(far, _)| *far) {
            lines.push(format!("of those that answer {name} has come furthest"));
        }
        let what = match from {
            RecoverySource::Snapshot { .. } => "the snapshot: what was written after it is lost",
            RecoverySource::Data => {
                "this machine's own data: what it had not heard of is lost, so take the machine \
                 whose member has come furthest"
            }
            RecoverySource::Aside { .. } => "what was set aside: what was written after it is lost",
        };
        lines.push(format!("the new cluster begins with {what}"));
        lines.push(if self.api_elsewhere {
format!(
                "{} becomes its only member; etcd here stops first, and starts again with it. API servers \
                 go on with what they remember of before: reboot every control plane afterwards, one \
                 after the other",
                self.name
            )
} else {
format!(
                "{} becomes its only member; API server, controllers and etcd here stop first, and start \
                 again with it",
                self.name
            )
});
        if self.data != Probe::Absent {
            lines.push(
                "the data that is here is kept beside it as member.before-recover-…; nothing is deleted"
                    .to_owned(),
            );
        }
        if !self.aside.is_empty() {
            lines.push(format!(
                "data of before is aside too, by {}: --from-backup takes it",
                self.shown_aside()
            ));
        }
        let others: Vec<_> = self.others().map(|m| m.member.shown()).collect();
        if !others.is_empty() {
            lines.push(format!(
                "{} must not come back as before: together they would be a second cluster whose API \
                 servers serve the old data. Where one comes back: machinectl etcd leave --discard -n \
                 NODE, and it joins anew",
                others.join(", ")
            ));
        }
        lines
    }
}

/// As many are named.
const NAMED: usize = 3;

/// Some Secrets of many, by their names.
pub fn named(secrets: &[&str]) -> String {
    let named = secrets.get(..NAMED).unwrap_or(secrets).join(", ");
    match secrets.len().saturating_sub(NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Why old data would be of no use: Secrets in it that no key of this machine's config opens. `secretbox`: whether they are
/// encrypted as machines do it.
pub fn unreadable(secrets: &[&str], secretbox: bool) -> Option<String> {
    let next = if secretbox {
        "give the control planes that key first. The change of the key after this data has left it in a secrets.yaml.oldN \
             beside secrets.yaml: machinectl rotate encryption-key DIR --read-with DIR/secrets.yaml.oldN puts it into their \
             configs as previousEncryptionKey"
    } else {
        "another cluster has encrypted them in a way that machines do not know: write them unencrypted there, and take \
             another copy"
    };
    (!secrets.is_empty()).then(|| {
        format!(
            "Secrets in it are encrypted with a key that this machine's config does not have: {}. Its API server would \
             never get ready. Next: {next}",
            named(secrets)
        )
    })
}

#[cfg(test)]
mod tests;
