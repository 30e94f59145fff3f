//! Selects the progress lines for a machine's status: milestones and lasting problems by default,
//! and every stage's verdict with `--verbose`.

use machine_config::Role;
use machine_plan::formats::api_states::StageVerdict;
use machine_plan::reconcile::stage::Stage as StageName;
use machined_proto::v1::{Condition, Stage, StatusResponse};

use super::dns::is_dns_condition;
use super::progress::is_crash;
use super::{ProgressPrinter, is_kubernetes_node};

/// Starts the subject of a condition's line, which distinguishes the line from a stage's.
const CONDITION_PREFIX: &str = "condition ";

impl ProgressPrinter {
    pub(super) fn print_status_changes(&mut self, status: &StatusResponse) {
        if self.verbose {
            self.print_all_stages(status);
        } else {
            self.print_stage_problems(&status.stages);
            self.print_milestones(status);
        }
        self.print_new_crashes(&status.conditions);
        self.print_other_conditions(&status.conditions);
    }

    fn print_all_stages(&mut self, status: &StatusResponse) {
        self.print_if_changed("generation", &status.generation.to_string());
        for stage in &status.stages {
            self.print_if_changed(&stage.name, &verdict_with_reason(stage));
        }
        if is_kubernetes_node(status) {
            let ready = if status.node_ready {
                "Ready"
            } else {
                "not Ready"
            };
            self.print_if_changed("kubernetes node", ready);
        }
    }

    fn print_stage_problems(&mut self, stages: &[Stage]) {
        for stage in stages {
            let subject = format!("stage {}", stage.name);
            match StageVerdict::parse(&stage.verdict) {
                Some(StageVerdict::Settled) => self.print_resolved(&subject, &stage.verdict),
                // A held stage waits for another stage, which is reported instead.
                Some(StageVerdict::Held) => self.forget_problem(&subject),
                verdict => {
                    self.print_if_persistent(&subject, &verdict_with_reason(stage));
                    if verdict == Some(StageVerdict::Failed) || stage.cause == "needs-help" {
                        self.print_withheld_problem(&subject);
                    }
                }
            }
        }
    }

    fn print_milestones(&mut self, status: &StatusResponse) {
        let generation = status.generation;
        self.print_if_changed("config", &format!("generation {generation} accepted"));
        // The rest of the status still describes the previous config. Older agents report 0.
        if ![0, generation].contains(&status.looked_at) {
            return;
        }
        let is_settled = |name: StageName| {
            let mut stages = status.stages.iter();
            stages
                .any(|stage| stage.name == name.as_str() && stage.verdict == StageVerdict::Settled)
        };
        // A stage that does not apply to the machine's role is always settled.
        if status.role != Role::Worker.as_str() && is_settled(StageName::Etcd) {
            self.print_if_changed("etcd", "configured");
        }
        if status.role == Role::ControlPlane.as_str() && is_settled(StageName::Api) {
            self.print_if_changed("API server", "ready");
        }
        if is_kubernetes_node(status) && status.node_ready {
            self.print_if_changed("kubernetes node", "Ready");
        }
    }

    /// Prints the lasting conditions that no other line reports. Cluster DNS has a wait of its own.
    fn print_other_conditions(&mut self, conditions: &[Condition]) {
        let mut resolved = self.subjects_with_problems();
        resolved.retain(|subject| subject.starts_with(CONDITION_PREFIX));
        for condition in conditions {
            if is_crash(condition)
                || is_dns_condition(condition)
                || condition.name == "stage-failed"
            {
                continue;
            }
            let subject = format!("{CONDITION_PREFIX}{} {}", condition.name, condition.object);
            self.print_if_persistent(&subject, &condition.message);
            resolved.retain(|other| *other != subject);
        }
        for subject in resolved {
            self.print_resolved(&subject, "resolved");
        }
    }
}

fn verdict_with_reason(stage: &Stage) -> String {
    match stage.message.as_str() {
        "" => stage.verdict.clone(),
        message => format!("{} ({message})", stage.verdict),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns a control plane's status. Each stage is a name, a verdict and a message.
    fn status(stages: &[(&str, &str, &str)]) -> StatusResponse {
        let stages = stages.iter().map(|&(name, verdict, message)| Stage {
            name: name.into(),
            verdict: verdict.into(),
            message: message.into(),
            ..Default::default()
        });
        StatusResponse {
            role: "controlplane".into(),
            generation: 1,
            stages: stages.collect(),
            ..Default::default()
        }
    }

    fn starting() -> StatusResponse {
        status(&[
            ("etcd", "settled", ""),
            ("api", "blocked", "not listening"),
            ("cluster", "held", "waiting for stage api"),
        ])
    }

    fn ready() -> StatusResponse {
        StatusResponse {
            node_ready: true,
            ..status(&["etcd", "api", "cluster"].map(|name| (name, "settled", "")))
        }
    }

    /// Reports each status once a second for the given number of seconds, and returns the lines.
    async fn lines(verbose: bool, timeline: &[(StatusResponse, u32)]) -> Vec<String> {
        let mut progress = ProgressPrinter::new("cp1");
        progress.verbose = verbose;
        for (status, seconds) in timeline {
            for _ in 0..*seconds {
                progress.print_status_changes(status);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        progress.printed
    }

    #[tokio::test(start_paused = true)]
    async fn short_waits_print_only_the_milestones_of_the_role() {
        let timeline = [(starting(), 14), (ready(), 1), (starting(), 14)];
        assert_eq!(
            lines(false, &timeline).await,
            [
                "config: generation 1 accepted",
                "etcd: configured",
                "API server: ready",
                "kubernetes node: Ready"
            ]
        );
        let worker = StatusResponse {
            role: "worker".into(),
            ..ready()
        };
        assert_eq!(
            lines(false, &[(worker, 1)]).await,
            ["config: generation 1 accepted", "kubernetes node: Ready"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_block_and_condition_are_printed_once_and_so_is_their_end() {
        let mut blocked = starting();
        blocked.conditions = ["disk-full", "dns-not-ready"]
            .map(|name| Condition {
                name: name.into(),
                object: "/var".into(),
                message: "no space".into(),
                ..Default::default()
            })
            .into();
        assert_eq!(
            lines(false, &[(blocked, 100), (ready(), 2)]).await[2..],
            [
                "stage api: blocked (not listening)",
                "condition disk-full /var: no space",
                "stage api: settled",
                "API server: ready",
                "kubernetes node: Ready",
                "condition disk-full /var: resolved"
            ]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn failed_stage_and_stage_that_needs_help_are_printed_at_once() {
        let mut broken = status(&[("host", "failed", "EIO"), ("etcd", "blocked", "data lost")]);
        broken.stages[1].cause = "needs-help".into();
        assert_eq!(
            lines(false, &[(broken, 2)]).await,
            [
                "stage host: failed (EIO)",
                "stage etcd: blocked (data lost)",
                "config: generation 1 accepted"
            ]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn verbose_prints_every_change_of_every_stage() {
        assert_eq!(
            lines(true, &[(starting(), 2), (ready(), 2)]).await,
            [
                "generation: 1",
                "etcd: settled",
                "api: blocked (not listening)",
                "cluster: held (waiting for stage api)",
                "kubernetes node: not Ready",
                "api: settled",
                "cluster: settled",
                "kubernetes node: Ready"
            ]
        );
    }
}
