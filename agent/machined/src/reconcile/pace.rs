//! How long the loop rests between two looks.

use std::time::Duration;

use machine_plan::observed::{Observed, ProxyLeft};

/// Between looks while something is waited for, and for so many of them: quick at first, because most
/// waits are short and other machines wait for this one in turn, then calm.
const QUICK: (usize, Duration) = (30, Duration::from_millis(250));
const WAITING: (usize, Duration) = (22, Duration::from_secs(1));
const CALM: Duration = Duration::from_secs(5);

/// The rest after a look is so many times the processor time it took: where processors are slow, or are
/// shared by machines that wait for each other, looks are no more than a tenth of the time. What it only
/// waited for, an API server that starts elsewhere, is a reason to rest for as long, and no longer.
const REST: u32 = 9;

/// The pause after so many looks that changed nothing, the last of which lasted for `whole` and `took` so
/// much of a processor.
pub(super) fn waiting(looks: usize, whole: Duration, took: Duration) -> Duration {
    let pause = match looks {
        looks if looks < QUICK.0 => QUICK.1,
        looks if looks < QUICK.0 + WAITING.0 => WAITING.1,
        _ => CALM,
    };
    pause.max((took * REST).max(whole).min(CALM))
}

/// This process's time on processors so far.
pub(super) fn processor() -> Duration {
    let spent = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::try_from(spent).unwrap_or_default()
}

/// Between looks at a settled machine that may come to lead etcd where it should not: some milliseconds of a
/// processor each. Nothing tells it that it was elected, nor that members came after its last look.
const LEADS: Duration = Duration::from_secs(15);

/// The same where a kube-proxy runs that the config does not want: nothing tells that its pod has ended, and its rules
/// are to go then.
const ENDS: Duration = Duration::from_secs(15);

/// Between looks at a settled machine. What changes in between wakes the loop;
/// this only bounds how long a certificate that came due, or a change that no
/// ear hears, can go unseen.
pub(super) const SETTLED: Duration = Duration::from_secs(300);

/// The pause after a look at a settled machine.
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
        // A first member too: the others may come at any time.
        assert_eq!([pause(3, true), pause(1, true)], [LEADS; 2]);
        assert_eq!(pause(3, false), SETTLED);
        // Without an etcd of its own.
        let mut without = Observed::default();
        without.host.holds_virtual_ip = true;
        assert_eq!(settled_for(&without), SETTLED);
    }

    #[test]
    fn waits_are_quick_then_calm_and_never_busy() {
        let quick = Duration::from_millis(10);
        let pauses: Vec<_> = (0..60).map(|looks| waiting(looks, quick, quick)).collect();
        assert!(pauses.is_sorted() && pauses[0] < WAITING.1 && pauses[59] == CALM);
        // Half a minute in which nobody waits for more than a second.
        let patient = &pauses[..QUICK.0 + WAITING.0];
        assert!(patient.iter().sum::<Duration>() >= Duration::from_secs(28));
        let slow = Duration::from_millis(300);
        assert_eq!(waiting(0, slow, slow), slow * REST);
        // It waited for somebody else.
        assert_eq!(waiting(0, slow, quick), slow);
        // However slow: what is waited for may have come.
        let minute = Duration::from_secs(60);
        assert_eq!(waiting(0, minute, minute), CALM);
    }
}
