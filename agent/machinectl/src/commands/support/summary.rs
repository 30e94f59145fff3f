//! Builds `summary.txt`, the overview at the top of a support archive.

use crate::commands::health::{Finding, Heard};
use crate::fleet::{self, Outcome};
use crate::output::{wide_table, yes};
use crate::wait;

/// The contents of a support archive's `summary.txt`.
pub(super) struct Summary<'a> {
    /// The first line, which names the context, the time and the user.
    pub(super) made: String,
    pub(super) machines: &'a [Outcome<Heard>],
    pub(super) findings: &'a [Finding],
    /// The machine, name and reason of each item that could not be collected.
    pub(super) missing: &'a [(String, String, String)],
    /// A note on the data that was skipped because of the client's role.
    pub(super) unasked: Option<&'static str>,
}

const FILES: &str = "\
machines/NAME/status.yaml         stages and conditions, as machinectl status shows them
machines/NAME/events.txt          what its agent did
machines/NAME/plan*.yaml          what its agent is about to do, what should be, what was seen
machines/NAME/services.yaml       its units
machines/NAME/logs/               their logs, as far as they logged, and all of the boot before
machines/NAME/dmesg.txt           the kernel's log
machines/NAME/config*             its configs, newest number last, and who sent them
machines/NAME/etcd.yaml           etcd's members, as this machine sees them
machines/NAME/metrics*.txt        its numbers, and etcd's
machines/NAME/version.yaml        what it runs
cluster/                          what kubectl says: nodes, pods of kube-system, events, the control plane's logs
";

impl Summary<'_> {
    pub(super) fn text(&self) -> String {
        let mut text = format!("{}\n\n", self.made);
        text.push_str(&self.machines());
        text.push_str("\nProblems\n\n");
        if self.findings.is_empty() {
            text.push_str("the machines report no problems\n");
        }
        for finding in self.findings {
            text.push_str(&finding.to_string());
        }
        text.push_str("\nNot included in this archive\n\n");
        if let Some(unasked) = self.unasked {
            text.push_str(&format!("{unasked}\n"));
        }
        for (place, what, why) in self.missing {
            text.push_str(&format!("{place}: {what}: {}\n", why.replace('\n', "\n  ")));
        }
        text.push_str("secrets: known and suspected secrets are replaced with <redacted>\n");
        text.push_str(&format!("\nArchive contents\n\n{FILES}"));
        text
    }

    fn machines(&self) -> String {
        let header = [
            "NODE",
            "ANSWERS",
            "ROLE",
            "MACHINED",
            "KUBERNETES",
            "GENERATION",
            "IN EFFECT",
            "READY",
            "WRONG",
        ];
        let good = fleet::good(self.machines).map(|(node, heard)| {
            let (status, version) = (&heard.status, &heard.version);
            let conditions = status.conditions.iter().map(|c| c.name.as_str());
            vec![
                node.to_owned(),
                "yes".to_owned(),
                version.role.clone(),
                version.version.clone(),
                version.kubernetes_version.clone(),
                status.generation.to_string(),
                yes(status.settled),
                if wait::is_node(status) {
                    yes(status.node_ready)
                } else {
                    "-".to_owned()
                },
                conditions.collect::<Vec<_>>().join(","),
            ]
        });
        let silent = self
            .machines
            .iter()
            .filter(|machine| machine.result.is_err());
        let silent = silent.map(|machine| vec![machine.target.label().to_owned(), "no".to_owned()]);
        wide_table(&header, good.chain(silent))
    }
}
