//! `machinectl cluster create`: boots QEMU machines from a node image, enrols and bootstraps them,
//! and waits until the nodes are Ready.

use std::path::Path;
use std::time::{Duration, Instant};

use machine_pki::Secret;
use machined_proto::v1::{BootstrapRequest, KubeconfigRequest};

use super::emulator::Emulator;
use super::image::{self, NodeImageDirectory};
use super::plan;
use super::probe::{self, MeasuredVmSpeed};
use super::setup::{self, LocalClusterStateAndConfigs};
use super::state::{self, LocalCluster, VirtualMachine, VmBootSettings};
use super::vm::{self, SharedVmOptions, VmFiles};
use crate::args::CreateClusterArgs;
use crate::args::GlobalArgs;
use crate::command;
use crate::commands::is_bootstrap_done_or_requested;
use crate::enrol;
use crate::failure::{Failure, FailureKind};
use crate::files::{self, FilePermissions};
use crate::fleet;
use crate::identity;
use crate::kubeconfig;
use crate::session::{self, Session};
use crate::target::{self, Target};
use crate::wait::{self, PollOutcome, ProgressPrinter, WaitGoal};

/// The validity of a new virtual machine's enrolment bundle.
pub(super) const ENROLMENT_BUNDLE_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// The pause between two requests to a machine that is still starting.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a machine may take from power-on until its API responds, on typical hardware.
const ENROL_TIMEOUT_SECONDS: u64 = 60;
/// How long a machine may take from accepting its config until it serves the machine API with its
/// own certificate. A machine that encrypts its disks reboots in between.
const API_READY_TIMEOUT_SECONDS: u64 = 120;
/// How long each machine may take from the bootstrap request until its node is Ready.
const NODE_READY_TIMEOUT_SECONDS: u64 = 300;

/// The state needed to bring up the machines of a local cluster.
pub(super) struct LocalClusterStartContext<'a> {
    pub(super) folder: &'a Path,
    pub(super) state: LocalCluster,
    pub(super) session: Session,
    pub(super) speed: MeasuredVmSpeed,
    pub(super) started: Instant,
}

/// Creates a local cluster, or resumes a creation that was interrupted.
pub(super) async fn create_or_resume(
    global_args: &GlobalArgs,
    args: &CreateClusterArgs,
) -> Result<(), Failure> {
    let started = Instant::now();
    let mut progress = ProgressPrinter::with_start_time(&args.name, started);
    let folder = &state::cluster_dir(&args.name)?;
    let _lock = setup::lock_cluster_creation(&args.name)?;
    let cluster_files = match setup::load_interrupted_setup(folder, args)? {
        Some(cluster_files) => {
            progress.print_if_changed(
                "folder",
                "the cluster's directory already exists: resuming the interrupted creation",
            );
            cluster_files
        }
        None => prepare_cluster(folder, args, &mut progress).await?,
    };
    let boot_settings = cluster_files.state.boots.clone();
    let boot_settings = boot_settings.ok_or_else(|| {
        Failure::failed("the local cluster's state file does not record how to boot its machines")
    })?;
    let (image, speed) = (
        &NodeImageDirectory::open(&boot_settings.image)?,
        boot_settings.speed,
    );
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
    let start = SharedVmOptions {
        image,
        speed,
        size: &boot_settings.size,
        shared_port: cluster.state.shared_port,
    };
    // Without KVM, start one machine at a time. Emulated machines compete for CPU, and services
    // that start too slowly time out and restart, so this is faster overall.
    let machines = cluster.state.machines.as_slice();
    let batch_size = if speed.accelerated { machines.len() } else { 1 };
    for batch in machines.chunks(batch_size.max(1)) {
        for machine in batch {
            let vm_files = cluster.vm_files(machine);
            if vm_files.running_pid().is_some() {
                continue;
            }
            if !vm_files.has_disk_and_boot_files() {
                let bundle = identity::issue_enrolment_bundle(
                    &cluster_files.secrets,
                    &machine.name,
                    &[],
                    ENROLMENT_BUNDLE_LIFETIME,
                )?;
                vm::create_disk_and_boot_files(&vm_files, &bundle, &start).await?;
            }
            vm::start(&vm_files, machine, &start).await?;
            progress.print_if_changed(
                &machine.name,
                &format!(
                    "virtual machine started; console log: {}",
                    vm_files.console_log().display()
                ),
            );
        }
        cluster.bring_up(batch, &cluster_files.configs).await?;
    }
    let path = cluster.write_kubeconfig().await?;
    progress.print_if_changed("cluster", "Ready");
    files::print_to_stdout(&command!(
        "export KUBECONFIG={}\nkubectl get nodes\nmachinectl status\n\
         machinectl cluster destroy {}\n",
        path,
        args.name
    ))
}

/// Plans a new cluster, measures the host's speed, and writes the cluster's state, secrets and
/// configs to `folder`.
async fn prepare_cluster(
    folder: &Path,
    args: &CreateClusterArgs,
    progress: &mut ProgressPrinter,
) -> Result<LocalClusterStateAndConfigs, Failure> {
    let image = image::fetch_and_unpack_if_needed(&args.image, args.image_digest.as_deref())?;
    let image = NodeImageDirectory::open(&image)?;
    if args.encrypt {
        super::tpm::require_tpm(image.emulator).await?;
    }
    let version = image.select_kubernetes_version(args.kubernetes_version.as_deref())?;
    let state = plan::new_local_cluster_state(args)?;
    progress.print_if_changed(
        "speed",
        "booting a small test machine to measure this host's speed",
    );
    let probing = progress
        .run_with_still_waiting_messages("the speed test", probe::measure_host_speed(&image));
    let speed = probing.await?;
    progress.print_if_changed("speed", &describe_speed(speed, image.emulator));
    let state = LocalCluster {
        boots: Some(VmBootSettings {
            image: image.folder().to_owned(),
            size: args.size.clone(),
            speed,
        }),
        ..state
    };
    setup::create_secrets_configs_and_context(state, args, &version, speed, folder)
}

fn describe_speed(speed: MeasuredVmSpeed, emulator: Emulator) -> String {
    let how = match emulator.accelerator {
        Some(accelerator) if speed.accelerated => format!(
            "the local cluster's virtual machines run with {} acceleration",
            accelerator.name()
        ),
        Some(accelerator) => format!(
            "{} is unavailable, so machines are emulated",
            accelerator.name()
        ),
        None => format!(
            "the image is for {}, which is not this host's architecture, so machines are emulated",
            emulator.architecture
        ),
    };
    format!(
        "{how}; the local cluster's timeouts are {:.0} times as long as on typical hardware",
        speed.factor
    )
}

impl LocalClusterStartContext<'_> {
    fn vm_files(&self, machine: &VirtualMachine) -> VmFiles {
        VmFiles::new(self.folder, machine)
    }

    fn targets(&self) -> Result<Vec<Target>, Failure> {
        target::resolve_targets(&[], &self.session.context.nodes)
    }

    async fn bring_up(
        &self,
        machines: &[VirtualMachine],
        configs: &[Secret],
    ) -> Result<(), Failure> {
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
        fleet::report_failures(outcomes).map_err(|failure| match failure.next {
            Some(_) => failure,
            None => failure.with_next_step(command!(
                "the virtual machines were kept for debugging: inspect them with machinectl health, then remove them with machinectl cluster destroy {}",
                self.state.name
            )),
        })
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
        wait::until_goal_with_printer(&self.session, target, WaitGoal::Ready, deadline, progress)
            .await
            .map(drop)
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
            "waiting for the virtual machine to boot and accept its config",
        );
        let attempt =
            async || self.retry_if_transient(target, deadline, "enrol", Box::pin(try_once()).await);
        let message = match progress
            .poll_until_finished(
                "the virtual machine to boot",
                RETRY_DELAY,
                deadline,
                attempt,
            )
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
    /// certificates, and its QEMU process is still running.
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
        let mut machines = self.state.machines.iter();
        let machine = machines.find(|machine| machine.name == target.label());
        if machine.is_some_and(|machine| self.vm_files(machine).running_pid().is_none()) {
            return PollOutcome::Finished(Err(Failure::failed(format!(
                "{operation}: the QEMU process of machine {target} has exited"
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
    fn with_console_log(&self, machine: &VirtualMachine, failure: Failure) -> Failure {
        let vm_files = self.vm_files(machine);
        Failure {
            message: format!(
                "{}\n  last lines of {}:\n    {}",
                failure.message,
                vm_files.console_log().display(),
                vm_files.console_tail(15)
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
        let text = kubeconfig::kubeconfig_text_from_response(target, response)?;
        let path = self.folder.join("kubeconfig");
        files::write_atomically(&path, text.as_bytes(), FilePermissions::Owner)?;
        Ok(path.display().to_string())
    }
}
