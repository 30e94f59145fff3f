//! Reads the cluster's existing machine configs from the output directory of an import.

use std::collections::BTreeSet;
use std::path::Path;

use machine_config::Role;
use machine_pki::Secret;

use super::checks;
use crate::files;

/// The facts that an import takes from the machine configs already in its output directory.
#[derive(Clone, Default)]
pub(super) struct Folder {
    /// The path and text of an existing config, used as the template for cluster-wide settings.
    pub(super) like: Option<(String, Secret)>,
    /// The machine's role in the config that is being replaced.
    pub(super) was: Option<Role>,
    pub(super) cluster: Option<String>,
    /// The cluster's Kubernetes API endpoint.
    pub(super) endpoint: Option<String>,
    machines: BTreeSet<String>,
}

impl Folder {
    pub(super) fn read(folder: &Path, hostname: Option<&str>) -> Self {
        let mut there = Self::default();
        for (path, bundle) in checks::configs(folder) {
            let name = bundle.config.hostname().as_str();
            if hostname == Some(name) {
                there.was = Some(bundle.config.role());
            }
            there.machines.insert(name.to_owned());
            if there.like.is_none()
                && let Ok(text) = files::read_text(&path)
            {
                there.like = Some((path.display().to_string(), Secret::new(text)));
                there.cluster = Some(bundle.config.cluster_name().to_owned());
                there.endpoint = Some(bundle.config.control_plane_endpoint().to_string());
            }
        }
        there
    }

    /// Returns the first unused hostname with this prefix, such as `w1` or `w2`.
    pub(super) fn free(&self, prefix: &str) -> String {
        let mut names = (1_u32..).map(|number| format!("{prefix}{number}"));
        let free = names.find(|name| !self.machines.contains(name));
        free.unwrap_or_default()
    }
}
