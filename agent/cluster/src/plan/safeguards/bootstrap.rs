//! Allows a bootstrap only on request, and only if no cluster has existed.

use super::{Findings, Review};
use crate::plan::BlockerKind;
use crate::plan::inputs::{ClusterState, shows_earlier_cluster};

const RECOVERY_HINT: &str = "enrol one control plane with machinectl apply -n NAME --replace \
                             NAME, then restore a backup with machinectl etcd recover";

impl Review<'_> {
    pub(super) fn check_bootstrap(&self, found: &mut Findings) {
        let goal = self.inputs.goal;
        match self.inputs.state {
            _ if self.inputs.prepares_restore() => {
                let warning =
                    "the cluster has lost its data; restore a backup with machinectl etcd recover";
                found.warn(warning.to_owned());
            }
            ClusterState::New if goal.bootstrap && goal.selected.is_some() => {
                let message = "--bootstrap needs the whole cluster, but -n selects machines";
                found.block(
                    BlockerKind::NeedsBootstrap,
                    None,
                    message.to_owned(),
                    "omit -n",
                );
            }
            ClusterState::New if !goal.bootstrap && goal.selected.is_none() => found.block(
                BlockerKind::NeedsBootstrap,
                None,
                "the cluster has not been bootstrapped".to_owned(),
                "if this is a new cluster, run machinectl apply --bootstrap; if it has lost its \
                 data, see machinectl etcd recover",
            ),
            ClusterState::Lost => {
                let witnesses = self
                    .inputs
                    .survey
                    .machines
                    .iter()
                    .filter(|one| shows_earlier_cluster(one));
                let names: Vec<_> = witnesses.take(3).map(|one| one.name.as_str()).collect();
                let message = format!(
                    "no control plane has the cluster's data, but the cluster has existed, with \
                     {}; a bootstrap would start a second, empty cluster",
                    names.join(", ")
                );
                found.block(BlockerKind::ClusterLost, None, message, RECOVERY_HINT);
            }
            ClusterState::Unknown if goal.bootstrap || goal.selected.is_none() => {
                let message = "no running cluster was found, and not every machine has reported \
                               whether it has been in one";
                let next = "a bootstrap requires a response from every machine in the file; check \
                            the machines listed above";
                found.block(BlockerKind::Unreachable, None, message.to_owned(), next);
            }
            ClusterState::Running | ClusterState::New | ClusterState::Unknown => {}
        }
    }
}
