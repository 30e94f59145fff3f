use std::ops::Range;

use super::*;
use crate::operation::MachineOperation;

const NEVER: u64 = u64::MAX / 4;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn limits(change: impl FnOnce(&mut MachineOperation)) -> DrainLimits {
    let mut operation = MachineOperation {
        drain_seconds: 60,
        budget_seconds: 600,
        ..MachineOperation::default()
    };
    change(&mut operation);
    DrainLimits::for_operation(&operation, true)
}

fn pod(name: &str) -> NodePod {
    NodePod {
        id: PodId {
            namespace: "db".to_owned(),
            name: name.to_owned(),
            uid: name.to_owned(),
        },
        controller: Some("StatefulSet".to_owned()),
        grace: seconds(30),
        ..NodePod::default()
    }
}

/// A simulated node with one pod. All times are in seconds.
#[derive(Debug, Clone, Default)]
struct Scenario {
    grace: u64,
    /// Evictions are refused before this time.
    allowed_at: u64,
    /// How long the pod takes to disappear after its eviction.
    stops_in: u64,
    /// How long its volume stays attached afterwards.
    detaches_in: u64,
    api_down: Range<u64>,
}

#[derive(Debug, PartialEq)]
enum End {
    GoesDown(u64),
    Cancelled(u64),
}

impl Scenario {
    /// Runs one pass per second until the drain is over.
    fn run(&self, limits: DrainLimits) -> (End, Vec<String>) {
        let (mut drainer, mut evicted_at) = (DrainTracker::new(limits), None);
        for second in 0..10_000 {
            let result = self.pass(&mut drainer, &mut evicted_at, second);
            let drain = drainer.finish_pass(result, seconds(second), seconds(second));
            if drain.is_finished_or_timed_out() {
                let cancelled = !drain.held.is_empty() && limits.hard_drain_timeout().is_none();
                let end = if cancelled {
                    End::Cancelled
                } else {
                    End::GoesDown
                };
                return (end(second), drainer.take_events());
            }
        }
        panic!("the drain never finished: {self:?}");
    }

    fn pass(
        &self,
        drainer: &mut DrainTracker,
        evicted_at: &mut Option<u64>,
        second: u64,
    ) -> Result<(), String> {
        if self.api_down.contains(&second) {
            return Err("connection refused".to_owned());
        }
        let (now, gone_at) = (
            seconds(second),
            evicted_at.map_or(NEVER, |at| at + self.stops_in),
        );
        let pod = NodePod {
            grace: seconds(self.grace),
            terminating: evicted_at.is_some(),
            ..pod("pg-1")
        };
        let on_node = Vec::from_iter((second < gone_at).then_some(pod));
        for id in drainer.track_and_select_pods_to_evict(&on_node, now) {
            let allowed = second >= self.allowed_at;
            *evicted_at = allowed.then_some(second);
            drainer.record_eviction(
                &id,
                allowed.then_some(()).ok_or_else(|| "budget".to_owned()),
                now,
            );
        }
        if drainer.all_pods_gone_or_timed_out(now) {
            let attached = (gone_at..gone_at + self.detaches_in).contains(&second);
            drainer
                .record_attached_volumes(Vec::from_iter(attached.then(|| "vol".to_owned())), now);
        }
        Ok(())
    }
}

fn scenario(grace: u64, allowed_at: u64, stops_in: u64) -> Scenario {
    Scenario {
        grace,
        allowed_at,
        stops_in,
        ..Scenario::default()
    }
}

#[test]
fn drain_waits_for_a_pods_capped_grace_period_counted_from_its_eviction() {
    for (grace, allowed_at, stops_in, goes_down) in [
        (30, 0, 5, 5),
        (600, 0, 500, 500),
        // A PodDisruptionBudget blocks the eviction beyond the drain timeout, and the pod then
        // needs 45 s to stop.
        (600, 90, 45, 135),
        (600, 659, 600, 1259),
        // A pod that never disappears, as with a finalizer, gets at least the drain timeout.
        (0, 0, NEVER, 60),
        (0, 200, NEVER, 260),
        (300, 0, NEVER, 330),
        (604_800, 0, NEVER, 1830),
    ] {
        let scenario = scenario(grace, allowed_at, stops_in);
        assert_eq!(
            scenario.run(limits(|_| {})).0,
            End::GoesDown(goes_down),
            "{scenario:?}"
        );
    }
}

#[test]
fn maximum_grace_period_is_configurable_and_reported() {
    let (end, events) =
        scenario(7200, 0, NEVER).run(limits(|operation| operation.max_grace_seconds = 3600));
    assert_eq!(end, End::GoesDown(3630));
    assert_eq!(
        events,
        [
            "pods to evict: db/pg-1",
            "pods whose grace period is shortened to 3600 s: db/pg-1",
            "drain timed out after 3630 s; pods still on the node: db/pg-1"
        ]
    );
}

#[test]
fn eviction_refused_until_the_timeout_cancels_the_operation_and_is_reported_once() {
    let (end, events) = scenario(30, NEVER, 0).run(limits(|_| {}));
    assert_eq!(end, End::Cancelled(660));
    assert_eq!(events[1], "cannot evict db/pg-1: budget");
    assert_eq!(events.len(), 3, "{events:?}");
}

#[test]
fn with_zero_pdb_timeout_drain_ends_at_its_timeout_despite_remaining_pods_or_volumes() {
    let volume = Scenario {
        detaches_in: NEVER,
        ..scenario(30, 0, 5)
    };
    for scenario in [scenario(30, NEVER, 0), scenario(600, 0, 500), volume] {
        let (end, _) = scenario.run(limits(|operation| operation.budget_seconds = 0));
        assert_eq!(end, End::GoesDown(60), "{scenario:?}");
    }
}

#[test]
fn volumes_get_two_minutes_to_detach() {
    for (detaches_in, goes_down, last_event) in [
        (40, 45, "done: all pods were evicted"),
        (
            NEVER,
            125,
            "drain timed out after 125 s; volumes still attached: vol",
        ),
    ] {
        let scenario = Scenario {
            detaches_in,
            ..scenario(30, 0, 5)
        };
        let (end, events) = scenario.run(limits(|_| {}));
        assert_eq!(
            (end, events.last().unwrap().as_str()),
            (End::GoesDown(goes_down), last_event)
        );
    }
}

#[test]
fn api_outage_keeps_grace_periods_and_if_lasting_cancels_a_strict_or_refused_drain() {
    use End::{Cancelled, GoesDown};
    for (allowed_at, api_down, lenient, strict) in [
        (0, 0..1, GoesDown(901), GoesDown(901)),
        (0, 0..NEVER, GoesDown(60), Cancelled(660)),
        // The pod is stopping when the API server fails.
        (0, 10..NEVER, GoesDown(1030), Cancelled(1030)),
        // A short outage, later than the budget timeout.
        (0, 700..705, GoesDown(900), GoesDown(900)),
        // The last response before the outage refused the eviction.
        (NEVER, 10..NEVER, Cancelled(660), Cancelled(660)),
    ] {
        let scenario = Scenario {
            api_down,
            ..scenario(1000, allowed_at, 900)
        };
        assert_eq!(scenario.run(limits(|_| {})).0, lenient, "{scenario:?}");
        assert_eq!(
            scenario
                .run(limits(|operation| operation.strict_drain = true))
                .0,
            strict,
            "{scenario:?}"
        );
    }
}

#[test]
fn a_machine_that_never_started_kubelet_does_not_wait_for_the_api() {
    let scenario = Scenario {
        api_down: 0..NEVER,
        ..Scenario::default()
    };
    let operation = MachineOperation {
        drain_seconds: 60,
        ..MachineOperation::default()
    };
    assert_eq!(
        scenario
            .run(DrainLimits::for_operation(&operation, false))
            .0,
        End::GoesDown(0)
    );
}

#[test]
fn worst_case_drain_takes_exactly_the_computed_maximum_duration() {
    let worst = Scenario {
        detaches_in: NEVER,
        ..scenario(NEVER, 660, 1830)
    };
    let limits = limits(|_| {});
    assert_eq!(
        worst.run(limits).0,
        End::GoesDown(limits.max_duration().as_secs())
    );
}

#[test]
fn pod_without_an_eviction_attempt_blocks_the_drain_and_is_tried_first() {
    let mut drainer = DrainTracker::new(limits(|_| {}));
    let pods = [pod("refused"), pod("not-tried")];
    drainer.track_and_select_pods_to_evict(&pods, seconds(0));
    drainer.record_eviction(
        &pods[0].id,
        Err("webhook timed out".to_owned()),
        seconds(59),
    );
    let drain = drainer.finish_pass(Err("timed out".to_owned()), seconds(0), seconds(60));
    assert_eq!((drain.held.len(), drain.deadline), (2, seconds(660)));
    assert_eq!(
        drainer.track_and_select_pods_to_evict(&pods, seconds(61)),
        [pods[1].id.clone(), pods[0].id.clone()]
    );
}

#[test]
fn pods_that_come_back_to_the_cordoned_node_are_not_evicted_again() {
    let tolerating = |name| NodePod {
        tolerates_cordon: true,
        ..pod(name)
    };
    let mut drainer = DrainTracker::new(limits(|_| {}));
    assert_eq!(
        drainer
            .track_and_select_pods_to_evict(&[tolerating("operator-1")], seconds(0))
            .len(),
        1
    );
    assert_eq!(
        drainer.track_and_select_pods_to_evict(&[tolerating("operator-2")], seconds(1)),
        []
    );
    // The scheduler had not seen the cordon yet.
    assert_eq!(
        drainer
            .track_and_select_pods_to_evict(&[pod("raced")], seconds(2))
            .len(),
        1
    );
    // Its controller sets nodeName.
    assert_eq!(
        drainer.track_and_select_pods_to_evict(&[pod("pinned")], seconds(11)),
        []
    );
    assert!(
        drainer
            .finish_pass(Ok(()), seconds(11), seconds(11))
            .is_finished_or_timed_out()
    );
}

#[test]
fn static_finished_and_daemonset_pods_are_not_evicted() {
    let changes: [fn(&mut NodePod); 3] = [
        |pod| pod.mirror = true,
        |pod| pod.finished = true,
        |pod| pod.controller = Some("DaemonSet".to_owned()),
    ];
    for change in changes {
        let mut pod = pod("p");
        pod.empty_dir = true;
        assert!(pod.should_evict());
        change(&mut pod);
        assert!(!pod.should_evict() && drain_warnings(&[pod], DEFAULT_MAX_GRACE).is_empty());
    }
}

#[test]
fn drain_warnings_list_every_pod_without_a_controller_or_with_emptydir() {
    let bare = |number| NodePod {
        controller: None,
        empty_dir: number == 0,
        ..pod(&format!("p{number}"))
    };
    let lines = drain_warnings(&(0..11).map(bare).collect::<Vec<_>>(), DEFAULT_MAX_GRACE);
    assert_eq!(
        lines[1..],
        [
            "the drain evicts pods without a controller, which are not recreated: db/p10",
            "the drain evicts pods that lose their emptyDir data: db/p0"
        ]
    );
}

#[test]
fn each_accepted_eviction_restarts_the_budget_timeout_but_not_a_hard_limit() {
    for (budget, deadlines) in [(600, [900, 1140, 1380]), (0, [60; 3])] {
        let mut drainer = DrainTracker::new(limits(|operation| operation.budget_seconds = budget));
        let pods = ["a", "b", "c", "d"].map(pod);
        for id in drainer.track_and_select_pods_to_evict(&pods, seconds(0)) {
            drainer.record_eviction(&id, Err("budget".to_owned()), seconds(0));
        }
        for (index, now) in [240, 480, 720].map(seconds).into_iter().enumerate() {
            drainer.take_events();
            drainer.record_eviction(&pods[index].id, Ok(()), now);
            assert!(drainer.take_events()[0].starts_with(DRAIN_PROGRESS_PREFIX));
            let drain = drainer.finish_pass(Ok(()), now, now);
            assert_eq!(drain.deadline, seconds(deadlines[index]));
        }
    }
}
