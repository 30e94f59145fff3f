//! The `gen` subcommands, which generate cluster secrets, machine configs, enrollment bundles, the
//! config schema and Prometheus files.

pub(super) mod checks;
mod config;
mod context;
mod patches;
mod prometheus;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_config::generate::{self as make, GenerateError};
use machine_config::{ClusterSecrets, EtcdClient, Hostname};
use machine_pki::{AuthorityKind, Secret};

use crate::args::{Common, EnrolmentArgs, GenerateCommand, SchemaArgs, SecretsArgs};
use crate::documents;
use crate::failure::Failure;
use crate::files::{self, Access};
use crate::identity;

/// Runs a `gen` subcommand.
pub(super) fn run(common: &Common, command: GenerateCommand) -> Result<(), Failure> {
    match command {
        GenerateCommand::Secrets(args) => secrets(&args),
        GenerateCommand::Config(args) => config::run(&args),
        GenerateCommand::Enrolment(args) => enrolment(&args),
        GenerateCommand::Schema(args) => schema(&args),
        GenerateCommand::Prometheus(args) => prometheus::run(common, &args),
    }
}

pub(super) fn told(error: GenerateError) -> Failure {
    match error {
        GenerateError::Refused { .. }
        | GenerateError::SameName { .. }
        | GenerateError::Patch { .. } => {
            Failure::refused(error.to_string())
        }
        GenerateError::Incomplete { .. } => Failure::refused(error.to_string())
            .next(match &error {
                GenerateError::Incomplete {
                    missing: "externalEtcd",
                } => "generate secrets that include the external etcd credentials: gen secrets --etcd-ca FILE --etcd-certificate FILE --etcd-key FILE",
                _ => "use a secrets file created by `gen secrets` or `gen config`",
            }),
        GenerateError::Pki(ref cause) => Failure::failed(format!("{error}: {cause}")),
    }
}

fn secrets(args: &SecretsArgs) -> Result<(), Failure> {
    let client = external_etcd(args)?;
    let text = make::secrets_with(client, SystemTime::now()).map_err(told)?;
    machine_config::read_secrets(text.expose().as_bytes())
        .map_err(|problems| Failure::refused(problems.to_string()))?;
    nobodys(&args.output)?;
    if args.force && args.output != Path::new("-") {
        files::set_aside(&args.output, text.expose().as_bytes())?;
    }
    hand_out(&args.output, &text, args.force)
}

/// Refuses to replace a secrets file if a machine config in the same directory belongs to its
/// cluster. No machine can be added to a cluster without its secrets, and this file may be the only
/// copy.
fn nobodys(path: &Path) -> Result<(), Failure> {
    let Ok(old) = files::read(path).map(|old| machine_config::read_secrets(&old)) else {
        return Ok(());
    };
    let folder = path.parent().filter(|folder| *folder != Path::new(""));
    let id = old
        .map(|old| make::cluster_id(&old).unwrap_or_default())
        .unwrap_or_default();
    let ours = checks::configs(folder.unwrap_or(Path::new(".")))
        .find(|(_, bundle)| bundle.config.cluster_id() == id);
    match ours {
        Some((config, _)) => Err(Failure::usage(format!(
            "refusing to replace {}: it holds the secrets of the cluster that {} belongs to, and no machine can be added to that cluster without them",
            path.display(),
            config.display()
        ))
        .next("choose another file name or directory with -o FILE")),
        None => Ok(()),
    }
}

fn external_etcd(args: &SecretsArgs) -> Result<Option<EtcdClient>, Failure> {
    let (Some(ca), Some(certificate), Some(key)) =
        (&args.etcd_ca, &args.etcd_certificate, &args.etcd_key)
    else {
        return Ok(None);
    };
    let text = |path: &PathBuf| {
        let text = String::from_utf8(files::read(path)?);
        text.map_err(|_| Failure::refused(format!("{} is not valid UTF-8", path.display())))
    };
    Ok(Some(EtcdClient {
        ca: text(ca)?,
        certificate: text(certificate)?,
        key: Secret::new(text(key)?),
    }))
}

/// Writes a secret to a file that only its owner can read, or to standard output if `path` is `-`.
fn hand_out(path: &Path, text: &Secret, force: bool) -> Result<(), Failure> {
    if path == Path::new("-") {
        return files::print(text.expose());
    }
    files::write_new(path, text.expose().as_bytes(), Access::Owner, force)?;
    crate::tell!("wrote {}", path.display());
    Ok(())
}

fn schema(args: &SchemaArgs) -> Result<(), Failure> {
    let mut text = serde_json::to_string_pretty(&machine_config::json_schema())
        .map_err(|error| Failure::failed(format!("cannot serialize the config schema: {error}")))?;
    text.push('\n');
    if args.output == Path::new("-") {
        return files::print(&text);
    }
    files::write(&args.output, text.as_bytes(), Access::Everyone)?;
    crate::tell!("wrote {}", args.output.display());
    Ok(())
}

fn enrolment(args: &EnrolmentArgs) -> Result<(), Failure> {
    if let Err(fault) = args.name.parse::<Hostname>() {
        let hint = fault.hint.unwrap_or_default();
        return Err(Failure::usage(format!("name {} {}", args.name, fault.message)).next(hint));
    }
    let secrets = documents::read_secrets(&args.secrets)?;
    let bundle = identity::enrolment_bundle(&secrets, &args.name, &args.ip, args.ttl)?;
    let default = PathBuf::from(format!("{}.enrolment", args.name));
    hand_out(
        args.output.as_ref().unwrap_or(&default),
        &bundle,
        args.force,
    )
}

/// Loads the cluster secrets from `given` or from an existing file at `default_path`, which is
/// never replaced. Otherwise generates new secrets and also returns their text for the caller to
/// save.
pub(super) fn cluster_secrets(
    given: Option<&Path>,
    kept: &Path,
) -> Result<(Option<Secret>, ClusterSecrets), Failure> {
    if let Some(path) = given {
        return Ok((None, documents::read_secrets(path)?));
    }
    if kept.symlink_metadata().is_ok() {
        crate::tell!("using the existing secrets in {}", kept.display());
        return Ok((None, documents::read_secrets(kept)?));
    }
    let text = make::secrets(SystemTime::now()).map_err(told)?;
    let secrets = machine_config::read_secrets(text.expose().as_bytes())
        .map_err(|problems| Failure::failed(format!("cannot parse the generated secrets: {problems}")))?;
    debug_assert!(secrets.authority(AuthorityKind::Machine).is_some());
    Ok((Some(text), secrets))
}
