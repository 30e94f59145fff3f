//! `machinectl cluster create`: boots machines from a node image, enrols and bootstraps them, and
//! waits until the nodes are Ready and DNS works.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use machine_pki::Secret;
use machined_proto::v1::{BootstrapRequest, KubeconfigRequest};

use super::backend::{Backend, ExistingDisk};
use super::machine_files::MachineFiles;
use super::options::CreateClusterArgs;
use super::probe::MeasuredVmSpeed;
use super::state::{self, LocalCluster, LocalMachine};
use super::{choose_backend, cluster_file, setup};
use crate::client::session::{self, GlobalArgs, Session};
use crate::client::target::{self, Target};
use crate::client::{enrol, fleet};
use crate::failure::{Failure, FailureKind};
use crate::files::{self, FilePermissions};
use crate::operations::bootstrap::is_bootstrap_done_or_requested;
use crate::wait::{self, PollOutcome, ProgressPrinter, WaitGoal};
use crate::{command, kubeconfig};

/// The pause between two requests to a machine that is still starting.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a machine may take from power-on until its API responds, on typical hardware.
const ENROL_TIMEOUT_SECONDS: u64 = 60;
/// How long a machine may take from accepting its config until it serves the machine API with its
/// own certificate. A machine that encrypts its disks reboots in between.
const API_READY_TIMEOUT_SECONDS: u64 = 120;
/// How long each machine may take from the bootstrap request until its node is Ready.
const NODE_READY_TIMEOUT_SECONDS: u64 = 300;
/// How long CoreDNS may take after the last node is Ready.
const DNS_TIMEOUT_SECONDS: u64 = 120;

/// The state needed to bring up the machines of a local cluster.
pub(super) struct LocalClusterStartContext<'a> {
    pub(super) folder: &'a Path,
    pub(super) state: LocalCluster,
    pub(super) session: Session,
    pub(super) speed: MeasuredVmSpeed,
    pub(super) started: Instant,
}

/// Creates a local cluster, or resumes a creation that was interrupted.
pub(crate) async fn create_or_resume(
    global_args: &GlobalArgs,
    args: &CreateClusterArgs,
) -> Result<(), Failure> {
    let started = Instant::now();
    let mut progress = ProgressPrinter::with_start_time(&args.name, started);
    let folder = &state::cluster_dir(&args.name)?;
    if args.dry_run {
        choose_backend::plan_cluster(args, &mut progress).await?;
        crate::tell!("this host can run the cluster; nothing was created");
        return Ok(());
    }
    let _lock = setup::lock_cluster_creation(&args.name)?;
    let cluster_files = match setup::load_interrupted_setup(folder, args)? {
        Some(cluster_files) => {
            progress.print_if_changed(
                "folder",
                "the cluster's directory already exists: resuming the interrupted creation, with \
                 its original image and Kubernetes version",
            );
            cluster_files
        }
        None => {
            let (state, version) = choose_backend::plan_cluster(args, &mut progress).await?;
            setup::create_secrets_configs_and_context(state, args, &version, folder)?
        }
    };
    let backend = Backend::open(&cluster_files.state)?;
    let speed = backend.speed();
    progress.print_if_changed("folder", &folder.display().to_string());

    // Slow responses are expected here, so the overall deadlines are longer than the timeout of a
    // call.
    let cluster = LocalClusterStartContext {
        folder,
        session: Session::from_context(
            cluster_files.context,
            session::timeouts_from_args(global_args),
        ),
        state: cluster_files.state,
        speed,
        started,
    };
    // Without KVM, start one machine at a time. Emulated machines compete for CPU, and services
    // that start too slowly time out and restart, so this is faster overall.
    let machines = cluster.state.machines.as_slice();
    let batch_size = if speed.accelerated { machines.len() } else { 1 };
    for batch in machines.chunks(batch_size.max(1)) {
        let mut stopped: Vec<_> = batch.iter().collect();
        stopped.retain(|machine| cluster.machine_files(machine).running_pid().is_none());
        let started = backend.power_on(folder, &cluster.state, &stopped, ExistingDisk::Keep);
        let started = progress.run_with_still_waiting_messages("the machines to start", started);
        Box::pin(started)
            .await
            .map_err(|failure| cluster.with_cleanup_hint(failure))?;
        for machine in stopped {
            progress.print_if_changed(&machine.name, &backend.started_message(folder, machine));
        }
        cluster.bring_up(batch, &cluster_files.configs).await?;
    }
    let mut control_planes = cluster.targets()?;
    control_planes.truncate(args.control_planes.into());
    let timeout = speed.scaled_timeout(DNS_TIMEOUT_SECONDS);
    wait::until_cluster_dns_is_ready(&cluster.session, &control_planes, timeout, &mut progress)
        .await
        .map_err(|failure| cluster.with_cleanup_hint(failure))?;
    let path = cluster.write_kubeconfig().await?;
    progress.print_if_changed("cluster", "Ready");
    files::print_to_stdout(&command!(
        "export KUBECONFIG={}\nkubectl get nodes\nmachinectl status\n\
         machinectl diff -f {}\nmachinectl cluster destroy {}\n",
        path,
        cluster_file::path(folder).display(),
        args.name
    ))
}

impl LocalClusterStartContext<'_> {
    fn machine_files(&self, machine: &LocalMachine) -> MachineFiles {
        MachineFiles::new(self.folder, machine)
    }

    fn targets(&self) -> Result<Vec<Target>, Failure> {
        target::resolve_targets(&[], &self.session.context.nodes)
    }

    async fn bring_up(&self, machines: &[LocalMachine], configs: &[Secret]) -> Result<(), Failure> {
        let mut targets = self.targets()?;
        targets.retain(|target| machines.iter().any(|m| m.name == target.label()));
        let outcomes = fleet::run_concurrently(targets, |target| async move {
            let index = self
                .state
                .machines
                .iter()
                .position(|m| m.name == target.label());
            let found = index.and_then(|index| {
                self.state
                    .machines
                    .get(index)
                    .zip(configs.get(index))
                    .map(|pair| (index, pair))
            });
            let (index, (machine, config)) = found.ok_or_else(|| {
                Failure::failed(format!(
                    "no config was generated for machine {target} of the local cluster"
                ))
            })?;
            let mut progress = ProgressPrinter::with_start_time(&machine.name, self.started);
            let done = self
                .enrol_and_wait_until_ready(&target, config, index == 0, &mut progress)
                .await;
            done.map_err(|failure| self.with_console_log(machine, failure))
        })
        .await;
        fleet::report_failures(outcomes).map_err(|failure| self.with_cleanup_hint(failure))
    }

    fn with_cleanup_hint(&self, failure: Failure) -> Failure {
        if failure.next.is_some() {
            return failure;
        }
        failure.with_next_step(command!(
            "the machines were kept for debugging: inspect them with machinectl health, \
             then remove them with machinectl cluster destroy {}",
            self.state.name
        ))
    }

    /// Enrols a machine that was just powered on, and waits until its node is Ready. The `first`
    /// machine also bootstraps the cluster; the others wait for it automatically.
    pub(super) async fn enrol_and_wait_until_ready(
        &self,
        target: &Target,
        config: &Secret,
        first: bool,
        progress: &mut ProgressPrinter,
    ) -> Result<(), Failure> {
        self.enrol(target, config, progress).await?;
        if first {
            self.bootstrap(target, progress).await?;
        }
        // Scale the deadline, because control planes join one at a time and all machines share this
        // host's CPUs.
        let machines = u64::try_from(self.state.machines.len()).unwrap_or(1);
        let deadline = self
            .speed
            .scaled_timeout(NODE_READY_TIMEOUT_SECONDS * machines);
        let ready = wait::until_goal_with_printer(
            &self.session,
            target,
            WaitGoal::Ready,
            deadline,
            progress,
        );
        let stopped = async {
            while !self.is_powered_off(target) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        match select(Box::pin(ready), Box::pin(stopped)).await {
            Either::Left((outcome, _)) => outcome.map(drop),
            Either::Right(_) => Err(Failure::failed(format!(
                "{target}: the machine was powered off before its node was Ready"
            ))
            .with_next_step("machinectl cluster list")),
        }
    }

    fn is_powered_off(&self, target: &Target) -> bool {
        let mut machines = self.state.machines.iter();
        let machine = machines.find(|machine| machine.name == target.label());
        machine.is_some_and(|machine| self.machine_files(machine).running_pid().is_none())
    }

    async fn enrol(
        &self,
        target: &Target,
        config: &Secret,
        progress: &mut ProgressPrinter,
    ) -> Result<(), Failure> {
        let try_once = async || {
            let connection = self.session.connect(target).await?;
            if !connection.awaits_enrolment() {
                return Ok(None);
            }
            let enrolled =
                enrol::enrol_with_certificate(&connection, config.expose().as_bytes(), false);
            enrolled.await.map(Some)
        };
        let deadline = self.speed.scaled_timeout(ENROL_TIMEOUT_SECONDS);
        progress.print_if_changed(
            "enrolment",
            "waiting for the machine to boot and accept its config",
        );
        let attempt =
            async || self.retry_if_transient(target, deadline, "enrol", Box::pin(try_once()).await);
        let message = match progress
            .poll_until_finished("the machine to boot", RETRY_DELAY, deadline, attempt)
            .await?
        {
            Some(generation) => format!("config accepted as generation {generation}"),
            None => "the machine is already enrolled and has its config".to_owned(),
        };
        progress.print_if_changed("enrolment", &message);
        Ok(())
    }

    async fn bootstrap(
        &self,
        target: &Target,
        progress: &mut ProgressPrinter,
    ) -> Result<(), Failure> {
        let try_once = async || {
            let connection = self.session.connect(target).await?;
            if is_bootstrap_done_or_requested(&connection).await {
                return Ok(None);
            }
            let response = connection
                .await_response(
                    "bootstrap",
                    connection.machine_client().bootstrap(BootstrapRequest {}),
                )
                .await?;
            Ok(Some(response.order))
        };
        let deadline = self.speed.scaled_timeout(API_READY_TIMEOUT_SECONDS);
        let attempt = async || {
            self.retry_if_transient(target, deadline, "bootstrap", Box::pin(try_once()).await)
        };
        let message = match progress
            .poll_until_finished("the machine API", RETRY_DELAY, deadline, attempt)
            .await?
        {
            Some(operation_id) => format!("requested (operation {operation_id})"),
            None => "already requested".to_owned(),
        };
        progress.print_if_changed("bootstrap", &message);
        Ok(())
    }

    /// Decides whether to repeat a request: only while the machine is unreachable or is switching
    /// certificates, and is still powered on.
    fn retry_if_transient<T>(
        &self,
        target: &Target,
        deadline: Duration,
        operation: &str,
        result: Result<T, Failure>,
    ) -> PollOutcome<Result<T, Failure>> {
        let is_transient = |failure: &Failure| {
            matches!(
                failure.kind,
                FailureKind::Unreachable | FailureKind::NotPermitted
            ) || failure.unimplemented
        };
        let mut failure = match result {
            Err(failure) if is_transient(&failure) => failure,
            result => return PollOutcome::Finished(result),
        };
        if self.is_powered_off(target) {
            return PollOutcome::Finished(Err(Failure::failed(format!(
                "{operation}: machine {target} has powered off"
            ))));
        }
        failure.message = format!(
            "{operation}: gave up after {}: {}",
            crate::time::format_duration(deadline),
            failure.message
        );
        PollOutcome::Pending {
            states: Vec::new(),
            on_timeout: Err(failure),
        }
    }

    /// Appends the last lines of the machine's console log to `failure`, because they usually show
    /// the cause.
    fn with_console_log(&self, machine: &LocalMachine, failure: Failure) -> Failure {
        let machine_files = self.machine_files(machine);
        Failure {
            message: format!(
                "{}\n  last lines of {}:\n    {}",
                failure.message,
                machine_files.console_log().display(),
                machine_files.console_tail(15)
            ),
            next: None,
            ..failure
        }
    }

    /// Writes a kubeconfig that reaches the API server through this host's forwarded port, and
    /// returns its path.
    async fn write_kubeconfig(&self) -> Result<String, Failure> {
        let targets = self.targets()?;
        let target = targets.first().ok_or_else(|| {
            Failure::failed("cannot fetch a kubeconfig: the local cluster has no machines")
        })?;
        let connection = self.session.connect(target).await?;
        let request = KubeconfigRequest {
            lifetime_seconds: 0,
        };
        let response = connection
            .await_response(
                "kubeconfig",
                connection.machine_client().kubeconfig(request),
            )
            .await?;
        let text = kubeconfig::kubeconfig_text_from_response(
            target,
            response,
            super::forwarded::port_forwarded_kube_api_url(target),
        )?;
        let path = self.folder.join("kubeconfig");
        files::write_atomically(&path, text.as_bytes(), FilePermissions::Owner)?;
        Ok(path.display().to_string())
    }
}
