//! Writes a local cluster's state, secrets, configs and context, and reloads them to resume an
//! interrupted `cluster create`.

use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use machine_config::{ClusterSecrets, generate};
use machine_pki::Secret;

use super::options::{BackendChoice, CreateClusterArgs};
use super::state::{self, LocalCluster, SECRETS_FILE};
use super::{cluster_file, plan};
use crate::client::context::{Context, ContextSource};
use crate::client::identity::{self, ClientCertSpec};
use crate::client::session;
use crate::cluster_file::documents;
use crate::command;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::secrets_file::SecretsWrite;

/// Everything that is needed to bring up a local cluster: its state, machine configs and client
/// context.
pub(super) struct LocalClusterStateAndConfigs {
    pub(super) state: LocalCluster,
    /// One config per machine, in the order of `state.machines`.
    pub(super) configs: Vec<Secret>,
    pub(super) context: Context,
}

/// Takes the lock that prevents two processes from creating the same local cluster. Waits briefly
/// for the lock, then fails.
pub(super) fn lock_cluster_creation(name: &str) -> Result<File, Failure> {
    let path = state::clusters_dir()?.join(format!(".{name}.lock"));
    files::lock(&path).map_err(|failure| {
        let message = format!(
            "local cluster {name} is already being created: {}",
            failure.message
        );
        Failure::failed(message)
            .with_next_step("wait for the other machinectl cluster create to finish, or stop it")
    })
}

/// Generates and writes a new cluster's secrets, cluster file, machine configs and context. The state
/// file is written first, so that `destroy` recognizes the directory.
pub(super) fn create_secrets_configs_and_context(
    state: LocalCluster,
    args: &CreateClusterArgs,
    version: &str,
    folder: &Path,
) -> Result<LocalClusterStateAndConfigs, Failure> {
    let text = generate::generate_secrets_yaml(SystemTime::now()).map_err(|error| {
        Failure::failed(format!("cannot generate the cluster's secrets: {error}"))
    })?;
    let secrets =
        machine_config::parse_secrets_file(text.expose().as_bytes()).map_err(|problems| {
            Failure::failed(format!(
                "cannot parse the secrets that were just generated for the local cluster: \
                 {problems}"
            ))
        })?;
    let (cluster_file, config_files) = match &state.boots {
        Some(boots) => {
            let configs = plan::generate_configs(&state, &secrets, args, version, boots.speed)?;
            (
                cluster_file::for_virtual_machines(&state, args, &configs),
                configs,
            )
        }
        None => {
            let version = plan::configured_version(args, version);
            (
                cluster_file::for_containers(&state, args, &version),
                Vec::new(),
            )
        }
    };
    let mut contexts = session::load_contexts_for_update()?;
    let context = identity::new_context_with_client_cert(
        &args.name,
        plan::context_nodes(&state),
        &secrets,
        &ClientCertSpec::admin(),
    )?;
    contexts.add_or_replace(context.clone(), false)?;
    contexts.make_current(&args.name)?;

    files::create_dirs(folder, FilePermissions::Owner)?;
    state.save(folder)?;
    let path = folder.join(SECRETS_FILE);
    SecretsWrite::plain(&path, &text)?.create()?;
    let path = cluster_file::path(folder);
    files::write_atomically(&path, cluster_file.as_bytes(), FilePermissions::Owner)?;
    for (machine, config) in state.machines.iter().zip(&config_files) {
        let path = cluster_file::machine_config_path(folder, machine);
        files::write_atomically(&path, config.expose().as_bytes(), FilePermissions::Owner)?;
    }
    contexts.add_or_replace(following_file(&context, folder), false)?;
    contexts.save()?;
    Ok(LocalClusterStateAndConfigs {
        configs: read_configs(folder, &state)?,
        state,
        context,
    })
}

fn following_file(context: &Context, folder: &Path) -> Context {
    Context {
        source: ContextSource::new(&cluster_file::path(folder), &context.name),
        ..context.clone()
    }
}

fn read_configs(folder: &Path, state: &LocalCluster) -> Result<Vec<Secret>, Failure> {
    let read = |machine| cluster_file::read_config(folder, machine).map(|(config, _)| config);
    state.machines.iter().map(read).collect()
}

/// Loads the setup of a cluster whose creation was interrupted. Returns `None` if the cluster does
/// not exist, and fails if it was created completely.
pub(super) fn load_interrupted_setup(
    folder: &Path,
    args: &CreateClusterArgs,
) -> Result<Option<LocalClusterStateAndConfigs>, Failure> {
    if folder.symlink_metadata().is_err() {
        return Ok(None);
    }
    let destroy = command!("machinectl cluster destroy {}", args.name);
    let kubeconfig = folder.join("kubeconfig");
    if kubeconfig.symlink_metadata().is_ok() {
        let message = format!("local cluster {} already exists", args.name);
        let export = command!("export KUBECONFIG={}", kubeconfig.display());
        return Err(Failure::usage(message)
            .with_next_step(format!("{export}\n  or remove the cluster: {destroy}")));
    }
    let unusable = |failure: Failure| Failure {
        message: format!(
            "cannot resume the interrupted creation of local cluster {}: {}",
            args.name, failure.message
        ),
        next: Some(format!(
            "run {destroy} to remove the partly created local cluster, then create it again"
        )),
        ..failure
    };
    let state = LocalCluster::load(folder).map_err(unusable)?;
    let names = state.machines.iter().map(|machine| machine.name.clone());
    let same_kind = match &state.containers {
        Some(settings) => {
            args.backend != BackendChoice::Qemu
                && (settings.disk, settings.uplink) == (args.size.disk, args.uplink)
        }
        None => {
            args.backend != BackendChoice::Container
                && (state.boots.as_ref()).is_none_or(|boots| boots.size == args.size)
        }
    };
    if !names.eq(plan::machine_names(args)) || !same_kind {
        let failure = Failure::usage(
            "the interrupted command specified another back end, or a different number or size of machines",
        );
        let next = format!(
            "repeat the original command to resume creating the local cluster, or remove the cluster with {destroy}"
        );
        return Err(unusable(failure).with_next_step(next));
    }
    let secrets = documents::read_secrets(&folder.join(SECRETS_FILE)).map_err(unusable)?;
    Ok(Some(LocalClusterStateAndConfigs {
        configs: read_configs(folder, &state).map_err(unusable)?,
        context: ensure_context(folder, &state, &secrets)?,
        state,
    }))
}

/// Returns the cluster's context, and recreates it if it is missing.
fn ensure_context(
    folder: &Path,
    state: &LocalCluster,
    secrets: &ClusterSecrets,
) -> Result<Context, Failure> {
    let mut contexts = session::load_contexts_for_update()?;
    let ours =
        |context: &&Context| context.ca.trim() == secrets.machine_ca.issuing_certificate.trim();
    if let Some(context) = contexts.find(&state.name).filter(ours) {
        return Ok(context.clone());
    }
    let context = identity::new_context_with_client_cert(
        &state.name,
        plan::context_nodes(state),
        secrets,
        &ClientCertSpec::admin(),
    )?;
    contexts.add_or_replace(following_file(&context, folder), false)?;
    contexts.make_current(&state.name)?;
    contexts.save()?;
    Ok(context)
}
