//! Reads a machine's stored configs, and matches config files to machines.

use std::path::Path;

use machined_proto::v1::{Generation, GetConfigRequest, GetConfigResponse, ListGenerationsRequest};

use crate::charts::record;
use crate::client::connection::ApiConnection;
use crate::client::session::Session;
use crate::client::target::{self, ContextNode, Target};
use crate::cluster_file::documents::ConfigDocument;
use crate::failure::Failure;
use crate::files;
use crate::output::pluralize;
use crate::secrets_file::next_secrets_path;

/// Matches each config to its target machine by hostname. A hostname that differs from the
/// machine's name usually means the wrong file, so it is an error unless `rename` is set.
pub(crate) fn match_configs_to_machines(
    node_args: &[String],
    session: &Session,
    mut documents: Vec<ConfigDocument>,
    rename: bool,
) -> Result<Vec<(Target, ConfigDocument)>, Failure> {
    let context_nodes = &session.context.nodes;
    let targets = match node_args {
        // Without -n, the configs' hostnames select the machines.
        [] => {
            let names: Vec<String> = documents.iter().map(ConfigDocument::hostname).collect();
            if let Some(name) = names
                .iter()
                .find(|name| !context_nodes.iter().any(|n| n.name == **name))
            {
                return Err(Failure::usage(format!(
                    "context {} has no node named {name}",
                    session.context.name
                ))
                .with_next_step(format!("specify the machine's address: -n {name}=ADDRESS")));
            }
            target::resolve_targets(&names, context_nodes)?
        }
        node_args => target::resolve_targets(node_args, context_nodes)?,
    };
    if targets.len() != documents.len() {
        return Err(Failure::usage(format!(
            "the numbers of configs and target machines differ: got {} for {}",
            pluralize(documents.len(), "config"),
            pluralize(targets.len(), "machine")
        ))
        .with_next_step("give one config per machine, because each has its own hostname"));
    }
    if let ([target], [document]) = (targets.as_slice(), documents.as_slice()) {
        check_hostname_matches(target, context_nodes, document, rename)?;
        return Ok(targets.into_iter().zip(documents).collect());
    }
    let mut pairs = Vec::new();
    for target in targets {
        let index = documents
            .iter()
            .position(|doc| doc.hostname() == target.label());
        let index = index.ok_or_else(|| {
            Failure::usage(format!(
                "cannot match the target machine to a config: none of the configs has the \
                 hostname {}",
                target.label()
            ))
        })?;
        pairs.push((target, documents.swap_remove(index)));
    }
    Ok(pairs)
}

pub(crate) fn check_hostname_matches(
    target: &Target,
    context_nodes: &[ContextNode],
    document: &ConfigDocument,
    rename: bool,
) -> Result<(), Failure> {
    let hostname = document.hostname();
    let Some(name) = &target.name else {
        // Two machines with the same hostname would displace each other in the cluster.
        let other = context_nodes.iter().find(|node| node.name == hostname);
        let context_target = other.and_then(|node| node.address.parse::<Target>().ok());
        return match context_target.filter(|context_target| {
            (&context_target.host, context_target.port) != (&target.host, target.port)
        }) {
            Some(context_target) => Err(Failure::refused(format!(
                "config {} is for {hostname}, whose address in the context is {}, not {}",
                document.path.display(),
                context_target.address(),
                target.address()
            ))
            .with_next_step(format!(
                "check that this is the right config file; if machine {hostname} has a new \
                 address, use -n {hostname}={}",
                target.host
            ))),
            None => Ok(()),
        };
    };
    if rename || *name == hostname {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "config {} is for machine {hostname}, not for {name}",
        document.path.display()
    ))
    .with_next_step(
        "check that this is the right config file; to rename the machine, add --rename",
    ))
}

/// Returns a config for display, with its secrets and its Helm chart records redacted.
pub(crate) async fn fetch_config(
    link: &ApiConnection,
    generation: u64,
) -> Result<GetConfigResponse, Failure> {
    let request = GetConfigRequest { generation };
    let mut config = link
        .await_response("config get", link.machine_client().get_config(request))
        .await?;
    config.document = record::redact(&config.document);
    Ok(config)
}

pub(crate) async fn list_generations(link: &ApiConnection) -> Result<Vec<Generation>, Failure> {
    let mut machine = link.machine_client();
    let call = machine.list_generations(ListGenerationsRequest {});
    Ok(link
        .await_response("config history", call)
        .await?
        .generations)
}

/// Refuses to give a new machine keys that the `secrets.yaml` next to its config lists as retired,
/// and warns if a rotation is in progress. A new machine has no record of any rotation.
pub(crate) fn check_keys_of_new_machine(document: &ConfigDocument) -> Result<(), Failure> {
    let Some(own) = &document.bundle.secrets else {
        return Ok(());
    };
    let retired_by = |path: &Path| {
        let text = files::read_up_to_config_limit(path)
            .ok()
            .map(zeroize::Zeroizing::new)?;
        let secrets = machine_config::parse_secrets_file(&text).ok()?;
        secrets.keys_retired_in(own).first().copied()
    };
    let secrets = document.path.with_file_name("secrets.yaml");
    if let Some(kind) = retired_by(&secrets) {
        return Err(Failure::refused(format!(
            "cannot configure a new machine with {}: according to {}, a rotation has retired its \
             {kind}",
            document.path.display(),
            secrets.display()
        ))
        .with_next_step(
            "use the config that machinectl rotate finish wrote, or generate the config again \
             with the new secrets; recreate the machine's enrolment bundle, seed or installer \
             image too",
        ));
    }
    if retired_by(&next_secrets_path(&secrets)).is_some() {
        crate::tell!(
            "warning: a rotation is in progress, and {} gets the old keys; run machinectl rotate \
             start again as soon as the machine has joined",
            document.hostname()
        );
    }
    Ok(())
}

/// The end of the user name in the client certificate of `apply`. Machines record the name with
/// each config generation, which is how a change by another command is recognized as drift.
pub(crate) const USER_SUFFIX: &str = " via apply";

/// Warns that the next `apply` reverts a config change, if a cluster file describes the machine.
pub(crate) async fn warn_if_managed_by_apply(session: &Session, link: &ApiConnection) {
    let name = link.target().label();
    let is_in_file = session.context.source.is_some()
        && session.context.nodes.iter().any(|node| node.name == name);
    // The command's own call reports a machine that cannot list its generations.
    let was_applied = async || {
        let generations = list_generations(link).await.unwrap_or_default();
        generations
            .iter()
            .any(|generation| generation.by.ends_with(USER_SUFFIX))
    };
    if is_in_file || was_applied().await {
        crate::tell!(
            "warning: a cluster file manages {name}, so the next machinectl apply reverts this change unless the file has it too"
        );
    }
}
