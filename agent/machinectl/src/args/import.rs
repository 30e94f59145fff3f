//! Command-line arguments of `machinectl import`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, ValueHint};
use machine_config::KubernetesVersion;

/// Subcommands of `machinectl import`.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Convert kubeadm configuration into one machine's config.
    ///
    /// Reads InitConfiguration, JoinConfiguration, ClusterConfiguration (v1beta1 to v1beta4) and KubeletConfiguration. Each setting that
    /// cannot be converted is listed on stderr, with its location, the reason and an alternative.
    ///
    /// With --takeover, reads a running cluster and a copy of a control plane's /etc/kubernetes instead, and writes a cluster file and a
    /// secrets file with which new machines join that cluster.
    Kubeadm(Box<ImportKubeadmArgs>),
    /// Convert a Talos machine config, and list the settings that cannot be converted.
    ///
    /// Reads the v1alpha1 document that `talosctl gen config` writes, and the other documents in its file. Patches may be separate files.
    /// Keys and tokens are not imported, so the result is for a new cluster.
    ///
    /// With --takeover, imports the keys from a control plane's config, and writes a cluster file and a secrets file with which new machines
    /// join the running cluster. This has not been tested with Talos.
    Talos(Box<ImportTalosArgs>),
}

/// The role of a machine whose kubeadm configuration is imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MachineRole {
    /// Runs etcd and the control plane.
    Controlplane,
    /// Runs workloads only.
    Worker,
}

/// Options that select the output directory and the cluster secrets for an imported config.
#[derive(Debug, Args)]
pub struct ImportOutputAndSecretsArgs {
    /// Cluster secrets file. Defaults to the secrets in the output directory. For a control plane, missing secrets are generated.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub secrets: Option<PathBuf>,
    /// Output directory. Defaults to the cluster name. Use `-` to print the config without secrets.
    #[arg(short, long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub output: Option<PathBuf>,
    /// Overwrite an existing config, and keep a backup of the old file. Secrets are never overwritten.
    #[arg(long)]
    pub force: bool,
}

/// Options for importing a running cluster.
#[derive(Debug, Args)]
pub struct ImportTakeoverArgs {
    /// Import a running cluster with its keys, to replace its machines one by one. Changes nothing in the cluster.
    #[arg(long, requires = "kubeconfig", conflicts_with_all = ["hostname", "kubernetes_version", "network_addon"])]
    pub takeover: bool,
    /// With --takeover: a kubeconfig whose current context has the cluster's address and CA.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub kubeconfig: Option<PathBuf>,
    /// With --takeover: the minor version of the cluster's etcd, such as 3.6. Detected by default.
    #[arg(long, value_name = "VERSION")]
    pub etcd_version: Option<String>,
}

/// Arguments of `machinectl import talos`.
#[derive(Debug, Args)]
pub struct ImportTalosArgs {
    /// Talos machine config, followed by its patches in the order in which they apply. Use `-` for stdin.
    #[arg(required = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub files: Vec<PathBuf>,
    /// Hostname. Defaults to machine.network.hostname.
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// Cluster name. Defaults to clusterName.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Kubernetes API endpoint, as HOST[:PORT]. Defaults to controlPlane.endpoint.
    #[arg(long, value_name = "ENDPOINT")]
    pub endpoint: Option<String>,
    /// Kubernetes version. Defaults to the version of the config's images.
    #[arg(long, value_name = "VERSION")]
    pub kubernetes_version: Option<String>,
    /// Pod network: `bridge` for the built-in network, or `none` to install your own.
    #[arg(long, value_name = "TYPE")]
    pub network_addon: Option<String>,
    /// The running cluster to take over.
    #[command(flatten)]
    pub live: ImportTakeoverArgs,
    /// The output directory and the cluster secrets.
    #[command(flatten)]
    pub place: ImportOutputAndSecretsArgs,
}

impl From<ImportTalosArgs> for ImportKubeadmArgs {
    fn from(args: ImportTalosArgs) -> Self {
        Self {
            files: args.files,
            hostname: args.hostname,
            role: None,
            name: args.name,
            endpoint: args.endpoint,
            kubernetes_version: args.kubernetes_version,
            image: None,
            network_addon: args.network_addon,
            pod_subnet: None,
            virtual_ip: None,
            brought: Vec::new(),
            pki: None,
            manifests: None,
            etcd_dir: None,
            etcd_config: None,
            live: args.live,
            place: args.place,
        }
    }
}

/// Arguments of `machinectl import kubeadm`.
#[derive(Debug, Args)]
pub struct ImportKubeadmArgs {
    /// kubeadm configuration files for one machine. Use `-` for stdin.
    #[arg(required_unless_present = "takeover", conflicts_with = "takeover", value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub files: Vec<PathBuf>,
    /// Hostname. Defaults to nodeRegistration.name.
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// The machine's role. Defaults to the role that the InitConfiguration or JoinConfiguration implies.
    #[arg(long, value_name = "ROLE", conflicts_with = "takeover")]
    pub role: Option<MachineRole>,
    /// Cluster name. Defaults to clusterName.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Kubernetes API endpoint, as HOST[:PORT]. Defaults to controlPlaneEndpoint, or to the address that kubeadm would use.
    #[arg(long, value_name = "ENDPOINT")]
    pub endpoint: Option<String>,
    /// Kubernetes version. Defaults to kubernetesVersion.
    #[arg(
        long,
        value_name = "VERSION",
        help = format!("Kubernetes version, such as {}. Defaults to kubernetesVersion", KubernetesVersion::NEWEST)
    )]
    pub kubernetes_version: Option<String>,
    /// Source of the Kubernetes component images: `embedded`, or a registry prefix. Defaults to imageRepository, unless that is kubeadm's
    /// default.
    #[arg(long, value_name = "SOURCE")]
    pub image: Option<String>,
    /// Pod network: `bridge` for the built-in network, or `none` to install your own. kubeadm installs no pod network.
    #[arg(long, value_name = "TYPE")]
    pub network_addon: Option<String>,
    /// Pod subnet. Defaults to podSubnet.
    #[arg(long, value_name = "CIDR")]
    pub pod_subnet: Option<String>,
    /// Virtual IP that the control planes share, if the old cluster used kube-vip or keepalived for its endpoint.
    #[arg(long, value_name = "ADDRESS")]
    pub virtual_ip: Option<String>,
    /// Include a file that a component's flag refers to, such as an audit policy. PATH is its path on the old machine, and FILE is your
    /// local copy. May be repeated.
    #[arg(long = "file", value_name = "PATH=FILE")]
    pub brought: Vec<String>,
    /// The running cluster to take over.
    #[command(flatten)]
    pub live: ImportTakeoverArgs,
    /// With --takeover: your copy of a control plane's /etc/kubernetes/pki.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub pki: Option<PathBuf>,
    /// With --takeover: your copy of the same machine's /etc/kubernetes/manifests. Other files from /etc/kubernetes are read from the
    /// parent of this directory.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub manifests: Option<PathBuf>,
    /// Directory with etcd's certificates, for a takeover of an etcd that runs as a systemd service. Pass a copy of the directory that
    /// holds the API server's --etcd-cafile, such as /etc/ssl/etcd/ssl. To move etcd to the new control planes, the directory must
    /// contain the CA's key as ca-key.pem or ca.key.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub etcd_dir: Option<PathBuf>,
    /// File with etcd's settings, for a takeover of an etcd that runs as a systemd service on the control planes. Pass a copy of
    /// /etc/etcd.env, of etcd's systemd unit, or of etcd's YAML config file.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub etcd_config: Option<PathBuf>,
    /// The output directory and the cluster secrets.
    #[command(flatten)]
    pub place: ImportOutputAndSecretsArgs,
}
