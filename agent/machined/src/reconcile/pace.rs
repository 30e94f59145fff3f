//! Computes how long the reconciler pauses between passes.

use std::time::Duration;

use machine_plan::reconcile::observed::{KubeProxyRemnants, ObservedState};

/// The first step of the backoff while the machine is not settled, as a number of passes and the
/// pause after each. Polling starts fast, because most waits are short and other machines may be
/// waiting for this one.
const FAST_POLLING: (usize, Duration) = (30, Duration::from_millis(250));
const MEDIUM_POLLING: (usize, Duration) = (22, Duration::from_secs(1));
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a pass is at least this multiple of the pass's CPU time. Reconciling thus uses
/// at most a tenth of a CPU, which matters if CPUs are slow or shared by machines that wait for
/// each other. Time spent waiting, such as for a remote API server, extends the pause only by the
/// same amount.
const PAUSE_PER_CPU_TIME: u32 = 9;

/// Returns the pause for an unsettled machine after `idle_passes` passes without a change.
/// `wall_time` and `cpu_time` are those of the last pass.
pub(super) fn pass_interval_while_converging(
    idle_passes: usize,
    wall_time: Duration,
    cpu_time: Duration,
) -> Duration {
    let pause = match idle_passes {
        idle_passes if idle_passes < FAST_POLLING.0 => FAST_POLLING.1,
        idle_passes if idle_passes < FAST_POLLING.0 + MEDIUM_POLLING.0 => MEDIUM_POLLING.1,
        _ => SLOW_POLL_INTERVAL,
    };
    pause.max(
        (cpu_time * PAUSE_PER_CPU_TIME)
            .max(wall_time)
            .min(SLOW_POLL_INTERVAL),
    )
}

/// Returns the CPU time that this process has used so far.
pub(super) fn process_cpu_time() -> Duration {
    let spent = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::try_from(spent).unwrap_or_default()
}

/// The pause between passes on a settled machine that holds the virtual IP and so should not lead
/// etcd. No event signals that it was elected or that members joined, so it polls. A pass takes a
/// few milliseconds of CPU time.
const ETCD_LEADER_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// The pause between passes while a kube-proxy that the config disables is still running. No event
/// signals that its pod has stopped, and its rules must be removed then.
const KUBE_PROXY_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// The pause between passes on a settled machine. Most changes wake the reconciler; this only
/// limits how long a certificate that is due for renewal, or an unwatched change, goes unnoticed.
pub(super) const CONVERGED_PASS_INTERVAL: Duration = Duration::from_secs(300);

/// Returns the pause after a reconcile pass that found the machine settled.
pub(super) fn pass_interval_when_converged(observed: &ObservedState) -> Duration {
    if observed.host.holds_virtual_ip && observed.etcd.members.seen().is_some() {
        return ETCD_LEADER_POLL_INTERVAL;
    }
    match observed.kube.proxy_left {
        KubeProxyRemnants::Runs => KUBE_PROXY_POLL_INTERVAL,
        KubeProxyRemnants::Nothing | KubeProxyRemnants::Rules => CONVERGED_PASS_INTERVAL,
    }
}

#[cfg(test)]
mod tests {
    use machine_plan::etcd::membership::{EtcdMember, MemberId};
    use machine_plan::health::probe::Probe;

    use super::*;

    #[test]
    fn etcd_member_holding_the_virtual_ip_reconciles_more_often() {
        let member = EtcdMember {
            id: MemberId(1),
            name: "cp1".to_owned(),
            peer_urls: Vec::new(),
            learner: false,
            leader: false,
            applied: Probe::Absent,
        };
        let pause = |members: usize, holds_virtual_ip| {
            pass_interval_when_converged(&{
                let mut observed = ObservedState::default();
                observed.host.holds_virtual_ip = holds_virtual_ip;
                observed.etcd.members = Probe::Seen(vec![member.clone(); members]);
                observed
            })
        };
        // This includes a single member, because other members may join at any time.
        assert_eq!(
            [pause(3, true), pause(1, true)],
            [ETCD_LEADER_POLL_INTERVAL; 2]
        );
        assert_eq!(pause(3, false), CONVERGED_PASS_INTERVAL);
        // This machine runs no etcd member.
        let mut without = ObservedState::default();
        without.host.holds_virtual_ip = true;
        assert_eq!(
            pass_interval_when_converged(&without),
            CONVERGED_PASS_INTERVAL
        );
    }

    #[test]
    fn unsettled_pause_grows_with_pass_count_and_cpu_time_up_to_a_cap() {
        let quick = Duration::from_millis(10);
        let pauses: Vec<_> = (0..60)
            .map(|looks| pass_interval_while_converging(looks, quick, quick))
            .collect();
        assert!(
            pauses.is_sorted() && pauses[0] < MEDIUM_POLLING.1 && pauses[59] == SLOW_POLL_INTERVAL
        );
        // For about the first half minute, no pause is longer than a second.
        let patient = &pauses[..FAST_POLLING.0 + MEDIUM_POLLING.0];
        assert!(patient.iter().sum::<Duration>() >= Duration::from_secs(28));
        let slow = Duration::from_millis(300);
        assert_eq!(
            pass_interval_while_converging(0, slow, slow),
            slow * PAUSE_PER_CPU_TIME
        );
        // The pass spent most of its time waiting rather than using the CPU.
        assert_eq!(pass_interval_while_converging(0, slow, quick), slow);
        // The pause is capped however slow the pass was, because the awaited change may have
        // happened.
        let minute = Duration::from_secs(60);
        assert_eq!(
            pass_interval_while_converging(0, minute, minute),
            SLOW_POLL_INTERVAL
        );
    }
}
