//! Supports the cluster file of a takeover, which lists no control plane until the first new
//! machine is added.

use machine_config::types::Role;

use super::{
    ClusterDefinition, ClusterFileProblem, MachineEntry, MachineState, Patch, RenderedConfig,
    SourceLocation,
};

/// Returns an unlisted control plane with the patches at `indexes`, if those patches set
/// `cluster.takeover`.
pub(super) fn template_machine(
    patches: &[Patch],
    indexes: Vec<usize>,
    location: SourceLocation,
) -> Option<MachineEntry> {
    let section_of = |index: &usize| patches.get(*index)?.root.get("cluster")?.get("takeover");
    let last_section = indexes.iter().rev().find_map(section_of)?;
    if last_section.is_null() {
        return None;
    }
    Some(MachineEntry {
        name: "new-control-plane".to_owned(),
        role: Role::ControlPlane,
        address: None,
        node_ip: None,
        state: MachineState::Present,
        location,
        patches: indexes,
    })
}

impl ClusterDefinition {
    /// Renders the config that a control plane without its own patches would get. Returns `None`
    /// unless the shared patches set `cluster.takeover`.
    #[must_use]
    pub fn render_takeover_template(
        &self,
        cluster_id: &str,
    ) -> Option<Result<RenderedConfig, Vec<ClusterFileProblem>>> {
        Some(self.render(self.takeover_template.as_ref()?, cluster_id))
    }

    /// Returns the first control plane that is neither removed nor gone.
    #[must_use]
    pub fn first_control_plane(&self) -> Option<&MachineEntry> {
        self.present_machines()
            .find(|machine| machine.role.is_control_plane())
    }
}
