//! Writes a local cluster's state, secrets, configs and context, and reloads them to resume an
//! interrupted `cluster create`.

use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use machine_config::{ClusterSecrets, generate};
use machine_pki::Secret;

use super::args::CreateArgs;
use super::plan;
use super::probe::Speed;
use super::state::{self, State};
use crate::command;
use crate::context::Context;
use crate::documents;
use crate::failure::Failure;
use crate::files::{self, Access};
use crate::identity::{self, Client};
use crate::session;

const SECRETS: &str = "secrets.yaml";

/// Everything that is needed to bring up a local cluster: its state, secrets, machine configs and
/// client context.
pub(super) struct Papers {
    pub(super) state: State,
    pub(super) secrets: ClusterSecrets,
    /// One config per machine, in the order of `state.machines`.
    pub(super) documents: Vec<Secret>,
    pub(super) context: Context,
}

/// Takes the lock that prevents two processes from creating the same local cluster. Waits briefly
/// for the lock, then fails.
pub(super) fn lock(name: &str) -> Result<File, Failure> {
    let path = state::root()?.join(format!(".{name}.lock"));
    files::lock(&path).map_err(|failure| {
        let message = format!("local cluster {name} is already being created: {}", failure.message);
        Failure::failed(message).next("wait for the other machinectl cluster create to finish, or stop it")
    })
}

/// Generates and writes a new cluster's secrets, machine configs and context. The state file is
/// written first, so that `destroy` recognizes the directory.
pub(super) fn write(
    state: State,
    args: &CreateArgs,
    version: &str,
    speed: Speed,
    folder: &Path,
) -> Result<Papers, Failure> {
    let text = generate::secrets(SystemTime::now())
        .map_err(|error| Failure::failed(format!("cannot generate the cluster's secrets: {error}")))?;
    let secrets = machine_config::read_secrets(text.expose().as_bytes())
        .map_err(|problems| Failure::failed(format!("cannot parse the generated secrets: {problems}")))?;
    let documents = plan::documents(&state, &secrets, (args, version), speed)?;
    let mut contexts = session::contexts_to_change()?;
    let context =
        identity::new_context(&args.name, plan::nodes(&state), &secrets, &Client::admin())?;
    contexts.add(context.clone(), false)?;
    contexts.make_current(&args.name)?;

    files::folder(folder, Access::Owner)?;
    state.save(folder)?;
    let path = folder.join(SECRETS);
    files::write(&path, text.expose().as_bytes(), Access::Owner)?;
    for (machine, document) in state.machines.iter().zip(&documents) {
        let path = folder.join(format!("{}.yaml", machine.name));
        files::write(&path, document.expose().as_bytes(), Access::Owner)?;
    }
    contexts.save()?;
    Ok(Papers {
        state,
        secrets,
        documents,
        context,
    })
}

/// Loads the setup of a cluster whose creation was interrupted. Returns `None` if the cluster does
/// not exist, and fails if it was created completely.
pub(super) fn left(folder: &Path, args: &CreateArgs) -> Result<Option<Papers>, Failure> {
    if folder.symlink_metadata().is_err() {
        return Ok(None);
    }
    let destroy = command!("machinectl cluster destroy {}", args.name);
    let kubeconfig = folder.join("kubeconfig");
    if kubeconfig.symlink_metadata().is_ok() {
        let message = format!("local cluster {} already exists", args.name);
        let export = command!("export KUBECONFIG={}", kubeconfig.display());
        return Err(Failure::usage(message).next(format!("{export}\n  or remove the cluster: {destroy}")));
    }
    let unusable = |failure: Failure| Failure {
        message: format!(
            "cannot resume the interrupted creation of local cluster {}: {}",
            args.name, failure.message
        ),
        next: Some(format!("run {destroy}, then create the cluster again")),
        ..failure
    };
    let state = State::load(folder).map_err(unusable)?;
    let names = state.machines.iter().map(|machine| machine.name.clone());
    let same_size = state
        .boots
        .as_ref()
        .is_none_or(|boots| boots.size == args.size);
    if !names.eq(plan::names(args)) || !same_size {
        let failure = Failure::usage("the interrupted command specified a different number or size of machines");
        let next = format!("repeat the original command to resume, or run {destroy}");
        return Err(unusable(failure).next(next));
    }
    let secrets = documents::read_secrets(&folder.join(SECRETS)).map_err(unusable)?;
    let document = |machine: &state::Machine| {
        let path = folder.join(format!("{}.yaml", machine.name));
        files::read_text(&path).map(Secret::new)
    };
    let documents: Result<Vec<_>, _> = state.machines.iter().map(document).collect();
    Ok(Some(Papers {
        documents: documents.map_err(unusable)?,
        context: context(&state, &secrets)?,
        secrets,
        state,
    }))
}

/// Returns the cluster's context, and recreates it if it is missing.
fn context(state: &State, secrets: &ClusterSecrets) -> Result<Context, Failure> {
    let mut contexts = session::contexts_to_change()?;
    let ours = |context: &&Context| context.ca.trim() == secrets.machine_ca.certificate.trim();
    if let Some(context) = contexts.find(&state.name).filter(ours) {
        return Ok(context.clone());
    }
    let context =
        identity::new_context(&state.name, plan::nodes(state), secrets, &Client::admin())?;
    contexts.add(context.clone(), false)?;
    contexts.make_current(&state.name)?;
    contexts.save()?;
    Ok(context)
}
