//! The `context` subcommands, which list, add, select and remove the clusters and client
//! credentials in the contexts file.

use std::path::Path;

use machine_pki::{CertificateFacts, Secret};
use serde_json::{Value, json};

use crate::args::{AddContextArgs, ContextCommand};
use crate::client::context::{Context, ContextSource, Contexts};
use crate::client::identity::{self, ClientCertSpec};
use crate::client::session::{self, GlobalArgs};
use crate::client::target::parse_nodes;
use crate::cluster_file::{ClusterFile, documents};
use crate::failure::Failure;
use crate::output::{self, format_table, pluralize};
use crate::{command, files, time};

/// Runs a `context` subcommand.
pub(super) fn run(common: &GlobalArgs, command: ContextCommand) -> Result<(), Failure> {
    let mut contexts = match command {
        ContextCommand::List { .. } | ContextCommand::Show { .. } => session::load_contexts()?,
        _ => session::load_contexts_for_update()?,
    };
    match command {
        ContextCommand::List { output } => {
            let current = contexts.current_name();
            let all = contexts.all().iter();
            let all: Vec<_> = all
                .map(|context| context.clone().with_current_nodes(&[]))
                .collect();
            let value = all
                .iter()
                .map(|context| context_to_json(context, current == Some(&context.name)))
                .collect();
            output::print_result(output.format, &value, || {
                let rows = all.iter().map(|context| row(context, current));
                format_table(
                    &["CURRENT", "NAME", "NODES", "USER", "ROLE", "EXPIRES"],
                    rows,
                )
            })
        }
        ContextCommand::Use { name } => {
            contexts.make_current(&name)?;
            contexts.save()?;
            crate::tell!("switched to context {name}");
            Ok(())
        }
        ContextCommand::Show { name, output } => {
            let context = contexts
                .requested_or_current(name.as_deref().or(session::requested_context(common)))?;
            let context = &context.clone().with_current_nodes(&[]);
            let value = context_to_json(context, contexts.current_name() == Some(&context.name));
            files::print_to_stdout(&output::to_json_or_yaml(&value, output.format)?)
        }
        ContextCommand::Add(args) => {
            let context = build_context(common, &args, &mut contexts)?;
            contexts.add_or_replace(context, args.force)?;
            let current = !args.keep_current || contexts.current_name().is_none();
            if current {
                contexts.make_current(&args.name)?;
            }
            contexts.save()?;
            let saved = contexts.find(&args.name).cloned();
            let saved = saved.map(|context| context.with_current_nodes(&[]));
            let nodes = saved.as_ref().map_or(0, |context| context.nodes.len());
            let current = if current {
                ", and is now the current context"
            } else {
                ""
            };
            crate::tell!(
                "context {} has {}{current}",
                args.name,
                pluralize(nodes, "node")
            );
            if let Some(source) = saved.and_then(|context| context.source) {
                crate::tell!(
                    "the context follows the machines in {}",
                    source.path.display()
                );
            } else if nodes == 0 {
                let add = command!("machinectl context add {} … -n NAME=ADDRESS", args.name);
                crate::tell!("to add nodes to the context: {add}");
            }
            Ok(())
        }
        ContextCommand::Remove { name } => {
            contexts.remove(&name)?;
            contexts.save()?;
            crate::tell!("removed context {name}");
            Ok(())
        }
    }
}

fn build_context(
    common: &GlobalArgs,
    args: &AddContextArgs,
    contexts: &mut Contexts,
) -> Result<Context, Failure> {
    let mut nodes = parse_nodes(&common.node)?;
    let mut source = None;
    let secrets = match (&args.file, args.secrets.as_deref()) {
        (Some(path), secrets) => {
            let cluster = ClusterFile::read(path, secrets, &Default::default())?;
            if nodes.is_empty() {
                nodes = cluster.context_nodes();
                source = ContextSource::new(path, &cluster.definition.name);
            }
            Some(cluster.secrets)
        }
        (None, secrets) => secrets.map(documents::read_secrets).transpose()?,
    };
    if let Some(secrets) = &secrets {
        let client = ClientCertSpec {
            user: match args.user.as_str() {
                "" => ClientCertSpec::admin().user,
                user => user.to_owned(),
            },
            role: args.role,
            lifetime: args.lifetime,
        };
        contexts.replace_retired_ca(&args.name, secrets);
        let context = identity::new_context_with_client_cert(&args.name, nodes, secrets, &client)?;
        return Ok(Context { source, ..context });
    }
    let (Some(ca), Some(certificate), Some(key)) = (&args.ca, &args.certificate, &args.key) else {
        return Err(Failure::usage(
            "a context needs --secrets, or --ca, --certificate and --key together",
        ));
    };
    let context = Context {
        source: None,
        former_nodes: Vec::new(),
        name: args.name.clone(),
        nodes,
        ca: files::read_text(ca)?,
        certificate: files::read_text(certificate)?,
        key: Secret::new(files::read_text(key)?),
    };
    validate_credentials(context, ca, certificate, key)
}

/// Checks that the CA, certificate and key belong together. A mismatch would otherwise show up
/// later as an obscure TLS error.
fn validate_credentials(
    context: Context,
    ca: &Path,
    certificate: &Path,
    key: &Path,
) -> Result<Context, Failure> {
    let facts = |path: &Path, pem: &str| {
        machine_pki::inspect_certificate(pem)
            .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
    };
    if !facts(ca, &context.ca)?.is_ca {
        return Err(Failure::usage(format!(
            "{} is not a CA certificate",
            ca.display()
        )));
    }
    facts(certificate, &context.certificate)?;
    if !machine_pki::is_issued_by(&context.certificate, &context.ca) {
        return Err(Failure::usage(format!(
            "the context's client certificate {} was not issued by the CA {}",
            certificate.display(),
            ca.display()
        )));
    }
    if !machine_pki::key_matches_certificate(&context.certificate, &context.key) {
        return Err(Failure::usage(format!(
            "the private key {} does not match the context's client certificate {}",
            key.display(),
            certificate.display()
        )));
    }
    Ok(context)
}

fn certificate_facts(context: &Context) -> Option<CertificateFacts> {
    machine_pki::inspect_certificate(&context.certificate).ok()
}

fn row(context: &Context, current: Option<&str>) -> Vec<String> {
    let facts = certificate_facts(context);
    let facts = facts.as_ref();
    let mark = if current == Some(&context.name) {
        "*"
    } else {
        ""
    };
    let nodes: Vec<&str> = context
        .nodes
        .iter()
        .map(|node| node.name.as_str())
        .collect();
    vec![
        mark.into(),
        context.name.clone(),
        nodes.join(","),
        facts
            .map(|facts| facts.common_name.clone())
            .unwrap_or_default(),
        facts.map(role).unwrap_or_default(),
        facts
            .map(|facts| time::format_timestamp(facts.not_after.saturating_mul(1000)))
            .unwrap_or_default(),
    ]
}

fn role(facts: &CertificateFacts) -> String {
    let organizations: Vec<&str> = facts.organizations.iter().map(String::as_str).collect();
    organizations.join(",").replace("machined:", "")
}

fn context_to_json(context: &Context, current: bool) -> Value {
    let facts = certificate_facts(context);
    let facts = facts.as_ref();
    let nodes = context.nodes.iter();
    let nodes = nodes.map(|node| json!({ "name": node.name, "address": node.address }));
    let mut value = json!({
        "name": context.name,
        "current": current,
        "nodes": nodes.collect::<Vec<_>>(),
        "user": facts.map(|facts| facts.common_name.clone()),
        "role": facts.map(role),
        "expires": facts.map(|facts| time::format_timestamp(facts.not_after.saturating_mul(1000))),
    });
    if let Some(source) = &context.source {
        value["clusterFile"] = source.path.to_string_lossy().into();
    }
    value
}
