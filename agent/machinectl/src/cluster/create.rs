//! `machinectl cluster create`: boots QEMU machines from a node image, enrols and bootstraps them,
//! and waits until the nodes are Ready.

use std::path::Path;
use std::time::{Duration, Instant};

use machine_pki::Secret;
use machined_proto::v1::{BootstrapRequest, KubeconfigRequest};

use super::args::CreateArgs;
use super::image::{self, Image};
use super::papers::{self, Papers};
use super::plan;
use super::probe::{self, Speed};
use super::state::{self, Boots, Machine, State};
use super::vm::{self, Place, Start};
use crate::args::Common;
use crate::command;
use crate::commands::has_begun;
use crate::enrol;
use crate::failure::{Failure, Kind};
use crate::files::{self, Access};
use crate::fleet;
use crate::identity;
use crate::kubeconfig;
use crate::session::{self, Session};
use crate::target::{self, Target};
use crate::wait::{self, Goal, Progress};

/// The validity of a new virtual machine's enrolment bundle.
pub(super) const BUNDLE: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long a machine may take from power-on until its API responds, on typical hardware.
const ENROL_SECONDS: u64 = 60;
/// How long a machine may take from accepting its config until it serves the machine API with its
/// own certificate.
const ACCEPT_SECONDS: u64 = 60;
/// How long each machine may take from the bootstrap request until its node is Ready.
const READY_SECONDS: u64 = 300;

/// The state needed to bring up the machines of a local cluster.
pub(super) struct Making<'a> {
    pub(super) folder: &'a Path,
    pub(super) state: State,
    pub(super) session: Session,
    pub(super) speed: Speed,
    pub(super) began: Instant,
}

/// Creates a local cluster, or resumes a creation that was interrupted.
pub(super) async fn run(common: &Common, args: &CreateArgs) -> Result<(), Failure> {
    let began = Instant::now();
    let mut progress = Progress::since(&args.name, began);
    let folder = &state::folder(&args.name)?;
    let _alone = papers::lock(&args.name)?;
    let papers = match papers::left(folder, args)? {
        Some(papers) => {
            progress.tell("folder", "the cluster's directory already exists: resuming the interrupted creation");
            papers
        }
        None => new(folder, args, &mut progress).await?,
    };
    let boots = papers.state.boots.clone();
    let boots = boots.ok_or_else(|| Failure::failed("the local cluster's state file does not record how to boot its machines"))?;
    let (image, speed) = (&Image::open(&boots.image)?, boots.speed);
    progress.tell("folder", &folder.display().to_string());

    // Slow responses are expected here, so the overall deadlines are longer than the timeout of a
    // call.
    let making = Making {
        folder,
        session: Session::of(papers.context, session::limits(common)),
        state: papers.state,
        speed,
        began,
    };
    let start = Start {
        image,
        speed,
        size: &boots.size,
        shared_port: making.state.shared_port,
    };
    // Without KVM, start one machine at a time. Emulated machines compete for CPU, and services
    // that start too slowly time out and restart, so this is faster overall.
    let machines = making.state.machines.as_slice();
    let together = if speed.kvm { machines.len() } else { 1 };
    for some in machines.chunks(together.max(1)) {
        for machine in some {
            let place = making.place(machine);
            if place.process().is_some() {
                continue;
            }
            if !place.is_made() {
                let bundle =
                    identity::enrolment_bundle(&papers.secrets, &machine.name, &[], BUNDLE)?;
                vm::make(&place, &bundle, &start).await?;
            }
            vm::start(&place, machine, &start).await?;
            progress.tell(
                &machine.name,
                &format!("virtual machine started; console log: {}", place.console().display()),
            );
        }
        making.bring_up(some, &papers.documents).await?;
    }
    let path = making.kubeconfig().await?;
    progress.tell("cluster", "Ready");
    files::print(&command!(
        "export KUBECONFIG={}\nkubectl get nodes\nmachinectl status\n\
         machinectl cluster destroy {}\n",
        path,
        args.name
    ))
}

/// Plans a new cluster, measures the host's speed, and writes the cluster's state, secrets and
/// configs to `folder`.
async fn new(folder: &Path, args: &CreateArgs, progress: &mut Progress) -> Result<Papers, Failure> {
    let image = image::unpacked(&args.image, args.image_digest.as_deref())?;
    let image = Image::open(&image)?;
    let version = image.kubernetes(args.kubernetes_version.as_deref())?;
    let state = plan::machines(args)?;
    progress.tell("speed", "booting a small test machine to measure this host's speed");
    let probing = progress.during("the speed test", probe::measure(&image));
    let speed = probing.await?;
    progress.tell("speed", &described(speed));
    let state = State {
        boots: Some(Boots {
            image: image.folder().to_owned(),
            size: args.size.clone(),
            speed,
        }),
        ..state
    };
    papers::write(state, args, &version, speed, folder)
}

fn described(speed: Speed) -> String {
    let how = if speed.kvm {
        "machines run with KVM acceleration"
    } else {
        "KVM is unavailable, so machines are emulated"
    };
    format!(
        "{how}; timeouts are {:.0} times as long as on typical hardware",
        speed.factor
    )
}

impl Making<'_> {
    fn place(&self, machine: &Machine) -> Place {
        Place::new(self.folder, machine)
    }

    fn targets(&self) -> Result<Vec<Target>, Failure> {
        target::choose(&[], &self.session.context.nodes)
    }

    async fn bring_up(&self, machines: &[Machine], documents: &[Secret]) -> Result<(), Failure> {
        let mut targets = self.targets()?;
        targets.retain(|target| machines.iter().any(|m| m.name == target.label()));
        let outcomes = fleet::ask(targets, |target| async move {
            let index = self
                .state
                .machines
                .iter()
                .position(|m| m.name == target.label());
            let found = index.and_then(|index| {
                self.state
                    .machines
                    .get(index)
                    .zip(documents.get(index))
                    .map(|pair| (index, pair))
            });
            let (index, (machine, document)) =
                found.ok_or_else(|| Failure::failed(format!("no config was generated for machine {target}")))?;
            let mut progress = Progress::since(&machine.name, self.began);
            let done = self.one(&target, document, index == 0, &mut progress).await;
            done.map_err(|failure| self.with_console(machine, failure))
        })
        .await;
        fleet::conclude(outcomes).map_err(|failure| match failure.next {
            Some(_) => failure,
            None => failure.next(command!(
                "the virtual machines were kept for debugging: inspect them with machinectl health, then remove them with machinectl cluster destroy {}",
                self.state.name
            )),
        })
    }

    /// Enrols a machine that was just powered on, and waits until its node is Ready. The `first`
    /// machine also bootstraps the cluster; the others wait for it automatically.
    pub(super) async fn one(
        &self,
        target: &Target,
        document: &Secret,
        first: bool,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        self.enrol(target, document, progress).await?;
        if first {
            self.bootstrap(target, progress).await?;
        }
        // Scale the deadline, because control planes join one at a time and all machines share this
        // host's CPUs.
        let machines = u64::try_from(self.state.machines.len()).unwrap_or(1);
        let deadline = self.speed.deadline(READY_SECONDS * machines);
        wait::follow(&self.session, target, Goal::Ready, deadline, progress)
            .await
            .map(drop)
    }

    async fn enrol(
        &self,
        target: &Target,
        document: &Secret,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let try_once = async || {
            let link = self.session.connect(target).await?;
            if !link.awaits_enrolment() {
                return Ok(None);
            }
            let enrolled = enrol::by_credential(&link, document.expose().as_bytes(), false);
            enrolled.await.map(Some)
        };
        let deadline = self.speed.deadline(ENROL_SECONDS);
        progress.tell("enrolment", "waiting for the machine to respond");
        let enrolling = Box::pin(self.insist(target, deadline, "enrol", try_once));
        let told = match progress.during("the machine to boot", enrolling).await? {
            Some(generation) => format!("config accepted as generation {generation}"),
            None => "the machine already has its config".to_owned(),
        };
        progress.tell("enrolment", &told);
        Ok(())
    }

    async fn bootstrap(&self, target: &Target, progress: &mut Progress) -> Result<(), Failure> {
        let try_once = async || {
            let link = self.session.connect(target).await?;
            if has_begun(&link).await {
                return Ok(None);
            }
            let answer = link
                .call("bootstrap", link.machine().bootstrap(BootstrapRequest {}))
                .await?;
            Ok(Some(answer.order))
        };
        let deadline = self.speed.deadline(ACCEPT_SECONDS);
        let ordering = Box::pin(self.insist(target, deadline, "bootstrap", try_once));
        let told = match progress.during("the machine API", ordering).await? {
            Some(order) => format!("requested (operation {order})"),
            None => "already requested".to_owned(),
        };
        progress.tell("bootstrap", &told);
        Ok(())
    }

    /// Retries `try_once` while the machine is unreachable or is switching certificates. Gives up
    /// at the deadline, or if the machine's QEMU process has exited.
    async fn insist<T>(
        &self,
        target: &Target,
        deadline: Duration,
        verb: &str,
        try_once: impl AsyncFn() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let began = Instant::now();
        let machine = self
            .state
            .machines
            .iter()
            .find(|m| m.name == target.label());
        loop {
            let failure = match try_once().await {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };
            let passing = matches!(failure.kind, Kind::Unreachable | Kind::NotPermitted)
                || failure.unimplemented;
            if !passing {
                return Err(failure);
            }
            if machine.is_some_and(|machine| self.place(machine).process().is_none()) {
                return Err(Failure::failed(format!(
                    "{verb}: the QEMU process of machine {target} has exited"
                )));
            }
            if began.elapsed() > deadline {
                return Err(Failure {
                    message: format!(
                        "{verb}: gave up after {}: {}",
                        crate::time::span(deadline),
                        failure.message
                    ),
                    ..failure
                });
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Appends the last lines of the machine's console log to `failure`, because they usually show
    /// the cause.
    fn with_console(&self, machine: &Machine, failure: Failure) -> Failure {
        let place = self.place(machine);
        Failure {
            message: format!(
                "{}\n  last lines of {}:\n    {}",
                failure.message,
                place.console().display(),
                place.last_lines(15)
            ),
            next: None,
            ..failure
        }
    }

    /// Writes a kubeconfig that reaches the API server through this host's forwarded port, and
    /// returns its path.
    async fn kubeconfig(&self) -> Result<String, Failure> {
        let targets = self.targets()?;
        let target = targets
            .first()
            .ok_or_else(|| Failure::failed("the local cluster has no machines"))?;
        let link = self.session.connect(target).await?;
        let request = KubeconfigRequest {
            lifetime_seconds: 0,
        };
        let answer = link
            .call("kubeconfig", link.machine().kubeconfig(request))
            .await?;
        let made = kubeconfig::fetched(target, answer)?;
        let path = self.folder.join("kubeconfig");
        files::write(&path, made.as_bytes(), Access::Owner)?;
        Ok(path.display().to_string())
    }
}
