//! The `gen cluster` command, which writes a cluster file from flags or from existing configs.

use std::path::Path;
use std::time::SystemTime;

use machine_cluster::file::{ClusterOutline, OutlineMachine};
use machine_config::{ConfigBundle, KubernetesVersion, MachineConfig, Role, generate};

use crate::args::GenClusterArgs;
use crate::client::session::{self, GlobalArgs};
use crate::client::target::Target;
use crate::cluster_file::ClusterFile;
use crate::cluster_file::documents::{self, ConfigDocument};
use crate::command;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::secrets_file::generate::generate_error_to_failure;

pub(super) fn run(common: &GlobalArgs, args: &GenClusterArgs) -> Result<(), Failure> {
    let existing = args
        .from
        .as_deref()
        .map(read_existing_configs)
        .transpose()?;
    let outline = match &existing {
        Some(documents) => outline_of_existing(common, args, documents)?,
        None => outline_from_flags(args)?,
    };
    let text = outline.to_yaml();
    let existing = existing.unwrap_or_default();
    check_result(&args.output, &text, &existing)?;
    if args.output == Path::new("-") {
        return files::print_to_stdout(&text);
    }
    let has_secret_manifest = existing.iter().any(|document| {
        let shown = machine_config::without_redacted_secrets_document(
            document.bundle.redacted_yaml().as_bytes(),
        );
        let shown = shown.unwrap_or_else(|| document.bundle.redacted_yaml());
        shown.contains(machine_pki::REDACTED)
    });
    let access = if has_secret_manifest {
        FilePermissions::Owner
    } else {
        FilePermissions::Everyone
    };
    if args.force {
        files::back_up_if_changed(&args.output, text.as_bytes())?;
    }
    files::write_if_absent_or_forced(&args.output, text.as_bytes(), access, args.force)?;
    crate::tell!("wrote {}", args.output.display());
    if has_secret_manifest {
        crate::tell!(
            "warning: the file contains a manifest with a Kubernetes Secret; move the manifest to an encrypted file before you commit"
        );
    }
    print_next_steps(args);
    Ok(())
}

fn print_next_steps(args: &GenClusterArgs) {
    let secrets = args.output.with_file_name(&args.secrets);
    let mut steps = Vec::new();
    if !secrets.exists() {
        let source = match &args.from {
            Some(folder) => command!("cat {}", folder.join("secrets.yaml").display()),
            None => "machinectl gen secrets -o -".to_owned(),
        };
        steps.push(crate::secrets_file::create_command(&source, &secrets));
    }
    steps.push(match args.from {
        Some(_) => command!("machinectl diff -f {}", args.output.display()),
        None => command!("machinectl apply --bootstrap -f {}", args.output.display()),
    });
    crate::tell!("next: {}", steps.join("\nthen: "));
}

fn outline_from_flags(args: &GenClusterArgs) -> Result<ClusterOutline, Failure> {
    let mut machines = Vec::new();
    for (role, texts) in [
        (Role::Etcd, &args.etcd_nodes),
        (Role::ControlPlane, &args.control_planes),
        (Role::Worker, &args.workers),
    ] {
        for text in texts {
            let target = parse_named_target(text)?;
            machines.push(OutlineMachine {
                name: target.label().to_owned(),
                role,
                address: short_address(&target),
                config: None,
            });
        }
    }
    let version = args.kubernetes_version.clone();
    let version = version.unwrap_or_else(|| KubernetesVersion::NEWEST.to_minor_string());
    let fields = [
        ("controlPlaneEndpoint", args.endpoint.clone()),
        ("virtualIP", args.virtual_ip.clone()),
        ("kubernetesVersion", Some(version)),
    ];
    let fields = fields
        .into_iter()
        .filter_map(|(field, value)| Some((field, value?)));
    Ok(ClusterOutline {
        name: args.name.clone().unwrap_or_default(),
        secrets: args.secrets.clone(),
        cluster_fields: fields.collect(),
        machines,
    })
}

/// Reads every YAML file of the directory, so that no machine is left out unnoticed.
fn read_existing_configs(folder: &Path) -> Result<Vec<ConfigDocument>, Failure> {
    let paths = documents::expand_dirs_to_yaml_files(vec![folder.to_owned()])?;
    let mut documents = documents::read_configs(&paths, None).map_err(|failure| {
        failure.with_next_step("the directory must contain only machine configs and secrets.yaml")
    })?;
    documents.sort_by_key(|document| !document.bundle.config.role().holds_ca_keys());
    let id = |document: &ConfigDocument| document.bundle.config.cluster_id().to_owned();
    if let Some([first, other]) = documents
        .windows(2)
        .find(|pair| id(&pair[0]) != id(&pair[1]))
    {
        let (first, other) = (first.path.display(), other.path.display());
        return Err(Failure::usage(format!(
            "{first} and {other} belong to different clusters"
        )));
    }
    Ok(documents)
}

fn outline_of_existing(
    common: &GlobalArgs,
    args: &GenClusterArgs,
    documents: &[ConfigDocument],
) -> Result<ClusterOutline, Failure> {
    let name = documents
        .first()
        .map_or("", |first| first.bundle.config.cluster_name());
    let known = common.node.iter().map(|text| parse_named_target(text));
    let mut known = known.collect::<Result<Vec<_>, _>>()?;
    let context_name = session::requested_context(common).unwrap_or(name);
    let contexts = session::load_contexts();
    let contexts = contexts.iter().flat_map(|contexts| contexts.all());
    let nodes = contexts
        .filter(|context| context.name == context_name)
        .flat_map(|one| one.clone().with_current_nodes(&[]).nodes);
    known.extend(nodes.filter_map(|node| format!("{}={}", node.name, node.address).parse().ok()));
    let machine = |document: &ConfigDocument| {
        let (name, config) = (document.hostname(), &document.bundle.config);
        let address = known
            .iter()
            .find(|target| target.label() == name)
            .map(short_address);
        let address = address.or_else(|| static_address(config)).ok_or_else(|| {
            Failure::usage(format!("the address of {name} is unknown"))
                .with_next_step(format!("specify the machine's address: -n {name}=ADDRESS"))
        })?;
        Ok(OutlineMachine {
            name,
            role: config.role(),
            address,
            config: Some(document.stream.clone()),
        })
    };
    Ok(ClusterOutline {
        name: name.to_owned(),
        secrets: args.secrets.clone(),
        cluster_fields: Vec::new(),
        machines: documents
            .iter()
            .map(machine)
            .collect::<Result<_, Failure>>()?,
    })
}

fn parse_named_target(text: &str) -> Result<Target, Failure> {
    let target = text
        .parse::<Target>()
        .map_err(|error| Failure::usage(error.to_string()))?;
    if target.name.is_none() {
        return Err(
            Failure::usage(format!("{text} is not in the form HOSTNAME=ADDRESS"))
                .with_next_step("a cluster file needs the name and the address of every machine"),
        );
    }
    Ok(target)
}

fn short_address(target: &Target) -> String {
    if target.port == machined_proto::PORT {
        target.host.clone()
    } else {
        target.address()
    }
}

fn static_address(config: &MachineConfig) -> Option<String> {
    let interfaces = config.network().interfaces.iter();
    let mut addresses = interfaces
        .flat_map(|interface| &interface.addresses)
        .map(|net| net.addr());
    let ip = config
        .kubelet()
        .node_ip
        .or_else(|| addresses.find(|ip| config.is_allowed_node_ip(*ip)));
    ip.map(|ip| ip.to_string())
}

/// Validates the new file, and checks that it renders exactly the existing configs.
fn check_result(path: &Path, text: &str, existing: &[ConfigDocument]) -> Result<(), Failure> {
    // The file's secrets may not exist yet. A control plane's secrets include an external etcd's.
    let holder = existing
        .iter()
        .find(|one| one.bundle.config.role().is_control_plane());
    let mut secrets = {
        let text = generate::generate_secrets_yaml(SystemTime::now());
        let text = text.map_err(generate_error_to_failure)?;
        crate::secrets_file::parse_secrets(path, text.expose().as_bytes())?
    };
    if let Some(ConfigBundle {
        secrets: Some(own), ..
    }) = holder.map(|one| &one.bundle)
    {
        secrets.external_etcd.clone_from(&own.external_etcd);
        secrets.backup_store.clone_from(&own.backup_store);
    }
    let cluster =
        ClusterFile::from_bytes(path, text.as_bytes(), Some(secrets), &Default::default());
    let cluster = cluster.map_err(|invalid| {
        invalid
            .failure
            .with_next_step("nothing was written; correct the options or the configs")
    })?;
    let differs = |document: &&ConfigDocument| {
        let rendered = cluster.configs.get(&document.hostname());
        rendered.is_none_or(|rendered| rendered.config != document.bundle.config)
    };
    match existing.iter().find(differs) {
        Some(document) => Err(Failure::failed(format!(
            "cannot express {} as patches; nothing was written",
            document.path.display()
        ))
        .with_next_step("please report this as a bug")),
        None => Ok(()),
    }
}
