//! `import --takeover`, which writes the cluster file and the secrets for a running cluster.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_config::{ClusterSecrets, generate};
use machine_import::{ImportError, ImportedConfig, KubeadmCopy, LiveCluster};
use machine_pki::Secret;

use super::copied_files::CopiedFiles;
use super::folder::ExistingConfigs;
use super::{
    import_options, live_cluster, parse_imported_config, print_import_findings, read_sources,
};
use crate::args::ImportKubeadmArgs;
use crate::cluster_file::{ClusterFile, documents};
use crate::command;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::secrets_file::{SecretsKeyArgs, SecretsWrite};

/// The ID of the imported config. A cluster file derives the real ID from the secrets.
const PLACEHOLDER_ID: &str = "00000000";

pub(super) async fn import_kubeadm(args: &ImportKubeadmArgs) -> Result<(), Failure> {
    let (Some(pki), Some(manifests)) = (args.pki.as_deref(), args.manifests.as_deref()) else {
        return Err(
            Failure::usage("--takeover requires --pki and --manifests").with_next_step(
                "copy /etc/kubernetes from a control plane, and pass its pki and manifests \
                 directories",
            ),
        );
    };
    let options = import_options(args, PLACEHOLDER_ID.to_owned(), &ExistingConfigs::default())?;
    let mut copied = CopiedFiles {
        pki,
        manifests,
        etcd: None,
        provided: &options.files,
    };
    let manifests = copied.read_manifests()?;
    if let Some(dir) = args.etcd_dir.as_deref() {
        if !dir.is_dir() {
            let message = format!("--etcd-dir {} is not a directory", dir.display());
            return Err(Failure::usage(message).with_next_step(
                "pass your copy of the directory that contains the API server's --etcd-cafile",
            ));
        }
        copied.etcd = machine_import::etcd_ca_directory(&manifests).map(|original| (original, dir));
    }
    let etcd_config = read_sources(args.etcd_config.as_slice())?;
    let read = |path: &str| copied.read(path);
    let copy = KubeadmCopy {
        manifests: &manifests,
        read: &read,
        has_etcd_dir: args.etcd_dir.is_some(),
        etcd_config: etcd_config.first(),
    };
    let now = SystemTime::now();
    let client = parse_secrets(machine_import::import_kubeadm_client_secrets(&copy, now))?;
    let advertised = machine_import::advertised_api_server_url(&manifests);
    let mut live = read_cluster(args, advertised.as_deref(), &client).await?;
    let secrets = parse_secrets(machine_import::import_kubeadm_secrets(&copy, &live, now))?;
    add_etcd_version(args, &secrets, &mut live).await?;
    let imported =
        machine_import::import_kubeadm_takeover(&copy, &live, &options).map_err(refusal)?;
    write_files(args, &imported, secrets)
}

pub(super) async fn import_talos(args: &ImportKubeadmArgs) -> Result<(), Failure> {
    crate::tell!(
        "warning: the takeover has not been tested with Talos itself; try it on a test cluster first"
    );
    let options = import_options(args, PLACEHOLDER_ID.to_owned(), &ExistingConfigs::default())?;
    let sources = read_sources(&args.files)?;
    let secrets = parse_secrets(machine_import::import_talos_secrets(
        &sources,
        SystemTime::now(),
    ))?;
    let mut live = read_cluster(args, None, &secrets).await?;
    add_etcd_version(args, &secrets, &mut live).await?;
    let imported =
        machine_import::import_talos_takeover(&sources, &live, &options).map_err(refusal)?;
    write_files(args, &imported, secrets)
}

fn refusal(error: ImportError) -> Failure {
    let lines: Vec<_> = error.problems.iter().map(ToString::to_string).collect();
    Failure::refused(format!(
        "cannot import the cluster:\n  {}",
        lines.join("\n  ")
    ))
}

fn parse_secrets(imported: Result<Secret, ImportError>) -> Result<ClusterSecrets, Failure> {
    machine_config::parse_secrets_file(imported.map_err(refusal)?.expose().as_bytes())
        .map_err(|problems| Failure::refused(problems.to_string()))
}

async fn read_cluster(
    args: &ImportKubeadmArgs,
    advertised: Option<&str>,
    secrets: &ClusterSecrets,
) -> Result<LiveCluster, Failure> {
    if args.place.output.as_deref() == Some(Path::new("-")) {
        return Err(Failure::usage(
            "--takeover writes two files, so it cannot print to standard output",
        )
        .with_next_step("pass a directory to -o"));
    }
    let kubeconfig = args
        .live
        .kubeconfig
        .as_deref()
        .ok_or_else(|| Failure::usage("--takeover requires --kubeconfig"))?;
    Box::pin(live_cluster::read(kubeconfig, advertised, secrets)).await
}

async fn add_etcd_version(
    args: &ImportKubeadmArgs,
    secrets: &ClusterSecrets,
    live: &mut LiveCluster,
) -> Result<(), Failure> {
    let requested = args.live.etcd_version.as_deref();
    live.etcd_version = Box::pin(live_cluster::etcd_version(live, secrets, requested)).await?;
    Ok(())
}

fn print_key_notes(secrets: &ClusterSecrets) {
    if secrets.etcd_shares_kubernetes_ca() {
        crate::tell!(
            "warning: etcd uses the Kubernetes CA, so every Kubernetes client certificate, \
             including a kubelet's, has full access to etcd; to separate the CAs, rotate them \
             after the takeover"
        );
    }
    let pair = secrets.service_account.as_ref();
    if pair.is_some_and(|pair| !pair.additional_public_keys.is_empty()) {
        crate::tell!(
            "note: the old API servers trust several service account keys. New control planes \
             sign with the API server's signing key, and accept tokens from the other keys until \
             you remove serviceAccount.additionalPublicKeys from the secrets file; a rotation \
             does not replace those keys"
        );
    }
}

/// Validates both files, then writes the secrets first, so that an interrupted import can be repeated.
fn write_files(
    args: &ImportKubeadmArgs,
    imported: &ImportedConfig,
    mut secrets: ClusterSecrets,
) -> Result<(), Failure> {
    print_import_findings(imported);
    print_key_notes(&secrets);
    let config = parse_imported_config(imported)?;
    let folder = args
        .place
        .output
        .clone()
        .unwrap_or_else(|| PathBuf::from(config.cluster_name()));
    let existing = args.place.secrets.clone().or_else(|| {
        let paths = ["secrets.yaml", "secrets.sops.yaml"].map(|name| folder.join(name));
        paths
            .into_iter()
            .find(|path| path.symlink_metadata().is_ok())
    });
    let secrets_path = existing
        .clone()
        .unwrap_or_else(|| folder.join("secrets.yaml"));
    if existing.is_some() {
        let stored = documents::read_secrets(&secrets_path)?;
        if !has_same_imported_keys(&stored, &secrets) {
            return Err(Failure::refused(format!(
                "{} has other keys than this cluster, and secrets are never overwritten",
                secrets_path.display()
            ))
            .with_next_step("import into an empty directory with -o, and without --secrets"));
        }
        secrets = stored;
    }
    let added = imported.credentials.add_missing_to_secrets(&mut secrets);
    for conflict in imported.credentials.describe_conflicts(&secrets) {
        crate::tell!("warning: {conflict}");
    }
    generate::attach_secrets_for_role(imported.config.clone(), &secrets, SystemTime::now())
        .map_err(super::generate_error_to_failure)?;
    let secrets_text = generate::render_secrets_yaml(&secrets);

    let path = folder.join("cluster.yaml");
    let text = machine_import::takeover_cluster_file(imported, &path_from(&folder, &secrets_path));
    ClusterFile::from_bytes(
        &path,
        text.as_bytes(),
        Some(secrets),
        &SecretsKeyArgs::default(),
    )
    .map_err(|invalid| invalid.failure)?;
    if !args.place.force && path.symlink_metadata().is_ok() && files::read_text(&path)? != text {
        return Err(
            Failure::usage(format!("{} already exists", path.display())).with_next_step(
                "choose another output directory with -o, or pass --force to replace the cluster \
                 file",
            ),
        );
    }
    files::create_dirs(&folder, FilePermissions::Owner)?;
    if existing.is_none() {
        SecretsWrite::plain(&secrets_path, &secrets_text)?.create()?;
        crate::tell!(
            "wrote {} (keep it safe: it gives full control of the cluster)",
            secrets_path.display()
        );
    } else if !added.is_empty() {
        crate::tell!(
            "note: add the credentials for {} from the imported config to {}",
            added.join(" and "),
            secrets_path.display()
        );
    }
    files::back_up_if_changed(&path, text.as_bytes())?;
    files::write_atomically(&path, text.as_bytes(), FilePermissions::Owner)?;
    crate::tell!("wrote {}", path.display());
    if config.virtual_ip().is_none() {
        crate::tell!(
            "note: the endpoint {} is assumed to be an external load balancer; if keepalived or \
             kube-vip on the old machines holds the address, set cluster.virtualIP",
            config.control_plane_endpoint()
        );
    }
    let next = command!("machinectl diff -f {}", path.display());
    crate::tell!("next: {next}");
    Ok(())
}

/// Compares the keys that come from the old cluster. Each import generates the other secrets again.
fn has_same_imported_keys(first: &ClusterSecrets, second: &ClusterSecrets) -> bool {
    first.kubernetes_ca == second.kubernetes_ca
        && first.front_proxy_ca == second.front_proxy_ca
        && first.etcd_ca == second.etcd_ca
        && first.external_etcd == second.external_etcd
        && first.service_account == second.service_account
        && first.encryption.imported == second.encryption.imported
}

/// Returns the path by which a file in `folder` refers to `file`.
fn path_from(folder: &Path, file: &Path) -> String {
    let [folder, file] =
        [folder, file].map(|path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
    file.strip_prefix(folder)
        .unwrap_or(&file)
        .display()
        .to_string()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: ImportKubeadmArgs,
    }

    const CONFIG: &str = "apiVersion: machined/v1
kind: MachineConfig
machine: {role: controlplane, hostname: new}
cluster:
  name: demo
  id: abcdef01
  controlPlaneEndpoint: 192.0.2.10:6443
  kubernetesVersion: v1.36
  networkAddon: none
  takeover: {etcdVersion: '3.6', machines: [{name: old1, address: 192.0.2.11, role: controlplane}]}
";

    fn new_secrets() -> ClusterSecrets {
        let text = generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        machine_config::parse_secrets_file(text.expose().as_bytes()).unwrap()
    }

    #[test]
    fn repeated_import_never_changes_the_secrets_file() {
        let folder = tempfile::tempdir().unwrap();
        let words = [
            "import",
            "--takeover",
            "--kubeconfig",
            "unused",
            "--force",
            "-o",
            folder.path().to_str().unwrap(),
        ];
        let args = CommandLine::try_parse_from(words).unwrap().args;
        let imported = ImportedConfig {
            config: CONFIG.to_owned(),
            skipped: Vec::new(),
            notes: Vec::new(),
            membership: Default::default(),
            credentials: Default::default(),
        };
        let stored = || files::read_text(&folder.path().join("secrets.yaml")).unwrap();
        let mut secrets = new_secrets();
        write_files(&args, &imported, secrets.clone()).unwrap();
        let first = stored();

        secrets.machine_ca = new_secrets().machine_ca;
        write_files(&args, &imported, secrets).unwrap();
        let failure = write_files(&args, &imported, new_secrets()).unwrap_err();
        assert!(failure.message.contains("never overwritten"));
        assert_eq!(stored(), first);
        ClusterFile::read(
            &folder.path().join("cluster.yaml"),
            None,
            &SecretsKeyArgs::default(),
        )
        .unwrap();
    }
}
