//! The `backup` stage, which starts an etcd backup when one is due. A separate process takes the
//! backup.

use super::etcd_address::begun;
use super::look::Look;
use crate::action::Action;
use crate::backup::{Due, Now, due};
use crate::observed::Probe;
use crate::verdict::Verdict;

/// Starts an etcd backup if one is due. This stage never blocks, because nothing on the machine
/// depends on it; a failed backup is reported as a condition.
pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let observed = look.observed;
    let open = observed.orders.etcd.seen().is_some_and(|order| !order.done);
    let (Some(interval), Some(members)) = (
        look.desired.etcd.backup_interval,
        observed.etcd.members.seen(),
    ) else {
        return Verdict::Settled;
    };
    let Some(own) = begun(look, members).filter(|_| !open && !observed.orders.going_down) else {
        return Verdict::Settled;
    };
    let now = Now {
        clock: look.now,
        up: observed.host.up,
    };
    let over = match &observed.etcd.backups.record {
        Probe::Seen(seen) => Some(seen.revision),
        Probe::Absent => Some(0),
        Probe::Unreadable(_) => None,
    };
    match due(
        interval,
        look.desired.etcd.backup_sends,
        members,
        own.id,
        &observed.etcd.backups,
        now,
    ) {
        Some(due) => Verdict::act(vec![Action::BackUpEtcd {
            id: own.id,
            take: due == Due::Take,
            over,
        }]),
        None => Verdict::Settled,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::backup::{BackupRun, BackupsSeen, Runs};
    use crate::observed::{Observed, Probe};
    use crate::stages::etcd::tests::{desired_at, members, said};
    use crate::stages::{Stage, verdict};

    type Change = fn(&mut Observed, BackupsSeen);

    #[test]
    fn one_is_taken_where_the_config_wants_it_and_nothing_else_is_going_on() {
        let mut desired = desired_at("192.0.2.9", None);
        let mut observed = Observed::default();
        observed.etcd.members = Probe::Seen(members(&["1 own own 90", "2 b b 90"]));
        let decided = |desired: &_, observed: &Observed| {
            said(&verdict(Stage::Backup, desired, observed, 1_800_000_000).unwrap())
        };
        assert_eq!(decided(&desired, &observed), "Settled");
        desired.etcd.backup_interval = Some(Duration::from_secs(3600));
        assert_eq!(decided(&desired, &observed), "take an etcd backup");
        let runs = BackupsSeen {
            taking: Runs {
                last: Some(BackupRun {
                    began: 0,
                    ended: None,
                }),
                end: None,
            },
            ..BackupsSeen::default()
        };
        let changes: [(&str, Change); 4] = [
            ("the machine is shutting down", |o, _| o.orders.going_down = true),
            ("no etcd member responds", |o, _| {
                o.etcd.members = Probe::Unreadable("off".to_owned())
            }),
            ("a backup is already running", |o, runs| o.etcd.backups = runs),
            ("the machine is not an etcd member", |o, _| {
                o.etcd.members = Probe::Seen(members(&["2 b b 90"]));
            }),
        ];
        for (why, change) in changes {
            let mut observed = observed.clone();
            change(&mut observed, runs.clone());
            assert_eq!(decided(&desired, &observed), "Settled", "{why}");
        }
    }
}
