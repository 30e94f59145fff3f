//! The `import` subcommands, which convert a kubeadm or Talos config into a machine config.
//!
//! `folder` reads the cluster's existing configs from the output directory, and `retry` builds the
//! corrected command to suggest after a failed import. `takeover` imports a running cluster instead.

mod copied_files;
mod folder;
mod live_cluster;
mod retry;
mod takeover;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_config::{
    ClusterSecrets, KubernetesVersion, MachineConfig, NetworkAddon, Role, generate as make,
};
use machine_import::{ImportError, ImportOptions, ImportedConfig, InputFile};

use self::folder::ExistingConfigs;
use self::retry::{corrected_command, missing_secrets_reason, suggested_flags};
use crate::args::{ImportCommand, ImportKubeadmArgs, MachineRole};
use crate::cluster_file::config_dir::check_same_cluster_and_settings;
use crate::cluster_file::documents;
use crate::command;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::secrets_file::SecretsWrite;
use crate::secrets_file::generate::{generate_error_to_failure, load_or_generate_secrets};

/// Runs an `import` subcommand.
pub(super) async fn run(command: ImportCommand) -> Result<(), Failure> {
    match command {
        ImportCommand::Kubeadm(args) if args.live.takeover => takeover::import_kubeadm(&args).await,
        ImportCommand::Talos(args) if args.live.takeover => {
            takeover::import_talos(&(*args).into()).await
        }
        ImportCommand::Kubeadm(args) => import_machine(&args, &KUBEADM),
        ImportCommand::Talos(args) => import_machine(&(*args).into(), &TALOS),
    }
}

/// A tool whose config can be imported: kubeadm or Talos.
struct SourceTool {
    name: &'static str,
    input_label: &'static str,
    import: fn(&[InputFile], &ImportOptions) -> Result<ImportedConfig, ImportError>,
}

const KUBEADM: SourceTool = SourceTool {
    name: "kubeadm",
    input_label: "the kubeadm config",
    import: machine_import::import_kubeadm,
};
const TALOS: SourceTool = SourceTool {
    name: "talos",
    input_label: "the Talos machine config",
    import: machine_import::import_talos,
};

/// Imports the config of one machine and writes it to the output directory, or to standard output.
fn import_machine(args: &ImportKubeadmArgs, tool: &SourceTool) -> Result<(), Failure> {
    let takeover_options = [
        ("--pki", args.pki.is_some()),
        ("--manifests", args.manifests.is_some()),
        ("--etcd-dir", args.etcd_dir.is_some()),
        ("--etcd-config", args.etcd_config.is_some()),
        ("--kubeconfig", args.live.kubeconfig.is_some()),
        ("--etcd-version", args.live.etcd_version.is_some()),
    ];
    if let Some((flag, _)) = takeover_options.iter().find(|(_, is_set)| *is_set) {
        return Err(Failure::usage(format!("{flag} requires --takeover")));
    }
    let sources = read_sources(&args.files)?;
    if args.place.output.as_deref() == Some(Path::new("-")) {
        let Some(path) = &args.place.secrets else {
            return Err(Failure::usage(
                "printing the imported config to standard output requires the cluster's secrets, \
                 because the cluster ID is derived from them",
            )
            .with_next_step("add --secrets FILE; create the file with machinectl gen secrets"));
        };
        let imported = import_with_secrets(
            &sources,
            args,
            tool,
            &documents::read_secrets(path)?,
            &ExistingConfigs::default(),
        )?;
        print_import_findings(&imported);
        for warning in machine_config::warnings(&parse_imported_config(&imported)?) {
            crate::tell!("warning: {warning}");
        }
        return files::print_to_stdout(&imported.config);
    }
    // Import once with a placeholder cluster ID, to report problems before any secrets or files are
    // created.
    let placeholder_id = || "00000000".to_owned();
    let folder = match &args.place.output {
        Some(folder) => folder.clone(),
        None => {
            let options = import_options(args, placeholder_id(), &ExistingConfigs::default())?;
            default_folder((tool.import)(&sources, &options))
        }
    };
    let existing = ExistingConfigs::read_from_output_dir(&folder, args.hostname.as_deref());
    let first = import_with_cluster_id(&sources, args, tool, placeholder_id(), &existing)?;
    let config = parse_imported_config(&first)?;
    let (hostname, role) = (config.hostname().as_str(), config.role());
    if hostname == "secrets" {
        let message =
            "a machine cannot be named `secrets`: its config would overwrite secrets.yaml";
        return Err(Failure::usage(message)
            .with_next_step("choose another name for the imported machine with --hostname"));
    }
    let path = folder.join(format!("{hostname}.yaml"));
    if !args.place.force && path.symlink_metadata().is_ok() {
        return Err(
            Failure::usage(format!("{} already exists", path.display())).with_next_step(
                "choose another output directory with -o, or pass --force to replace the existing \
                 config file",
            ),
        );
    }
    if let Some(missing) = missing_secrets_reason(args, &first.membership, &existing) {
        let next = corrected_command(args, tool, &[], &missing);
        return Err(Failure::usage(missing.why).with_next_step(next));
    }
    let secrets_path = folder.join("secrets.yaml");
    let (text, mut secrets) =
        load_or_generate_secrets(args.place.secrets.as_deref(), &secrets_path)?;
    let imported = import_with_secrets(&sources, args, tool, &secrets, &existing)?;
    let added = imported.credentials.add_missing_to_secrets(&mut secrets);
    for conflict in imported.credentials.describe_conflicts(&secrets) {
        crate::tell!("warning: {conflict}");
    }
    let text = text.map(|_| make::render_secrets_yaml(&secrets));
    let config_text = imported.config.clone();
    let documents = make::attach_secrets_for_role(config_text, &secrets, SystemTime::now())
        .map_err(generate_error_to_failure)?;
    // Print the skipped settings first: they may explain why a later check fails.
    print_import_findings(&imported);
    for warning in machine_config::warnings(&config) {
        crate::tell!("warning: {warning}");
    }
    let version = config.configured_kubernetes_version();
    if !version.is_at_least_minor(KubernetesVersion::OLDEST_SUPPORTED_MINOR) {
        let version_flag = [format!(
            "--kubernetes-version {}",
            KubernetesVersion::NEWEST
        )];
        let retry_command = corrected_command(
            args,
            tool,
            &version_flag,
            &retry::ExistingSecretsRequiredReason::default(),
        );
        let force = if args.place.force { "" } else { " --force" };
        crate::tell!(
            "note: to use a Kubernetes version that the OS images include: {retry_command}{force}"
        );
    }
    if text.is_none() && !added.is_empty() {
        let named = args.place.secrets.as_ref().unwrap_or(&secrets_path);
        crate::tell!(
            "note: {} in the ClusterSecrets came from the imported files and were added only to \
             the config of {hostname}; add them to {} so that other machines get them too",
            added.join(" and "),
            named.display()
        );
    }
    if text.is_some() || args.place.secrets.is_some() {
        print_default_notes(args, tool, &config);
    }
    check_same_cluster_and_settings(&folder, std::slice::from_ref(&documents), args.place.force)?;
    files::create_dirs(&folder, FilePermissions::Owner)?;
    if let Some(text) = &text {
        SecretsWrite::plain(&secrets_path, text)?.create()?;
        crate::tell!(
            "wrote {} (keep it safe: it gives full control of the cluster)",
            secrets_path.display()
        );
    }
    let stream = documents.to_yaml_stream();
    files::back_up_if_changed(&path, stream.expose().as_bytes())?;
    files::write_atomically(&path, stream.expose().as_bytes(), FilePermissions::Owner)?;
    crate::tell!("wrote {} ({role})", path.display());
    if text.is_some() {
        let add = command!(
            "machinectl context add {} --secrets {} -n {}=ADDRESS",
            config.cluster_name(),
            secrets_path.display(),
            hostname
        );
        crate::tell!("next: {add}");
    }
    Ok(())
}

fn read_sources(files: &[PathBuf]) -> Result<Vec<InputFile>, Failure> {
    let read = |path: &PathBuf| {
        Ok(InputFile {
            name: path.display().to_string(),
            bytes: files::read_up_to_config_limit(path)?,
        })
    };
    files.iter().map(read).collect()
}

/// Returns the default output directory, named after the cluster. The name is available even if the
/// import failed.
fn default_folder(result: Result<ImportedConfig, ImportError>) -> PathBuf {
    let membership = match result {
        Ok(imported) => imported.membership,
        Err(refused) => refused.membership,
    };
    PathBuf::from(
        membership
            .cluster
            .as_deref()
            .unwrap_or(retry::DEFAULT_CLUSTER_NAME),
    )
}

/// Prints notes on the defaults chosen for the pod network and the API endpoint, which kubeadm
/// leaves to other tools.
fn print_default_notes(args: &ImportKubeadmArgs, tool: &SourceTool, config: &MachineConfig) {
    if args.network_addon.is_none() && *config.network_addon() == NetworkAddon::Bridge {
        let ranges: Vec<_> = config
            .pod_subnets()
            .iter()
            .map(ToString::to_string)
            .collect();
        crate::tell!(
            "note: using the built-in pod network with subnet {}; pass --network-addon none if \
             you install Calico, Cilium or another CNI plugin",
            ranges.join(",")
        );
    }
    // A Talos config specifies its own virtual IP, so the rest applies only to kubeadm.
    if tool.name != KUBEADM.name {
        return;
    }
    let endpoint = config.control_plane_endpoint().ip();
    let own = config.kubelet().node_ip;
    let existing = |ip: &IpAddr| !ip.is_loopback() && own != Some(*ip);
    if let Some(ip) = endpoint.filter(existing)
        && config.role().is_control_plane()
        && config.virtual_ip().is_none()
        && !config.control_plane_addresses().contains(&ip)
    {
        let vip_hint = format!(
            "--virtual-ip {ip}, so that the address fails over between the control planes, as with kube-vip or keepalived"
        );
        match own {
            Some(own) => crate::tell!(
                "warning: the Kubernetes API endpoint {ip} is not this machine's address ({own}): \
                 it must belong to a load balancer; otherwise pass {vip_hint}"
            ),
            // The input does not contain the machine's address.
            None => crate::tell!(
                "note: the Kubernetes API endpoint {ip} is assumed to be this machine's address \
                 or a load balancer's; if it is neither, pass {vip_hint}"
            ),
        }
    }
}

fn import_options(
    args: &ImportKubeadmArgs,
    cluster_id: String,
    existing: &ExistingConfigs,
) -> Result<ImportOptions, Failure> {
    let mut files = BTreeMap::new();
    for text in &args.brought {
        let Some((path, file)) = text.split_once('=') else {
            return Err(
                Failure::usage(format!("--file {text} is not in the form PATH=FILE"))
                    .with_next_step(
                        "write PATH=FILE, where PATH is the path on the old machine and FILE is \
                         the local copy",
                    ),
            );
        };
        files.insert(path.to_owned(), files::read_text(Path::new(file))?);
    }
    Ok(ImportOptions {
        cluster_id,
        name: args.name.clone(),
        endpoint: args.endpoint.clone(),
        hostname: args.hostname.clone(),
        role: args.role.map(|role| match role {
            MachineRole::Controlplane => Role::ControlPlane,
            MachineRole::Worker => Role::Worker,
        }),
        kubernetes_version: args.kubernetes_version.clone(),
        image: args.image.clone(),
        network_addon: args.network_addon.clone(),
        pod_subnet: args.pod_subnet.clone(),
        virtual_ip: args.virtual_ip.clone(),
        files,
        existing_config: existing.template.clone(),
        current_role: existing.previous_role,
    })
}

fn import_with_secrets(
    sources: &[InputFile],
    args: &ImportKubeadmArgs,
    tool: &SourceTool,
    secrets: &ClusterSecrets,
    existing: &ExistingConfigs,
) -> Result<ImportedConfig, Failure> {
    let id = make::cluster_id_from_machine_ca(secrets);
    let id = id.map_err(|error| {
        Failure::failed(format!(
            "cannot read the machine CA to derive the cluster ID: {error}"
        ))
    })?;
    import_with_cluster_id(sources, args, tool, id, existing)
}

fn import_with_cluster_id(
    sources: &[InputFile],
    args: &ImportKubeadmArgs,
    tool: &SourceTool,
    cluster_id: String,
    existing: &ExistingConfigs,
) -> Result<ImportedConfig, Failure> {
    (tool.import)(sources, &import_options(args, cluster_id, existing)?).map_err(|refused| {
        // Report missing secrets together with the other problems.
        let missing = missing_secrets_reason(args, &refused.membership, existing);
        let count = refused.problems.len() + usize::from(missing.is_some());
        let mut text = match count {
            1 => format!("cannot import {}: 1 problem", tool.input_label),
            count => format!("cannot import {}: {count} problems", tool.input_label),
        };
        for problem in &refused.problems {
            text.push_str(&format!("\n  {problem}"));
        }
        if let Some(missing) = &missing {
            text.push_str(&format!("\n  {} (--secrets)", missing.why));
        }
        let missing = missing.unwrap_or_default();
        let failure = Failure::refused(text);
        match suggested_flags(&refused, args, existing) {
            Some(flags) => failure.with_next_step(corrected_command(args, tool, &flags, &missing)),
            None => failure,
        }
    })
}

fn parse_imported_config(imported: &ImportedConfig) -> Result<MachineConfig, Failure> {
    let bundle = machine_config::parse_and_validate(imported.config.as_bytes());
    let bundle = bundle.map_err(|problems| Failure::refused(problems.to_string()))?;
    Ok(bundle.config)
}

/// Prints the input settings that were not imported, and notes on settings that were imported with
/// a change.
fn print_import_findings(imported: &ImportedConfig) {
    match imported.skipped.len() {
        0 => {}
        1 => crate::tell!("1 setting has no equivalent and was not imported:"),
        count => crate::tell!(
            "{count} settings have no equivalent in the machine config and were not imported:"
        ),
    }
    for finding in &imported.skipped {
        crate::tell!("  {finding}");
    }
    for finding in &imported.notes {
        crate::tell!("note: {finding}");
    }
}
