//! Renders the Helm charts of a cluster file into manifests for the control planes.
//!
//! `helm` runs the user's Helm, and `objects` prepares the output for machines. `generated` and
//! `certificates` keep random values from one run to the next, using the `record` in the
//! control planes' configs. `changes` compares two records. Machines see only ordinary manifests.

mod certificates;
pub(crate) mod changes;
pub(crate) mod conflicts;
mod generated;
mod helm;
mod objects;
pub(crate) mod record;
#[cfg(test)]
mod tests;

use std::time::SystemTime;

use machine_cluster::chart_record::ChartRecord;
use machine_cluster::file::{ChartEntry, ChartState};
use machine_config::{KubernetesVersion, ValueError};

use record::{Chart, ChartContent};

pub(crate) use certificates::expiry_warning;
pub(crate) use generated::rename_warning;
pub(crate) use helm::{find_local_chart, is_installed as helm_is_installed};

/// The generated values that a run replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Regenerate {
    Nothing,
    Certificates,
    Everything,
}

/// The inputs that all charts of a cluster share.
pub(crate) struct ChartRenderer {
    pub(crate) kubernetes_version: KubernetesVersion,
}

impl ChartRenderer {
    /// Renders a chart with the generated values of `stored`. If nothing has changed, the result
    /// has the same record, and therefore the same manifests.
    pub(crate) fn render(
        &self,
        entry: &ChartEntry,
        stored: Option<&ChartRecord>,
        regenerate: Regenerate,
    ) -> Result<Chart, ValueError> {
        let previous = stored.and_then(Chart::decode);
        if stored.is_some() && previous.is_none() && regenerate != Regenerate::Everything {
            return Err(ValueError::new(
                "the chart's record in the control planes' configs is damaged",
            )
            .with_hint(format!(
                "restore an earlier config with machinectl config rollback, or replace the \
                 chart's generated passwords and certificates with --regenerate-chart-secrets {}",
                entry.name
            )));
        }
        let released = entry.state == ChartState::Released;
        let content = match previous.as_ref().map(|chart| &chart.content) {
            Some(old) if released && stored.is_some_and(|record| record.released) => old.clone(),
            Some(old) if old.namespace != entry.namespace => {
                return Err(ValueError::new(format!(
                    "the chart is installed in namespace {}, and cannot move",
                    old.namespace
                ))
                .with_hint(
                    "restore the namespace, or first delete the chart's objects with state: \
                     removed",
                ));
            }
            old => self.render_content(entry, old, regenerate)?,
        };
        let serial = stored.map_or(1, |record| record.serial.saturating_add(1));
        let chart = Chart::encode(&entry.name, serial, released, &content);
        let chart = chart.ok_or_else(|| ValueError::new("cannot encode the chart's record"))?;
        let unchanged =
            previous.filter(|old| old.content == chart.content && old.record.released == released);
        Ok(unchanged.unwrap_or(chart))
    }

    fn render_content(
        &self,
        entry: &ChartEntry,
        old: Option<&ChartContent>,
        regenerate: Regenerate,
    ) -> Result<ChartContent, ValueError> {
        let chart = helm::LocalChart::fetch(entry, self.kubernetes_version)?;
        let render =
            |values: &str| objects::parse(chart.template(values)?.expose(), &entry.namespace);
        let public = entry.values.unencrypted.as_deref().map(render);
        let render_all = || {
            render(entry.values.all.expose()).map_err(|error| match &public {
                None => error,
                Some(Err(other)) if other.message == error.message => error,
                Some(_) => helm::withhold(&error),
            })
        };
        let (mut content, second) = (render_all()?, render_all()?);
        objects::check_built_in_apis(&content, self.kubernetes_version.minor())?;
        let old = old.filter(|_| regenerate != Regenerate::Everything);
        let renew = regenerate == Regenerate::Certificates;
        generated::stabilize(&mut content, &second, old, renew, SystemTime::now())?;
        if let Some(public) = public {
            changes::hide_differences(&mut content, &public.unwrap_or_default());
        }
        objects::name_hook_jobs(&mut content, old)?;
        Ok(content)
    }
}
