//! Builds `summary.txt`, the overview at the top of a support archive.

use crate::client::fleet::{self, MachineOutcome};
use crate::output::{format_unwrapped_table, yes_or_no};
use crate::reports::health::{HealthFinding, MachineHealthReport};
use crate::wait;

/// The contents of a support archive's `summary.txt`.
pub(super) struct ArchiveSummary<'a> {
    /// The first line, which names the context, the time and the user.
    pub(super) title: String,
    pub(super) machines: &'a [MachineOutcome<MachineHealthReport>],
    pub(super) findings: &'a [HealthFinding],
    /// The machine, name and reason of each item that could not be collected.
    pub(super) missing: &'a [(String, String, String)],
    /// A note on the data that was skipped because of the client's role.
    pub(super) skipped: Option<&'static str>,
}

const FILE_GUIDE: &str = "\
machines/NAME/status.yaml         stages and conditions, as shown by machinectl status
machines/NAME/events.txt          the agent's event log
machines/NAME/plan*.yaml          the agent's plan, the desired state and the observed state
machines/NAME/services.yaml       the state of the systemd units
machines/NAME/logs/               the log of each unit that has one, and the end of the previous boot's log
machines/NAME/dmesg.txt           the kernel log
machines/NAME/config*             recent configs (the highest number is the newest) and who applied them
machines/NAME/etcd.yaml           the etcd members, as seen from this machine
machines/NAME/metrics*.txt        machine and etcd metrics
machines/NAME/version.yaml        the running versions
cluster/                          kubectl output: nodes, kube-system pods, events and control plane logs
";

impl ArchiveSummary<'_> {
    pub(super) fn render(&self) -> String {
        let mut text = format!("{}\n\n", self.title);
        text.push_str(&self.machine_table());
        text.push_str("\nProblems\n\n");
        if self.findings.is_empty() {
            text.push_str("the machines report no problems\n");
        }
        for finding in self.findings {
            text.push_str(&finding.to_string());
        }
        text.push_str("\nNot included in this archive\n\n");
        if let Some(skipped) = self.skipped {
            text.push_str(&format!("{skipped}\n"));
        }
        for (place, what, why) in self.missing {
            text.push_str(&format!("{place}: {what}: {}\n", why.replace('\n', "\n  ")));
        }
        text.push_str("secrets: known and suspected secrets are replaced with <redacted>\n");
        text.push_str(&format!("\nArchive contents\n\n{FILE_GUIDE}"));
        text
    }

    fn machine_table(&self) -> String {
        let header = [
            "NODE",
            "REACHABLE",
            "ROLE",
            "MACHINED",
            "KUBERNETES",
            "GENERATION",
            "APPLIED",
            "READY",
            "PROBLEMS",
        ];
        let reachable = fleet::successes(self.machines).map(|(node, report)| {
            let (status, version) = (&report.status, &report.version);
            let conditions = status.conditions.iter().map(|c| c.name.as_str());
            vec![
                node.to_owned(),
                "yes".to_owned(),
                version.role.clone(),
                version.version.clone(),
                version.kubernetes_version.clone(),
                status.generation.to_string(),
                yes_or_no(status.settled),
                if wait::is_kubernetes_node(status) {
                    yes_or_no(status.node_ready)
                } else {
                    "-".to_owned()
                },
                conditions.collect::<Vec<_>>().join(","),
            ]
        });
        let unreachable = self
            .machines
            .iter()
            .filter(|machine| machine.result.is_err());
        let unreachable =
            unreachable.map(|machine| vec![machine.target.label().to_owned(), "no".to_owned()]);
        format_unwrapped_table(&header, reachable.chain(unreachable))
    }
}
