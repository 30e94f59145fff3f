//! `cluster create`: from an image to Ready nodes.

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

/// How long a new machine may be enrolled.
pub(super) const BUNDLE: Duration = Duration::from_secs(7 * 24 * 3600);
/// From power-on to an answer, in seconds on common hardware.
const ENROL_SECONDS: u64 = 60;
/// From the config to the machine API with its own certificate.
const ACCEPT_SECONDS: u64 = 60;
/// From the order to Ready.
const READY_SECONDS: u64 = 300;

/// A cluster on its way.
pub(super) struct Making<'a> {
    pub(super) folder: &'a Path,
    pub(super) state: State,
    pub(super) session: Session,
    pub(super) speed: Speed,
    pub(super) began: Instant,
}

/// Makes a local cluster, or goes on with one that was broken off.
pub(super) async fn run(common: &Common, args: &CreateArgs) -> Result<(), Failure> {
    let began = Instant::now();
    let mut progress = Progress::since(&args.name, began);
    let folder = &state::folder(&args.name)?;
    let _alone = papers::lock(&args.name)?;
    let papers = match papers::left(folder, args)? {
        Some(papers) => {
            progress.tell("folder", "there already: goes on where it was broken off");
            papers
        }
        None => new(folder, args, &mut progress).await?,
    };
    let boots = papers.state.boots.clone();
    let boots = boots.ok_or_else(|| Failure::failed("how its machines boot is not kept"))?;
    let (image, speed) = (&Image::open(&boots.image)?, boots.speed);
    progress.tell("folder", &folder.display().to_string());

    // A context that is slow to answer is no news here: deadlines are longer than calls.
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
    // Emulated machines take each other's processors, and what starts too slowly gives up and starts
    // again: one after the other all are up sooner.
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
                &format!("started; console: {}", place.console().display()),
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

/// Says what the cluster is to be, and writes it down.
async fn new(folder: &Path, args: &CreateArgs, progress: &mut Progress) -> Result<Papers, Failure> {
    let image = image::unpacked(&args.image, args.image_digest.as_deref())?;
    let image = Image::open(&image)?;
    let version = image.kubernetes(args.kubernetes_version.as_deref())?;
    let state = plan::machines(args)?;
    progress.tell("speed", "trying a small machine");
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
        "KVM runs machines"
    } else {
        "no KVM: machines are emulated"
    };
    format!(
        "{how}; waiting up to {:.0} times longer than on common hardware",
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
                found.ok_or_else(|| Failure::failed(format!("no document for {target}")))?;
            let mut progress = Progress::since(&machine.name, self.began);
            let done = self.one(&target, document, index == 0, &mut progress).await;
            done.map_err(|failure| self.with_console(machine, failure))
        })
        .await;
        fleet::conclude(outcomes).map_err(|failure| match failure.next {
            Some(_) => failure,
            None => failure.next(command!(
                "the machines are kept to look at: machinectl health; then machinectl cluster destroy {}",
                self.state.name
            )),
        })
    }

    /// One machine, from power-on to Ready. The others wait for the first by themselves.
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
        // Control planes join one after the other, and machines share this host's processors.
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
        progress.tell("enrolment", "waiting for the machine to answer");
        let enrolling = Box::pin(self.insist(target, deadline, "enrol", try_once));
        let told = match progress.during("the machine to boot", enrolling).await? {
            Some(generation) => format!("accepted as generation {generation}"),
            None => "it has its config already".to_owned(),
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
            Some(order) => format!("ordered ({order})"),
            None => "ordered before".to_owned(),
        };
        progress.tell("bootstrap", &told);
        Ok(())
    }

    /// Tries again while the machine is away, or between two certificates, until the time is up
    /// or its process has ended.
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
                    "{verb}: the process of {target} has ended"
                )));
            }
            if began.elapsed() > deadline {
                return Err(Failure {
                    message: format!(
                        "{verb}: given up after {}: {}",
                        crate::time::span(deadline),
                        failure.message
                    ),
                    ..failure
                });
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// What the console said last is most often the cause.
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

    /// Writes a kubeconfig that leads through this host's port.
    async fn kubeconfig(&self) -> Result<String, Failure> {
        let targets = self.targets()?;
        let target = targets
            .first()
            .ok_or_else(|| Failure::failed("the cluster is empty"))?;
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
