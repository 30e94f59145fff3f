//! `machinectl cluster start`: powers on stopped machines of a local cluster, with their existing
//! disk or an empty one.

use std::path::Path;
use std::time::Instant;

use machine_pki::Secret;

use super::args::StartArgs;
use super::create::{BUNDLE, Making};
use super::image::Image;
use super::manage;
use super::probe::Speed;
use super::state::{Machine, State};
use super::vm::{self, Place, Start};
use crate::args::Common;
use crate::command;
use crate::documents;
use crate::failure::Failure;
use crate::files;
use crate::identity;
use crate::session::{self, Session};
use crate::target;
use crate::wait::Progress;

/// Powers on stopped machines. With `--wipe`, also enrols the machine again and waits until its
/// node is Ready.
pub(super) async fn run(common: &Common, args: &StartArgs) -> Result<(), Failure> {
    let (folder, state) = manage::known(&args.name)?;
    let mut machines = manage::meant(&state, args.machine.as_deref())?;
    machines.retain(|machine| Place::new(&folder, machine).process().is_none());
    if machines.is_empty() {
        let which = args.machine.as_deref();
        let runs = which.map_or_else(
            || "all machines of the cluster are already running".to_owned(),
            |name| format!("machine {name} is already running"),
        );
        let stop = command!("machinectl cluster stop {}", args.name);
        let stop = which.map_or_else(|| stop.clone(), |name| command!("{stop} {}", name));
        return Err(Failure::usage(runs).next(stop));
    }
    let boots = state.boots.clone().ok_or_else(|| {
        Failure::usage(format!(
            "local cluster {} was created by an older machinectl, which did not record how to boot its machines",
            args.name
        ))
    })?;
    let image = Image::open(&boots.image)?;
    let start = Start {
        image: &image,
        speed: boots.speed,
        size: &boots.size,
        shared_port: state.shared_port,
    };
    for machine in machines {
        let place = Place::new(&folder, machine);
        if args.wipe {
            let secrets = documents::read_secrets(&folder.join("secrets.yaml"))?;
            let bundle = identity::enrolment_bundle(&secrets, &machine.name, &[], BUNDLE)?;
            vm::make(&place, &bundle, &start).await?;
        }
        vm::start(&place, machine, &start).await?;
        let console = place.console();
        crate::tell!("{}: virtual machine started; console log: {}", machine.name, console.display());
        if args.wipe {
            enrolled_again(common, &folder, &state, machine, boots.speed).await?;
        }
    }
    Ok(())
}

/// Applies a wiped machine's stored config again, and waits until its node is Ready.
async fn enrolled_again(
    common: &Common,
    folder: &Path,
    state: &State,
    machine: &Machine,
    speed: Speed,
) -> Result<(), Failure> {
    let path = folder.join(format!("{}.yaml", machine.name));
    let document = Secret::new(files::read_text(&path)?);
    let contexts = session::contexts()?;
    let context = contexts.find(&state.name).cloned().ok_or_else(|| {
        Failure::usage(format!("context {} does not exist", state.name))
            .next("the cluster's context was removed: run machinectl cluster destroy, and create the cluster again")
    })?;
    let nodes = target::choose(&[], &context.nodes)?;
    let target = nodes.iter().find(|node| node.label() == machine.name);
    let target = target.ok_or_else(|| {
        Failure::usage(format!("context {} has no node named {}", state.name, machine.name))
    })?;
    let began = Instant::now();
    let making = Making {
        folder,
        state: state.clone(),
        session: Session::of(context, session::limits(common)),
        speed,
        began,
    };
    // The cluster already exists, so the machine joins it instead of bootstrapping.
    let mut progress = Progress::since(&machine.name, began);
    making.one(target, &document, false, &mut progress).await
}
