//! Which documents are this machine's: it begins its cluster or joins it, and kubeadm's commands take a document each, or none.

use machine_config::Role;
use machine_config::syntax::Node;

use super::Words;
use super::account::Account;
use super::cluster;
use super::draft::at;
use super::input::Item;
use super::node::addons;

/// What a machine is made of.
pub(super) struct InitOrJoin {
    pub(super) init: Option<Item>,
    pub(super) join: Option<Item>,
    /// It joins a cluster that is there.
    pub(super) joins: bool,
}

/// Whether a `JoinConfiguration` is of a control plane: null is as good as not written, and an empty mapping is not.
pub(super) fn controls(join: &Item) -> bool {
    let said = join.node.get("controlPlane");
    said.is_some_and(|node| !node.is_nothing())
}

/// Whether an `InitConfiguration` is of another machine of the cluster than the one that is to be made.
pub(super) fn is_anothers(init: &Item, words: &Words) -> bool {
    let new = words.like.is_some() && words.was.is_none();
    let name = name(init).filter(|name| !name.is_empty());
    new && name.is_some() && words.hostname.is_some() && name != words.hostname.as_deref()
}

fn name(item: &Item) -> Option<&str> {
    let registration = item.node.get("nodeRegistration")?;
    registration.get("name").and_then(Node::text)
}

/// `has_cluster`: what all machines share is beside the documents.
pub(super) fn of(
    init: Option<Item>,
    join: Option<Item>,
    words: &Words,
    has_cluster: bool,
    account: &mut Account,
) -> InitOrJoin {
    // What all machines share is also in the folder's other configs.
    let knows = has_cluster || words.like.is_some();
    let worker = words.role == Some(Role::Worker);
    let first = match (init, join) {
        // The first machine of a cluster begins it, and who comes later joins.
        (Some(first), Some(later)) if worker || comes_later(&later, words) => {
            leave_first(&first, account);
            return joining(later, knows && worker, account);
        }
        (Some(first), None) if knows && worker => {
            if account.endpoint.is_none() {
                let address = address(&first).map(str::to_owned);
                cluster::endpoint(address, first.origin.clone(), account);
            }
            leave_first(&first, account);
            return InitOrJoin {
                init: None,
                join: None,
                joins: true,
            };
        }
        (None, Some(later))
            if !has_cluster
                || words.role != Some(Role::ControlPlane)
                || words.like.is_some()
                || controls(&later) =>
        {
            return joining(later, knows && worker, account);
        }
        (first, later) => {
            if let Some(later) = later {
                leave_later(&later, account);
            }
            first
        }
    };
    InitOrJoin {
        init: first,
        join: None,
        joins: false,
    }
}

/// Whether the machine is one that joins, where the first one's document is there, too.
fn comes_later(later: &Item, words: &Words) -> bool {
    let named = words.hostname.is_some() && name(later) == words.hostname.as_deref();
    let again = words.was == Some(Role::ControlPlane) && !controls(later);
    named || words.like.is_some() && !again
}

/// A machine that joins. A control plane's document says nothing of a worker: name, address and taints stay its own.
fn joining(later: Item, worker: bool, account: &mut Account) -> InitOrJoin {
    let anothers = worker && controls(&later);
    if anothers {
        if account.endpoint.is_none() {
            let server = server(&later).map(str::to_owned);
            cluster::endpoint(server, later.origin.clone(), account);
        }
        let why = "is for a control plane, and this machine is a worker";
        account.leave(&later.origin, why, "nothing is needed");
    }
    InitOrJoin {
        init: None,
        join: Some(later).filter(|_| !anothers),
        joins: true,
    }
}

/// Where a machine that joins finds the API.
fn server(later: &Item) -> Option<&str> {
    let token = later.node.get("discovery")?.get("bootstrapToken")?;
    let server = token.get("apiServerEndpoint")?.text();
    server.filter(|server| !server.is_empty())
}

/// Where the first machine's API server is.
fn address(first: &Item) -> Option<&str> {
    let somebodys = |text: &&str| !matches!(*text, "" | "0.0.0.0" | "::");
    let local = first.node.get("localAPIEndpoint");
    let local = local.and_then(|local| local.get("advertiseAddress")?.text());
    let args = || first.node.get("nodeRegistration")?.get("kubeletExtraArgs");
    let node = || {
        let args = args()?;
        let listed = args
            .entries()
            .iter()
            .find(|arg| arg.get("name").and_then(Node::text) == Some("node-ip"));
        let value = listed.map_or_else(|| args.get("node-ip"), |arg| arg.get("value"));
        value?.text()?.split(',').next()
    };
    local.filter(somebodys).or_else(node)
}

/// What it says of the cluster counts for all of its machines.
fn leave_first(first: &Item, account: &mut Account) {
    let phases = first.node.get("skipPhases").map(Node::entries);
    for addon in phases
        .into_iter()
        .flatten()
        .flat_map(|phase| addons(phase.text()))
    {
        let enabled = at(&["cluster", addon, "enabled"]);
        account.draft.set(enabled, false, first.origin.clone());
    }
    let why = "is for the cluster's first machine, and this one joins";
    account.leave(&first.origin, why, "nothing is needed");
}

fn leave_later(later: &Item, account: &mut Account) {
    account.leave(
        &later.origin,
        "is for machines that join, and this is the cluster's first",
        "import the file again for each of them, into the same folder and with --hostname",
    );
}
