//! Formats a survey and its plan as text and as JSON. The JSON is a stable interface.

use std::fmt::Write;

use machine_cluster::file::FieldChange;
use machine_cluster::plan::{Action, ConfigPath, Phase, Plan, RolloutTarget, Step};
use machine_cluster::survey::takeover::LiveNode;
use machine_cluster::survey::{Found, Survey, SurveyedMachine};
use serde_json::{Value, json};
use similar::TextDiff;

use super::ManagedCluster;
use crate::failure::Failure;
use crate::name;
use crate::output::pluralize;

/// The most machine names that one message lists.
const MAX_LISTED_NAMES: usize = 10;

/// Extends the failure of a wait for `unhealthy` with the command that leaves that machine out.
pub(super) fn add_bypass_hint(mut failure: Failure, unhealthy: &str, plan: &Plan) -> Failure {
    let Some(hint) = plan.bypass_hint(unhealthy) else {
        return failure;
    };
    let steps: Vec<_> = failure.next.take().into_iter().chain([hint]).collect();
    failure.with_next_step(steps.join("; "))
}

pub(super) fn fail_if_input_is_wrong(survey: &Survey, plan: &Plan) -> Result<(), Failure> {
    match plan.blocker_that_fails_diff(survey) {
        Some(blocker) => {
            Err(Failure::refused(blocker.message.clone()).with_next_step(blocker.next.clone()))
        }
        None => Ok(()),
    }
}

pub(super) fn fail_if_machines_were_skipped(survey: &Survey, plan: &Plan) -> Result<(), Failure> {
    if plan.skipped.is_empty() {
        return Ok(());
    }
    let skipped = || plan.skipped.iter().filter_map(|name| survey.machine(name));
    let untrusted = skipped().filter(|machine| matches!(machine.found, Found::Untrusted { .. }));
    let untrusted: Vec<_> = untrusted.map(|machine| machine.name.clone()).collect();
    let next = if !untrusted.is_empty() {
        format!(
            "authentication with {} failed: check the addresses, use the cluster's newest secrets \
             file, and check your clock and cluster.revokedClients",
            list_names(&untrusted)
        )
    } else if skipped().any(SurveyedMachine::awaits_enrolment) {
        "follow the plan's warnings about these machines".to_owned()
    } else {
        "run the command again when the machines respond".to_owned()
    };
    Err(Failure::unreachable(format!(
        "skipped {} whose state is unknown: {}",
        pluralize(plan.skipped.len(), "machine"),
        list_names(&plan.skipped)
    ))
    .with_next_step(next))
}

pub(super) fn to_json(cluster: &ManagedCluster, survey: &Survey, plan: &Plan) -> Value {
    let rollout = plan.rollout.as_ref().map(|target| {
        json!({
            "release": target.release.map(|version| version.to_string()),
            "kubernetes": target.kubernetes_minor.map(|minor| format!("v1.{minor}")),
            "etcd": target.etcd_minor.map(|minor| format!("3.{minor}")),
            "except": target.except,
        })
    });
    let mut value = json!({
        "cluster": cluster.file.definition.name,
        "differs": plan.differs(survey),
        "machines": survey.machines.iter().map(machine_to_json).collect::<Value>(),
        "steps": steps_to_json(&plan.steps, plan),
        "rollout": rollout,
        "blockers": plan.blockers,
        "skipped": plan.skipped,
        "unlisted": plan.unlisted,
        "warnings": cluster.all_warnings().chain(&plan.warnings).collect::<Vec<_>>(),
    });
    if let Some(takeover) = &survey.takeover {
        let machines = takeover.old_nodes().map(old_machine_to_json);
        value["takeover"] = json!({ "oldMachines": machines.collect::<Value>() });
    }
    value
}

fn old_machine_to_json(node: &LiveNode) -> Value {
    let mut machine = json!(node.local);
    machine["name"] = json!(node.summary.name);
    machine["kept"] = json!(node.summary.is_kept);
    machine
}

pub(super) fn steps_to_json(steps: &[Step], plan: &Plan) -> Value {
    let step = |step: &Step| json!({ "action": step.action, "machine": step.machine, "inConfigRollout": plan.config_path(step) == Some(ConfigPath::Rollout), "description": describe(step, plan) });
    steps.iter().map(step).collect()
}

fn machine_to_json(machine: &SurveyedMachine) -> Value {
    let (found, difference) = (machine.configured(), machine.difference());
    let minor = found.and_then(|found| found.kubernetes_minors);
    json!({
        "name": machine.name,
        "role": machine.role.as_str(),
        "state": machine.state.as_str(),
        "status": machine.found.as_str(),
        "error": machine.contact_error(),
        "generation": found.map(|found| found.generation),
        "version": found.and_then(|found| found.os_version).map(|version| version.to_string()),
        "kubernetes": minor.map(|(lowest, _)| format!("v1.{lowest}")),
        "healthy": found.is_some_and(|found| found.is_healthy),
        "configDiffers": difference.is_some(),
        "changes": difference.map_or(&[][..], |one| &one.changes),
        "secretsChange": difference.is_some_and(|one| one.secrets_change),
        "drift": difference.and_then(|one| one.drift.as_ref()),
        "extensionsToSend": found.map_or(&[][..], |found| &found.extensions.to_send),
        "needsReboot": needs_reboot(machine),
        "notApplied": found.map_or(&[][..], |found| &found.not_applied),
        "erases": machine.erases,
        "restarts": difference.map_or(Some(&[][..]), |one| one.restarts.as_deref()),
    })
}

/// Returns the settings that wait for a reboot now, or will after the update.
pub(super) fn needs_reboot(machine: &SurveyedMachine) -> Vec<&str> {
    let now = machine
        .configured()
        .into_iter()
        .flat_map(|found| &found.pending_reboot);
    let later = machine
        .difference()
        .into_iter()
        .flat_map(|one| &one.needs_reboot);
    let mut all: Vec<_> = now.chain(later).map(String::as_str).collect();
    let changes_build = machine
        .configured()
        .is_some_and(|found| found.extensions.will_change);
    if changes_build
        && !all
            .iter()
            .any(|setting| setting.starts_with("machine.extensions"))
    {
        all.push(
            "machine.extensions: another build of an extension applies only after machinectl \
             reboot",
        );
    }
    all.sort();
    all.dedup();
    all
}

pub(super) fn to_text(cluster: &ManagedCluster, survey: &Survey, plan: &Plan) -> String {
    let mut text = String::new();
    // Machines with the same details share one section, so that a large cluster stays readable.
    let mut sections: Vec<(Vec<String>, String)> = Vec::new();
    for machine in &survey.machines {
        let details = machine_details(machine, plan);
        match sections.iter_mut().find(|(_, other)| *other == details) {
            _ if details.is_empty() => {}
            Some((names, _)) => names.push(machine.name.clone()),
            None => sections.push((vec![machine.name.clone()], details)),
        }
    }
    for (names, details) in sections {
        let _ = writeln!(text, "{}:\n{details}", names.join(", "));
    }
    for node in survey
        .takeover
        .iter()
        .flat_map(|takeover| takeover.old_nodes())
    {
        let (name, lines) = (&node.summary.name, node.local.lines());
        if !lines.is_empty() {
            let _ = writeln!(
                text,
                "Only on the old machine {name}:\n  {}\n",
                lines.join("\n  ")
            );
        }
    }
    let mut notes = String::new();
    if let Some(takeover) = survey.takeover.as_ref().filter(|found| found.live.is_ok()) {
        let old: Vec<_> = takeover
            .old_nodes()
            .filter(|node| !node.summary.is_kept)
            .map(|node| node.summary.name.clone())
            .collect();
        let state = if old.is_empty() {
            "no old Node remains to be retired; to finish, remove cluster.takeover and apply"
                .to_owned()
        } else {
            format!("old machines to replace and retire: {}", list_names(&old))
        };
        let _ = writeln!(notes, "takeover: {state}");
    }
    for warning in cluster.all_warnings().chain(&plan.warnings) {
        let _ = writeln!(notes, "warning: {warning}");
    }
    if !plan.unlisted.is_empty() {
        let names = list_names(&plan.unlisted);
        let _ = writeln!(
            notes,
            "note: not in the cluster file, and left unchanged: {names}"
        );
    }
    let same_kind = |a: &Step, b: &Step| {
        (a.phase, a.action, plan.config_path(a)) == (b.phase, b.action, plan.config_path(b))
    };
    for (number, steps) in (1..).zip(plan.steps.chunk_by(same_kind)) {
        let names: Vec<_> = steps
            .iter()
            .filter_map(|step| step.machine.clone())
            .collect();
        let heading = if number == 1 { "Steps:\n" } else { "" };
        let separator = if names.is_empty() { "" } else { ": " };
        let (description, names) = (describe(&steps[0], plan), names.join(", "));
        let _ = writeln!(
            notes,
            "{heading}  {number}. {description}{separator}{names}"
        );
    }
    for blocker in &plan.blockers {
        let _ = writeln!(
            notes,
            "blocked: {}\n  next: {}",
            blocker.message, blocker.next
        );
    }
    if !plan.differs(survey) {
        let checked = survey.machines.iter().filter(|machine| {
            machine.is_present()
                && machine.configured().is_some()
                && cluster.is_selected(&machine.name)
        });
        let (count, path) = (
            pluralize(checked.count(), "machine"),
            cluster.file.path.display(),
        );
        let _ = writeln!(notes, "No changes: compared {count} with {path}.");
    }
    text + &name::insert_program_name_and_context(notes)
}

/// Describes a step, without the name of its machine.
pub(super) fn describe(step: &Step, plan: &Plan) -> String {
    let text = match step.action {
        Action::RemoveEtcdMember => "remove the old etcd member",
        Action::DeleteNode => "delete the Node",
        Action::UpdateConfig if step.phase == Phase::ConfigsAfterRollout => {
            "update the config for the new versions"
        }
        Action::UpdateConfig => match plan.config_path(step) {
            Some(ConfigPath::Rollout) => {
                "update the config in a rollout, which reverts it on failure"
            }
            Some(ConfigPath::Direct { reason, .. }) => {
                return format!("update the config directly, because {reason}");
            }
            None => "update the config",
        },
        Action::AbortConfigRollout => {
            "abort the open config rollout, and revert its unconfirmed configs"
        }
        Action::UpdatePools => {
            "give the pool members their templates in a rollout, which reverts them on failure"
        }
        Action::SendExtensions => "send extension files",
        Action::Wait => "wait until healthy",
        Action::Enrol => "enrol, or install to disk from the installer image",
        Action::SaveSnapshot => "save an etcd snapshot before the join",
        Action::VerifyTakeover => "test Secrets and tokens against the other API servers",
        Action::Bootstrap => "bootstrap a new cluster",
        Action::StartRollout => {
            return plan
                .rollout
                .as_ref()
                .map(describe_rollout)
                .unwrap_or_default();
        }
        Action::FollowRollout => "follow the open rollout",
        Action::Reboot => "drain and reboot",
        Action::Reset => "drain, remove from the cluster and WIPE the state and etcd partitions",
    };
    text.to_owned()
}

fn describe_rollout(target: &RolloutTarget) -> String {
    let versions = [
        target.release.map(|version| format!("version {version}")),
        target.etcd_minor.map(|minor| format!("etcd 3.{minor}")),
        target
            .kubernetes_minor
            .map(|minor| format!("Kubernetes v1.{minor}")),
    ];
    let versions: Vec<_> = versions.into_iter().flatten().collect();
    let except = match target.except.as_slice() {
        [] => String::new(),
        names => format!(", except to {}", list_names(names)),
    };
    format!(
        "roll out {}, which reboots the machines{except}",
        versions.join(" and ")
    )
}

fn machine_details(machine: &SurveyedMachine, plan: &Plan) -> String {
    let mut lines = Vec::new();
    if let Some(reason) = machine
        .contact_error()
        .filter(|_| plan.skipped.contains(&machine.name))
    {
        lines.push(format!("{}: {reason}", machine.found.as_str()));
    }
    if let Some(difference) = machine.difference() {
        lines.extend(
            difference
                .drift
                .iter()
                .map(|drift| format!("drift: {drift}")),
        );
        lines.extend(difference.changes.iter().map(format_change));
        if difference.secrets_change {
            lines.push("~ secrets (values are not shown)".to_owned());
        } else if difference.changes.is_empty() && difference.drift.is_none() {
            lines.push("~ a value that is not shown, such as a Secret in a manifest".to_owned());
        }
        match difference.restarts.as_deref() {
            Some([]) => {}
            Some(names) => lines.push(format!("restarts: {}", names.join(", "))),
            None => {
                lines.push("restarts: cannot be predicted from the machine's config".to_owned())
            }
        }
        if difference.secrets_change {
            lines.push("may restart: the components that read the changed secrets".to_owned());
        }
    }
    for erased in &machine.erases {
        lines.push(format!(
            "ERASES ({}) {}: {}",
            erased.reason, erased.disk, erased.contents
        ));
    }
    let to_send = machine
        .configured()
        .into_iter()
        .flat_map(|found| &found.extensions.to_send);
    lines.extend(to_send.map(|file| format!("+ extension file: {file}")));
    let not_applied = machine
        .configured()
        .into_iter()
        .flat_map(|found| &found.not_applied);
    lines.extend(not_applied.map(|text| format!("not applied: {text}")));
    lines.extend(
        needs_reboot(machine)
            .iter()
            .map(|text| format!("needs a reboot: {text}")),
    );
    let lines = lines.iter().flat_map(|text| text.lines());
    lines.map(|line| format!("  {line}\n")).collect()
}

fn format_change(FieldChange { path, old, new }: &FieldChange) -> String {
    let sign = match (old, new) {
        (None, _) => '+',
        (_, None) => '-',
        _ => '~',
    };
    let texts = [old, new].map(|value| value.as_ref().and_then(Value::as_str).unwrap_or_default());
    if texts.iter().any(|text| text.contains('\n')) {
        let diff = TextDiff::from_lines(texts[0], texts[1])
            .unified_diff()
            .to_string();
        let lines: String = diff.lines().map(|line| format!("\n    {line}")).collect();
        return format!("{sign} {path}:{lines}");
    }
    let values: Vec<_> = old.iter().chain(new).map(Value::to_string).collect();
    format!("{sign} {path}: {}", values.join(" -> "))
}

fn list_names(names: &[String]) -> String {
    match names.split_at_checked(MAX_LISTED_NAMES) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use machine_cluster::file::MachineState;

    use super::*;

    #[test]
    fn rejected_certificate_gets_no_advice_to_wait() {
        let machine = SurveyedMachine {
            name: "w1".to_owned(),
            role: machine_config::Role::Worker,
            state: MachineState::Present,
            wanted_extensions: Vec::new(),
            found: Found::Untrusted {
                reason: "unknown CA".to_owned(),
            },
            erases: Vec::new(),
        };
        let survey = Survey {
            machines: vec![machine],
            nodes: Ok(Vec::new()),
            members: Ok(Vec::new()),
            rollout: None,
            config_rollout: None,
            upgrade_gates: None,
            pool_members: Vec::new(),
            finished_upgrade_start: None,
            version_for_new_machines: None,
            takeover: None,
            core_dns_losses: Ok(Vec::new()),
            takeover_finish: Default::default(),
        };
        let plan = machine_cluster::plan::plan(&Default::default(), &survey);
        let next = fail_if_machines_were_skipped(&survey, &plan)
            .unwrap_err()
            .next
            .unwrap();
        assert!(next.contains("secrets file") && !next.contains("respond"));
    }

    #[test]
    fn old_machine_reports_whether_it_is_kept() {
        let mut node = LiveNode::default();
        assert_eq!(old_machine_to_json(&node)["kept"], false);
        node.summary.is_kept = true;
        assert_eq!(old_machine_to_json(&node)["kept"], true);
    }
}
