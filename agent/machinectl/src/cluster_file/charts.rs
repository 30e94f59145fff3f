//! Adds rendered Helm charts to the configs of a cluster file. Reading the file never runs Helm.

use machine_cluster::chart_record::ChartRecord;
use machine_cluster::file::{ChartEntry, ChartSource, ChartState};
use machine_config::ValueError;

use super::documents::InvalidFile;
use super::{ClusterFile, invalid_file, unreadable_file};
use crate::charts::record::{self, Chart};
use crate::charts::{ChartRenderer, Regenerate, conflicts, find_local_chart, helm_is_installed};
use crate::failure::Failure;

/// The part of a config's size limit that charts must leave for the cluster secrets, which grow
/// during a rotation.
const RESERVED_BYTES: usize = 64 * 1024;

impl ClusterFile {
    /// Renders the charts as for a new cluster.
    pub(crate) fn render_new_charts(&mut self) -> Result<(), InvalidFile> {
        let mut charts = Vec::new();
        for entry in self
            .wanted_charts()
            .filter(|entry| !entry.values.is_incomplete)
        {
            charts.push(self.render_chart(entry, None, Regenerate::Nothing)?);
        }
        self.config_warnings
            .extend(charts.iter().flat_map(Chart::warnings));
        for chart in &charts {
            let warning = self.builtin_warning(chart);
            self.config_warnings.extend(warning);
        }
        self.set_charts(&charts.iter().collect::<Vec<_>>())
    }

    /// Like [`Self::render_new_charts`], but only warns if Helm is not installed.
    pub(crate) fn check_charts(&mut self) -> Result<(), InvalidFile> {
        if self.wanted_charts().next().is_some() && !helm_is_installed() {
            for entry in self.wanted_charts() {
                if let ChartSource::Local(path) = &entry.source {
                    find_local_chart(path)
                        .map_err(|error| invalid_file(&self.path, vec![entry.problem(error)]))?;
                }
            }
            self.config_warnings
                .insert("the charts were not checked, because helm is not installed".to_owned());
            return Ok(());
        }
        self.render_new_charts()
    }

    pub(crate) fn wanted_charts(&self) -> impl Iterator<Item = &ChartEntry> {
        self.definition
            .charts
            .iter()
            .filter(|entry| entry.state != ChartState::Removed)
    }

    pub(crate) fn render_chart(
        &self,
        entry: &ChartEntry,
        stored: Option<&ChartRecord>,
        regenerate: Regenerate,
    ) -> Result<Chart, InvalidFile> {
        let first = self
            .definition
            .present_machines()
            .find(|machine| machine.role.is_control_plane());
        let first = first.and_then(|machine| self.configs.get(&machine.name));
        let first = first.ok_or_else(|| {
            unreadable_file(&self.path, Failure::refused("charts need a control plane"))
        })?;
        let renderer = ChartRenderer {
            kubernetes_version: first.config.configured_kubernetes_version(),
        };
        renderer
            .render(entry, stored, regenerate)
            .map_err(|mut error| {
                error.message = self.definition.scrub(error.message);
                invalid_file(&self.path, vec![entry.problem(error)])
            })
    }

    /// Returns a warning if the chart replaces objects of CoreDNS or kube-proxy.
    pub(crate) fn builtin_warning(&self, chart: &Chart) -> Option<String> {
        let first = self
            .definition
            .present_machines()
            .find(|machine| machine.role.is_control_plane())?;
        conflicts::builtin_warning(chart, &self.configs.get(&first.name)?.config)
    }

    /// Puts the charts in the control planes' configs, validates those configs again, and updates
    /// their warnings.
    pub(crate) fn set_charts(&mut self, charts: &[&Chart]) -> Result<(), InvalidFile> {
        let Some(last) = self.wanted_charts().last() else {
            return Ok(());
        };
        if let Some((name, mut error)) = conflicts::between_charts(charts) {
            let entry = self.wanted_charts().find(|entry| entry.name == name);
            error.message = self.definition.scrub(error.message);
            return Err(invalid_file(
                &self.path,
                vec![entry.unwrap_or(last).problem(error)],
            ));
        }
        let manifests = record::manifests(charts);
        let size: usize = manifests.iter().map(|text| text.expose().len()).sum();
        let (definition, id) = (&self.definition, &self.default_cluster_id);
        let invalid = |problems| invalid_file(&self.path, problems);
        let mut warnings = Vec::new();
        for machine in definition
            .present_machines()
            .filter(|machine| machine.role.is_control_plane())
        {
            let own = definition
                .render(machine, id)
                .map_err(invalid)?
                .text
                .expose()
                .len();
            let available = machine_config::MAX_CONFIG_SIZE.saturating_sub(own + RESERVED_BYTES);
            if size > available {
                let message = format!(
                    "the charts need {} KiB, but only {} KiB fit in the config of {}",
                    size.div_ceil(1024),
                    available / 1024,
                    machine.name
                );
                let error = ValueError::new(message)
                    .with_hint("install large charts with Helm or a GitOps controller");
                return Err(invalid(vec![last.problem(error)]));
            }
            let rendered = definition
                .render_with_charts(machine, id, None, &manifests)
                .map_err(invalid)?;
            // These warnings quote no manifest, so they cannot show a chart's generated secrets.
            warnings.push((&machine.name, machine_config::warnings(&rendered.config)));
        }
        for (name, found) in warnings {
            self.machine_warnings.set(name, found);
        }
        self.configs.set_chart_manifests(manifests);
        Ok(())
    }
}
