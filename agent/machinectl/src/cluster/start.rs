//! `cluster start`: one machine again, with its disk or on an empty one.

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

/// Powers machines on; one on an empty disk is followed until its node is Ready.
pub(super) async fn run(common: &Common, args: &StartArgs) -> Result<(), Failure> {
    let (folder, state) = manage::known(&args.name)?;
    let mut machines = manage::meant(&state, args.machine.as_deref())?;
    machines.retain(|machine| Place::new(&folder, machine).process().is_none());
    if machines.is_empty() {
        let which = args.machine.as_deref();
        let runs = which.map_or_else(
            || "all of them run".to_owned(),
            |name| format!("{name} runs"),
        );
        let stop = command!("machinectl cluster stop {}", args.name);
        let stop = which.map_or_else(|| stop.clone(), |name| command!("{stop} {}", name));
        return Err(Failure::usage(runs).next(stop));
    }
    let boots = state.boots.clone().ok_or_else(|| {
        Failure::usage(format!(
            "local cluster {} was made by a version that did not keep how its machines boot",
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
        crate::tell!("{}: started; console: {}", machine.name, console.display());
        if args.wipe {
            enrolled_again(common, &folder, &state, machine, boots.speed).await?;
        }
    }
    Ok(())
}

/// Gives a machine with an empty disk its own config, and waits until its node is Ready.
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
        Failure::usage(format!("there is no context {}", state.name))
            .next("it was removed: machinectl cluster destroy, and create the cluster again")
    })?;
    let nodes = target::choose(&[], &context.nodes)?;
    let target = nodes.iter().find(|node| node.label() == machine.name);
    let target = target.ok_or_else(|| {
        Failure::usage(format!("context {} knows no {}", state.name, machine.name))
    })?;
    let began = Instant::now();
    let making = Making {
        folder,
        state: state.clone(),
        session: Session::of(context, session::limits(common)),
        speed,
        began,
    };
    // Its cluster is there: it joins, and nothing begins.
    let mut progress = Progress::since(&machine.name, began);
    making.one(target, &document, false, &mut progress).await
}
