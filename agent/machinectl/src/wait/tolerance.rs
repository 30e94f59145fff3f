//! Decides whether a machine works, although it waits for something that only the cluster's
//! workloads can provide, or still observes its restarted components.

use machine_plan::formats::api_states::StageVerdict;
use machine_plan::reconcile::verdict::BlockedCause;
use machined_proto::v1::{Stage, StatusResponse};

/// The problems that a wait ignores. The default tolerates nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tolerance {
    /// The node is not Ready, because no network add-on runs yet.
    pub missing_pod_network: bool,
    /// The API server has refused an object, for example because the object's webhook is not running.
    pub refused_objects: bool,
    /// Restarted components work, but have not been up for the full observation period.
    pub observation: bool,
}

impl Tolerance {
    /// For a wait that precedes an enrolment. The new machine may run the missing workload.
    pub const BEFORE_ENROLMENT: Self = Self {
        missing_pod_network: true,
        refused_objects: true,
        observation: true,
    };

    /// Returns the status as it would be without the tolerated problems.
    pub fn apply_to(self, status: &StatusResponse) -> StatusResponse {
        let lacks_pod_network = |stage: &Stage| {
            self.missing_pod_network && stage.name == "ready" && stage.cause == "needs-help"
        };
        let is_tolerated = |stage: &Stage| {
            lacks_pod_network(stage)
                || (self.observation && is_observing(stage))
                || (self.refused_objects
                    && stage.name == "cluster"
                    && stage.verdict == StageVerdict::Failed)
        };
        let is_no_obstacle = |stage: &Stage| {
            is_tolerated(stage)
                || stage.verdict == StageVerdict::Settled
                || stage.verdict == StageVerdict::Held
        };
        let mut status = status.clone();
        // The stages may still be those of an earlier config.
        if [0, status.generation].contains(&status.looked_at)
            && status.stages.iter().any(is_tolerated)
            && status.stages.iter().all(is_no_obstacle)
        {
            status.settled = true;
            status.node_ready |= status.stages.iter().any(lacks_pod_network);
        }
        status
    }
}

/// Whether the stage only waits to see if restarted components stay up.
pub fn is_observing(stage: &Stage) -> bool {
    stage.cause == BlockedCause::Observing.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_NETWORK: [&str; 3] = ["ready", "blocked", "needs-help"];
    const REFUSED: [&str; 3] = ["cluster", "failed", ""];

    fn status(stages: &[[&str; 3]]) -> StatusResponse {
        let stages = stages.iter().map(|&[name, verdict, cause]| Stage {
            name: name.into(),
            verdict: verdict.into(),
            cause: cause.into(),
            ..Stage::default()
        });
        StatusResponse {
            generation: 2,
            looked_at: 2,
            stages: stages.collect(),
            ..StatusResponse::default()
        }
    }

    fn settled_and_ready(tolerance: Tolerance, stages: &[[&str; 3]]) -> (bool, bool) {
        let status = tolerance.apply_to(&status(stages));
        (status.settled, status.node_ready)
    }

    #[test]
    fn only_the_named_problems_are_tolerated() {
        let network = Tolerance {
            missing_pod_network: true,
            ..Tolerance::default()
        };
        let (nothing, both) = (Tolerance::default(), Tolerance::BEFORE_ENROLMENT);
        let etcd = ["etcd", "blocked", "needs-help"];
        let starting = ["ready", "blocked", "waits"];
        assert_eq!(settled_and_ready(network, &[NO_NETWORK]), (true, true));
        assert_eq!(
            settled_and_ready(both, &[REFUSED, NO_NETWORK]),
            (true, true)
        );
        assert_eq!(settled_and_ready(both, &[REFUSED]), (true, false));
        let observing = ["ready", "blocked", "observing"];
        assert!(settled_and_ready(both, &[observing]).0);
        for (tolerance, stages) in [
            (nothing, &[NO_NETWORK][..]),
            (network, &[REFUSED, NO_NETWORK]),
            (both, &[etcd, NO_NETWORK]),
            (both, &[REFUSED, starting]),
            (both, &[]),
            (network, &[observing]),
            (both, &[etcd, observing]),
        ] {
            assert_eq!(
                settled_and_ready(tolerance, stages),
                (false, false),
                "{stages:?}"
            );
        }
    }

    #[test]
    fn stages_of_an_earlier_config_excuse_nothing() {
        let earlier = StatusResponse {
            looked_at: 1,
            ..status(&[NO_NETWORK])
        };
        assert_eq!(Tolerance::BEFORE_ENROLMENT.apply_to(&earlier), earlier);
    }
}
