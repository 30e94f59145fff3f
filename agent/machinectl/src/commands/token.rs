//! The `token` subcommands, which manage Kubernetes bootstrap tokens. A token is a secret: it is
//! written to standard output only, never to a message.

use std::io::Write;

use machine_config::Role;
use machine_pki::Secret;
use machine_plan::render::{BootstrapToken, is_token_id, join_command};
use machined_proto::v1::{
    CreateTokenRequest, DeleteTokenRequest, ListTokensRequest, Token, VersionRequest,
};
use serde_json::json;

use crate::args::{Common, CreateTokenArgs, Output, TokenCommand};
use crate::client::Link;
use crate::command;
use crate::failure::Failure;
use crate::files;
use crate::output::{self, table};
use crate::session::Session;
use crate::time;

/// A placeholder for validating the rest of a request when the machine will generate the token.
const ANY: &str = "aaaaaa.aaaaaaaaaaaaaaaa";

/// Creates, lists or deletes bootstrap tokens.
pub(super) async fn run(common: &Common, command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(args) => create(common, args).await,
        TokenCommand::List { output } => list(common, output).await,
        TokenCommand::Delete { ids } => delete(common, &ids).await,
    }
}

async fn create(common: &Common, args: CreateTokenArgs) -> Result<(), Failure> {
    let verb = "token create";
    let request = request(&args)?;
    let (link, version) = control_plane(&Session::open(common)?, verb).await?;
    let never = request.never_expires;
    let mut machine = link.machine();
    let made = link.call(verb, machine.create_token(request)).await?;
    if never {
        let (id, _) = made.token.split_once('.').unwrap_or_default();
        let delete = command!("machinectl token delete {}", id);
        crate::tell!("warning: token {id} never expires; when it is no longer needed, delete it with: {delete}");
    }
    let token = Secret::new(made.token);
    let command = join_command(&made.endpoint, &token, &made.ca_hashes);
    if args.print_join_command && !version.is_empty() {
        crate::tell!("run the join command on machines that have kubeadm and kubelet {version}");
        for warning in &made.warnings {
            crate::tell!("warning: {warning}");
        }
    }
    let value = json!({
        "token": token.expose(),
        "expires": (made.expires_ms != 0).then(|| time::shown(made.expires_ms)),
        "usages": made.usages,
        "groups": made.groups,
        "endpoint": made.endpoint,
        "caHashes": made.ca_hashes,
        "joinCommand": args.print_join_command.then(|| command.expose()),
    });
    let alone = if args.print_join_command {
        &command
    } else {
        &token
    };
    output::show(args.output.format, &value, || {
        format!("{}\n", alone.expose())
    })
}

/// Builds the token request, after running the same validation as the machine.
fn request(args: &CreateTokenArgs) -> Result<CreateTokenRequest, Failure> {
    let token = match args.token.as_deref() {
        Some("-") => Some(asked()?),
        token => token.map(|token| Secret::new(token.to_owned())),
    };
    let usages: Vec<_> = args
        .usages
        .iter()
        .map(|usage| usage.word().to_owned())
        .collect();
    let checked = BootstrapToken::new(
        token.clone().unwrap_or_else(|| Secret::new(ANY.to_owned())),
        None,
        args.description.clone(),
        &usages,
        args.groups.clone(),
    );
    let checked = checked.map_err(|fault| Failure::usage(fault.to_string()))?;
    if args.print_join_command && checked.usages().len() < 2 {
        return Err(
            Failure::usage("a node can join only with a token that has both the signing and authentication usages")
                .next("omit either --usages or --print-join-command"),
        );
    }
    let lifetime_seconds =
        u32::try_from(args.ttl.as_secs()).map_err(|_| Failure::usage("--ttl is too long"))?;
    if lifetime_seconds == 0 && !args.ttl.is_zero() {
        return Err(Failure::usage("--ttl must be at least one second, or 0 for a token that never expires"));
    }
    Ok(CreateTokenRequest {
        token: token
            .map(|token| token.expose().to_owned())
            .unwrap_or_default(),
        lifetime_seconds,
        never_expires: lifetime_seconds == 0,
        description: args.description.clone(),
        usages,
        groups: args.groups.clone(),
    })
}

fn asked() -> Result<Secret, Failure> {
    let told = |error| Failure::usage(format!("cannot read the token from standard input: {error}"));
    let mut out = std::io::stderr();
    write!(out, "token: ")
        .and_then(|()| out.flush())
        .map_err(told)?;
    let mut line = zeroize::Zeroizing::new(String::new());
    std::io::stdin().read_line(&mut line).map_err(told)?;
    Ok(Secret::new(line.trim().to_owned()))
}

async fn list(common: &Common, output: Output) -> Result<(), Failure> {
    let verb = "token list";
    let (link, _) = control_plane(&Session::open(common)?, verb).await?;
    let mut machine = link.machine();
    let call = machine.list_tokens(ListTokensRequest {});
    let tokens = link.call(verb, call).await?.tokens;
    let value = json!({ "tokens": tokens.iter().map(shape).collect::<Vec<_>>() });
    output::show(output.format, &value, || {
        let header = [
            "ID",
            "EXPIRES",
            "USAGES",
            "GROUPS",
            "DESCRIPTION",
            "PROBLEM",
        ];
        let rows = tokens.iter().map(|token| {
            vec![
                token.id.clone(),
                match token.expires_ms {
                    0 => "never".to_owned(),
                    moment => time::shown(moment),
                },
                token.usages.join(","),
                token.groups.join(","),
                token.description.clone(),
                token.problem.clone(),
            ]
        });
        table(&header, rows)
    })
}

fn shape(token: &Token) -> serde_json::Value {
    json!({
        "id": token.id,
        "expires": (token.expires_ms != 0).then(|| time::shown(token.expires_ms)),
        "usages": token.usages,
        "groups": token.groups,
        "description": token.description,
        "problem": token.problem,
    })
}

async fn delete(common: &Common, wanted: &[String]) -> Result<(), Failure> {
    let verb = "token delete";
    // A full token is accepted too; its secret part is discarded.
    let id = |text: &String| {
        let id = text.split_once('.').map_or(text.as_str(), |(id, _)| id);
        is_token_id(id).then(|| id.to_owned()).ok_or_else(|| {
            Failure::usage("invalid token ID: the ID is the token's first six characters, each a-z or 0-9")
                .next("machinectl token list")
        })
    };
    let ids = wanted.iter().map(id).collect::<Result<Vec<_>, _>>()?;
    let (link, _) = control_plane(&Session::open(common)?, verb).await?;
    for id in ids {
        let mut machine = link.machine();
        let call = machine.delete_token(DeleteTokenRequest { id: id.clone() });
        link.call(verb, call).await?;
        files::print(&format!("deleted token {id}\n"))?;
    }
    Ok(())
}

/// Connects to the first control plane that responds, and returns its Kubernetes version too.
/// Callers do not retry on another machine, because a token whose response was lost would be
/// created twice.
async fn control_plane(session: &Session, verb: &str) -> Result<(Link, String), Failure> {
    let mut first = None;
    for target in session.targets()? {
        let answer = async {
            let link = session.connect(&target).await?;
            let mut machine = link.machine();
            let version = link.call(verb, machine.version(VersionRequest {})).await?;
            Ok((link, version))
        };
        match answer.await {
            Ok((link, version)) if version.role == Role::ControlPlane.as_str() => {
                return Ok((link, version.kubernetes_version));
            }
            Ok(_) => {}
            Err(failure) => first = first.or(Some(failure)),
        }
    }
    Err(first.unwrap_or_else(|| {
        Failure::usage(format!("{verb}: none of the selected machines is a control plane"))
            .next("select a control plane with -n NODE")
    }))
}
