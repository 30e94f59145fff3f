//! Reads the cluster's existing machine configs from the output directory of an import.

use std::collections::BTreeSet;
use std::path::Path;

use machine_config::Role;
use machine_pki::Secret;

use crate::cluster_file::config_dir;
use crate::files;

/// The facts that an import takes from the machine configs already in its output directory.
#[derive(Clone, Default)]
pub(super) struct ExistingConfigs {
    /// The path and text of an existing config, used as the template for cluster-wide settings.
    pub(super) template: Option<(String, Secret)>,
    /// The machine's role in the config that is being replaced.
    pub(super) previous_role: Option<Role>,
    pub(super) cluster_name: Option<String>,
    /// The cluster's Kubernetes API endpoint.
    pub(super) endpoint: Option<String>,
    hostnames: BTreeSet<String>,
}

impl ExistingConfigs {
    pub(super) fn read_from_output_dir(folder: &Path, hostname: Option<&str>) -> Self {
        let mut existing = Self::default();
        for (path, bundle) in config_dir::read_valid_configs_in_dir(folder) {
            let name = bundle.config.hostname().as_str();
            if hostname == Some(name) {
                existing.previous_role = Some(bundle.config.role());
            }
            existing.hostnames.insert(name.to_owned());
            if existing.template.is_none()
                && let Ok(text) = files::read_text(&path)
            {
                existing.template = Some((path.display().to_string(), Secret::new(text)));
                existing.cluster_name = Some(bundle.config.cluster_name().to_owned());
                existing.endpoint = Some(bundle.config.control_plane_endpoint().to_string());
            }
        }
        existing
    }

    /// Returns the first unused hostname with this prefix, such as `w1` or `w2`.
    pub(super) fn unused_hostname(&self, prefix: &str) -> String {
        let mut names = (1_u32..).map(|number| format!("{prefix}{number}"));
        let free = names.find(|name| !self.hostnames.contains(name));
        free.unwrap_or_default()
    }
}
