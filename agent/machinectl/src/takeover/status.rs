//! `machinectl takeover status`.

use std::collections::BTreeSet;

use machine_config::{OldMachine, Takeover};
use serde_json::{Value, json};

use super::file::TakeoverFile;
use super::inventory::{Inventory, NodeFacts};
use super::live;
use crate::failure::Failure;
use crate::output::{self, OutputFormat};
use crate::{command, name};

pub(crate) async fn run(cluster: &TakeoverFile, format: OutputFormat) -> Result<(), Failure> {
    let kube = live::connect_kube(&cluster.file, &cluster.config).await?;
    let inventory = Box::pin(Inventory::read(cluster, &kube)).await?;
    let report = report(
        &cluster.takeover,
        &inventory,
        &cluster.file.path.to_string_lossy(),
    );
    output::print_result(format, &report, || to_text(&report))
}

/// Builds the result of `-o json`. `path` is the cluster file, for the suggested command.
pub(crate) fn report(takeover: &Takeover, inventory: &Inventory, path: &str) -> Value {
    let unlisted = unlisted_machines(takeover, inventory);
    let remaining = takeover
        .machines
        .iter()
        .filter(|machine| !inventory.is_retired(machine) && !inventory.is_kept(machine));
    let next_machine = remaining.min_by_key(|machine| {
        (
            state(takeover, inventory, machine) != "retiring",
            machine.role.is_control_plane(),
        )
    });
    let apply = command!("machinectl apply -f {}", path);
    let next = if !unlisted.is_empty() {
        format!(
            "add the unlisted machines to cluster.takeover.machines, unless they are new and still joining, and run: {apply}"
        )
    } else if !inventory.new_nodes().any(|node| node.control_plane) {
        format!("add a control plane to the cluster file, and run: {apply}")
    } else if let Some(machine) = next_machine {
        let retire = command!("machinectl takeover retire {} -f {}", machine.name, path);
        format!(
            "when the replacement for {} has joined, run: {retire}",
            machine.name
        )
    } else {
        format!("remove cluster.takeover from the cluster file, and run: {apply}")
    };
    let describe = |machine: &OldMachine| {
        let node = match inventory.old_node(machine) {
            Some(node) if node.ready => "ready",
            Some(_) => "not-ready",
            None if inventory.is_name_reused(machine) => "replaced",
            None => "absent",
        };
        json!({
            "name": machine.name,
            "address": machine.address.to_string(),
            "role": machine.role.as_str(),
            "state": state(takeover, inventory, machine),
            "node": node,
            "etcdMember": inventory.has_member(machine),
        })
    };
    let machines: Vec<_> = takeover.machines.iter().map(describe).collect();
    let new_machines: Vec<_> = inventory.new_nodes().map(|node| &node.name).collect();
    let new_nodes: Vec<_> = inventory
        .new_nodes()
        .map(|node| json!({ "name": node.name, "ready": node.ready }))
        .collect();
    json!({
        "from": takeover.from.as_str(),
        "machines": machines,
        "newMachines": new_machines,
        "newNodes": new_nodes,
        "unlisted": unlisted,
        "readyToFinish": next_machine.is_none() && unlisted.is_empty(),
        "next": name::insert_program_name_and_context(next),
    })
}

fn state(takeover: &Takeover, inventory: &Inventory, machine: &OldMachine) -> &'static str {
    // The members of a host etcd may also run on workers, and not on every control plane.
    let has_lost_member = |node: &NodeFacts| {
        machine.role.is_control_plane()
            && takeover.etcd_minor.is_some()
            && (node.has_eviction_record || !node.ready)
    };
    match (inventory.old_node(machine), inventory.has_member(machine)) {
        (None, false) => "retired",
        _ if inventory.is_kept(machine) => "kept",
        (Some(node), has_member) if !node.cordoned && (has_member || !has_lost_member(node)) => {
            "active"
        }
        _ => "retiring",
    }
}

/// Returns the Nodes and etcd members that do not run machined, and are neither listed nor kept.
fn unlisted_machines(takeover: &Takeover, inventory: &Inventory) -> BTreeSet<String> {
    let nodes = inventory.nodes.iter().filter(|node| {
        !node.runs_machined && !node.is_kept && takeover.machine(&node.name).is_none()
    });
    let members = inventory.old_members().filter(|member| {
        !takeover
            .machines
            .iter()
            .any(|old| member.runs_on(&old.name, &[old.address]))
    });
    let members = members.map(|member| match member.name.as_str() {
        "" => member.peer_urls.join(","),
        name => name.to_owned(),
    });
    nodes.map(|node| node.name.clone()).chain(members).collect()
}

fn to_text(report: &Value) -> String {
    let list = |field: &str| report[field].as_array().into_iter().flatten();
    let cell = |value: &Value| match value {
        Value::Bool(flag) => output::yes_or_no(*flag),
        other => other.as_str().unwrap_or_default().to_owned(),
    };
    let fields = ["name", "address", "role", "state", "node", "etcdMember"];
    let header = [
        "OLD MACHINE",
        "ADDRESS",
        "ROLE",
        "STATE",
        "NODE",
        "ETCD MEMBER",
    ];
    let rows = list("machines").map(|machine| fields.map(|field| cell(&machine[field])).to_vec());
    let mut text = output::format_table(&header, rows) + "\n";
    let describe_new = |node: &Value| {
        let readiness = if node["ready"] == true {
            "Ready"
        } else {
            "NotReady"
        };
        format!("{} ({readiness})", cell(&node["name"]))
    };
    let new: Vec<_> = list("newNodes").map(describe_new).collect();
    let unlisted: Vec<_> = list("unlisted").map(cell).collect();
    for (label, names) in [("new machines", new), ("unlisted machines", unlisted)] {
        if !names.is_empty() {
            text.push_str(&format!("{label}: {}\n", names.join(", ")));
        }
    }
    format!("{text}next: {}\n", cell(&report["next"]))
}
