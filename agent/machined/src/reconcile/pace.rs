//! Computes how long the reconciler pauses between passes.

use std::time::Duration;

use machine_plan::observed::{Observed, ProxyLeft};

/// The first step of the backoff while the machine is not settled, as a number of passes and the
/// pause after each. Polling starts fast, because most waits are short and other machines may be
/// waiting for this one.
const QUICK: (usize, Duration) = (30, Duration::from_millis(250));
const WAITING: (usize, Duration) = (22, Duration::from_secs(1));
const CALM: Duration = Duration::from_secs(5);

/// The pause after a pass is at least this multiple of the pass's CPU time. Reconciling thus uses
/// at most a tenth of a CPU, which matters if CPUs are slow or shared by machines that wait for
/// each other. Time spent waiting, such as for a remote API server, extends the pause only by the
/// same amount.
const REST: u32 = 9;

/// Returns the pause for an unsettled machine after `idle_passes` passes without a change.
/// `wall_time` and `cpu_time` are those of the last pass.
pub(super) fn waiting(looks: usize, whole: Duration, took: Duration) -> Duration {
    let pause = match looks {
        looks if looks < QUICK.0 => QUICK.1,
        looks if looks < QUICK.0 + WAITING.0 => WAITING.1,
        _ => CALM,
    };
    pause.max((took * REST).max(whole).min(CALM))
}

/// Returns the CPU time that this process has used so far.
pub(super) fn processor() -> Duration {
    let spent = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::try_from(spent).unwrap_or_default()
}

/// The pause between passes on a settled machine that holds the virtual IP and so should not lead
/// etcd. No event signals that it was elected or that members joined, so it polls. A pass takes a
/// few milliseconds of CPU time.
const LEADS: Duration = Duration::from_secs(15);

/// The pause between passes while a kube-proxy that the config disables is still running. No event
/// signals that its pod has stopped, and its rules must be removed then.
const ENDS: Duration = Duration::from_secs(15);

/// The pause between passes on a settled machine. Most changes wake the reconciler; this only
/// limits how long a certificate that is due for renewal, or an unwatched change, goes unnoticed.
pub(super) const SETTLED: Duration = Duration::from_secs(300);

/// Returns the pause after a reconcile pass that found the machine settled.
pub(super) fn settled_for(observed: &Observed) -> Duration {
    if observed.host.holds_virtual_ip && observed.etcd.members.seen().is_some() {
        return LEADS;
    }
    match observed.kube.proxy_left {
        ProxyLeft::Runs => ENDS,
        ProxyLeft::Nothing | ProxyLeft::Rules => SETTLED,
    }
}

#[cfg(test)]
mod tests {
    use machine_plan::membership::{Member, MemberId};
    use machine_plan::observed::Probe;

    use super::*;

    #[test]
    fn who_may_come_to_lead_beside_the_virtual_ip_looks_often() {
        let member = Member {
            id: MemberId(1),
            name: "cp1".to_owned(),
            peer_urls: Vec::new(),
            learner: false,
            leader: false,
            applied: Probe::Absent,
        };
        let pause = |members: usize, holds_virtual_ip| {
            settled_for(&{
                let mut observed = Observed::default();
                observed.host.holds_virtual_ip = holds_virtual_ip;
                observed.etcd.members = Probe::Seen(vec![member.clone(); members]);
                observed
            })
        };
        // This includes a single member, because other members may join at any time.
        assert_eq!([pause(3, true), pause(1, true)], [LEADS; 2]);
        assert_eq!(pause(3, false), SETTLED);
        // This machine runs no etcd member.
        let mut without = Observed::default();
        without.host.holds_virtual_ip = true;
        assert_eq!(settled_for(&without), SETTLED);
    }

    #[test]
    fn waits_are_quick_then_calm_and_never_busy() {
        let quick = Duration::from_millis(10);
        let pauses: Vec<_> = (0..60).map(|looks| waiting(looks, quick, quick)).collect();
        assert!(pauses.is_sorted() && pauses[0] < WAITING.1 && pauses[59] == CALM);
        // For about the first half minute, no pause is longer than a second.
        let patient = &pauses[..QUICK.0 + WAITING.0];
        assert!(patient.iter().sum::<Duration>() >= Duration::from_secs(28));
        let slow = Duration::from_millis(300);
        assert_eq!(waiting(0, slow, slow), slow * REST);
        // The pass spent most of its time waiting rather than using the CPU.
        assert_eq!(waiting(0, slow, quick), slow);
        // The pause is capped however slow the pass was, because the awaited change may have
        // happened.
        let minute = Duration::from_secs(60);
        assert_eq!(waiting(0, minute, minute), CALM);
    }
}
