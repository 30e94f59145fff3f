//! Decides whether the imported machine bootstraps or joins its cluster, and whether the
//! `InitConfiguration`, the `JoinConfiguration` or neither applies to it.

use machine_config::Role;
use machine_config::syntax::Node;

use super::Words;
use super::account::Account;
use super::cluster;
use super::draft::at;
use super::input::Item;
use super::node::addons;

/// The `InitConfiguration` or `JoinConfiguration` that applies to the imported machine.
pub(super) struct InitOrJoin {
    pub(super) init: Option<Item>,
    pub(super) join: Option<Item>,
    /// Whether the machine joins an existing cluster.
    pub(super) joins: bool,
}

/// Whether a `JoinConfiguration` is for a control plane. `controlPlane: null` counts as unset, but
/// an empty mapping counts as set.
pub(super) fn controls(join: &Item) -> bool {
    let said = join.node.get("controlPlane");
    said.is_some_and(|node| !node.is_nothing())
}

/// Whether an `InitConfiguration` describes a different machine than the one being imported.
pub(super) fn is_anothers(init: &Item, words: &Words) -> bool {
    let new = words.like.is_some() && words.was.is_none();
    let name = name(init).filter(|name| !name.is_empty());
    new && name.is_some() && words.hostname.is_some() && name != words.hostname.as_deref()
}

fn name(item: &Item) -> Option<&str> {
    let registration = item.node.get("nodeRegistration")?;
    registration.get("name").and_then(Node::text)
}

/// Selects the document that applies to the imported machine, and reports the other as skipped.
/// `has_cluster` is whether the input has a `ClusterConfiguration`.
pub(super) fn of(
    init: Option<Item>,
    join: Option<Item>,
    words: &Words,
    has_cluster: bool,
    account: &mut Account,
) -> InitOrJoin {
    // The cluster-wide settings can also come from another config in the output directory.
    let knows = has_cluster || words.like.is_some();
    let worker = words.role == Some(Role::Worker);
    let first = match (init, join) {
        // The first machine bootstraps the cluster, and later machines join it.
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

/// Whether to use the `JoinConfiguration` when the input also has an `InitConfiguration`.
fn comes_later(later: &Item, words: &Words) -> bool {
    let named = words.hostname.is_some() && name(later) == words.hostname.as_deref();
    let again = words.was == Some(Role::ControlPlane) && !controls(later);
    named || words.like.is_some() && !again
}

/// Selects the `JoinConfiguration`. A control plane's document is skipped for a worker, because its
/// name, address and taints do not apply.
fn joining(later: Item, worker: bool, account: &mut Account) -> InitOrJoin {
    let anothers = worker && controls(&later);
    if anothers {
        if account.endpoint.is_none() {
            let server = server(&later).map(str::to_owned);
            cluster::endpoint(server, later.origin.clone(), account);
        }
        let why = "is for a control plane, but the imported machine is a worker";
        account.leave(&later.origin, why, "no action is needed");
    }
    InitOrJoin {
        init: None,
        join: Some(later).filter(|_| !anothers),
        joins: true,
    }
}

/// Returns the API server endpoint from the discovery settings of a `JoinConfiguration`.
fn server(later: &Item) -> Option<&str> {
    let token = later.node.get("discovery")?.get("bootstrapToken")?;
    let server = token.get("apiServerEndpoint")?.text();
    server.filter(|server| !server.is_empty())
}

/// Returns the API server's address from an `InitConfiguration`: `advertiseAddress`, or else
/// kubelet's `node-ip`.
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

/// Reports the `InitConfiguration` as skipped. Add-ons that its `skipPhases` disables stay
/// disabled, because they are cluster-wide.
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
    let why = "is for the cluster's first machine, but the imported machine joins an existing cluster";
    account.leave(&first.origin, why, "no action is needed");
}

fn leave_later(later: &Item, account: &mut Account) {
    account.leave(
        &later.origin,
        "is for machines that join, but the imported machine is the cluster's first",
        "import the file again for each joining machine, into the same directory and with --hostname",
    );
}
