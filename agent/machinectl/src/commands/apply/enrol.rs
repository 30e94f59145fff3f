//! Gives new machines their first config, and installs those that run from an installer image.

use std::collections::BTreeMap;
use std::time::Duration;

use machine_cluster::file::MachineEntry;
use machine_cluster::plan::{Blocker, Phase, Step};
use machine_cluster::survey::Found;
use machine_pki::code::EnrolmentCode;

use super::architectures;
use super::execute::Executor;
use super::installer::{installed_disks, list_disks};
use crate::client::enrol::{self, read_enrolment_code};
use crate::client::fleet;
use crate::client::target::{Target, target_of};
use crate::failure::{Failure, FailureKind};
use crate::operations::bootstrap::query_bootstrap_state;
use crate::operations::consoles;
use crate::operations::install::{InstallOptions, install_machine};
use crate::wait::ProgressPrinter;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time limit for checking whether a machine has a config after an enrolment request failed.
/// A machine that accepts its first config is briefly unreachable while it starts its machine API.
const API_SWITCH_TIMEOUT: Duration = Duration::from_secs(5);

impl Executor<'_> {
    /// Enrols the machines of one phase. Control planes join a running cluster one at a time, and
    /// all other machines are enrolled in parallel.
    pub(super) async fn enrol_all(&mut self, steps: &[Step]) -> Result<(), Failure> {
        let (mut targets, mut codes) = (Vec::new(), BTreeMap::new());
        for name in steps.iter().filter_map(|step| step.machine.as_deref()) {
            let (entry, machine) = self.find(name)?;
            targets.push(self.target(entry)?);
            if matches!(machine.found, Found::AwaitingWithCode) {
                codes.insert(name, self.read_code(name)?);
            }
        }
        let step_of = |name: &str| {
            steps
                .iter()
                .find(|step| step.machine.as_deref() == Some(name))
        };
        let this = &*self;
        let work = |target: Target| {
            let (step, code) = (step_of(target.label()), codes.get(target.label()));
            async move {
                step.inspect(|step| this.announce(step));
                Box::pin(this.enrol(&target, code)).await
            }
        };
        let only_workers = steps.iter().all(|step| step.phase == Phase::EnrolWorkers);
        let outcomes = if self.plan.is_running && !only_workers {
            fleet::run_sequentially(targets, work).await.outcomes
        } else {
            fleet::run_concurrently(targets, work).await
        };
        for (name, ()) in fleet::successes(&outcomes) {
            self.cluster.old_addresses.remove(name);
            self.completed.extend(step_of(name).cloned());
        }
        fleet::report_failures(outcomes)
    }

    fn read_code(&self, name: &str) -> Result<EnrolmentCode, Failure> {
        if let Some(folder) = &self.args.consoles {
            return Ok(consoles::read_address_and_enrolment_code(folder, name)?.1);
        }
        crate::tell!("{name} has no enrolment bundle");
        read_enrolment_code("-")
    }

    async fn enrol(&self, target: &Target, code: Option<&EnrolmentCode>) -> Result<(), Failure> {
        let (entry, _) = self.find(target.label())?;
        if let Err(failure) = Box::pin(self.send_first_config(entry, target, code)).await {
            // The request of an interrupted run may have arrived after this run's survey. The next
            // survey compares that config with the file.
            if !self.becomes_configured(target).await {
                return Err(failure);
            }
            crate::tell!("{}: already has a config", target.label());
        }
        // The config may move the machine to the address in the file.
        let target = &target_of(entry).unwrap_or_else(|| target.clone());
        self.send_extensions(target).await?;
        if self.plan.is_running {
            return self.wait_until_healthy(target, 1).await;
        }
        self.wait_until_configured(target).await
    }

    /// Whether the machine serves its machine API within [`API_SWITCH_TIMEOUT`].
    async fn becomes_configured(&self, target: &Target) -> bool {
        let connect = async || self.cluster.session.connect_configured(target).await.ok();
        ProgressPrinter::new(target.label())
            .poll_until_some(
                "the machine API",
                POLL_INTERVAL,
                API_SWITCH_TIMEOUT,
                connect,
            )
            .await
            .is_some()
    }

    async fn send_first_config(
        &self,
        entry: &MachineEntry,
        target: &Target,
        code: Option<&EnrolmentCode>,
    ) -> Result<(), Failure> {
        let cluster = &*self.cluster;
        let config = cluster.config_for(
            entry,
            self.survey.version_for_new_machines.as_deref(),
            cluster.revision,
        )?;
        let document = cluster.file.document(&config)?;
        let link = match code {
            Some(code) => enrol::connect_with_code(target, code, cluster.session.limits).await?,
            None => cluster.session.connect_allow_unconfigured(target).await?,
        };
        if link.is_configured() {
            return Err(Failure::failed(format!(
                "{target}: the machine has just received a config"
            ))
            .with_next_step("run machinectl apply again"));
        }
        architectures::check_new_machine(self.survey, &link).await?;
        let sent = if let Some(disks) = list_disks(&link).await? {
            let disks = installed_disks(&disks);
            // The survey cannot list the disks of a machine that shows an enrolment code.
            if !disks.is_empty() && !self.args.plan.erase_installation.contains(&entry.name) {
                let blocker = Blocker::already_installed(&entry.name, &disks);
                return Err(Failure::refused(blocker.message).with_next_step(blocker.next));
            }
            let options = InstallOptions {
                dry_run: false,
                wait: false,
                timeout: self.args.timeout,
            };
            Box::pin(install_machine(None, &link, Some(&document), None, options))
                .await
                .map(drop)
        } else {
            let stream = document.stream.expose().as_bytes();
            enrol::enrol_with_certificate(&link, stream, false)
                .await
                .map(drop)
        };
        sent.map_err(|failure| {
            let version = config
                .config
                .configured_kubernetes_version()
                .to_minor_string();
            let next = format!(
                "if the machine's OS image is too old or too new, boot an image that contains \
                 Kubernetes {version}"
            );
            match failure.kind {
                FailureKind::Refused => cluster.scrub(failure).with_next_step(next),
                _ => cluster.scrub(failure),
            }
        })
    }

    /// Waits until a machine serves its API with its config and reports its etcd state. Before the
    /// bootstrap, no machine can become healthy.
    async fn wait_until_configured(&self, target: &Target) -> Result<(), Failure> {
        let query = async || {
            let link = self.cluster.session.connect_configured(target).await.ok()?;
            query_bootstrap_state(&link).await.map(drop)
        };
        let mut progress = ProgressPrinter::new(target.label());
        let subject = "the machine to start with its config";
        let waited = progress.poll_until_some(subject, POLL_INTERVAL, self.args.timeout, query);
        waited.await.ok_or_else(|| {
            let timeout = crate::time::format_duration(self.args.timeout);
            Failure::unreachable(format!(
                "{target}: the machine did not start with its config within {timeout}"
            ))
            .with_next_step(
                "check the machine's console, and that its config gives it this address",
            )
        })
    }
}
