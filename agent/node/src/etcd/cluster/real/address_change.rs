//! Tests changing an etcd member's address, with and without a quorum that can record the change.

use std::collections::BTreeSet;

use super::machines::{Machines, alternate_address, spawn_agent};

async fn three_voters() -> Machines {
    let mut machines = Machines::new();
    machines.machines[0]
        .ledger
        .request_bootstrap("test")
        .unwrap();
    machines.until_three_voters().await;
    let all_stored = async |this: &mut Machines| {
        let mut stored = this
            .machines
            .iter()
            .map(|m| m.ledger.etcd_membership().unwrap());
        stored.all(|stored| stored.is_some_and(|stored| stored.voter))
    };
    machines
        .until("all machines have stored that they are voters", all_stored)
        .await;
    machines.etcdctl(0, &["put", "kept", "what was written before"]);
    machines
}

fn desired_peer_urls(machines: &Machines) -> BTreeSet<String> {
    let urls = machines.machines.iter();
    urls.map(|m| m.desired().etcd.peer_url).collect()
}

/// Waits until the member is listed and serves at its new address, and checks that it kept its ID.
async fn until_moved(machines: &mut Machines, index: usize, before: &[(String, String, bool)]) {
    let done = async |this: &mut Machines| {
        let read = this.etcdctl(index, &["get", "kept", "--print-value-only"]);
        this.peer_urls(index) == desired_peer_urls(this) && read.trim() == "what was written before"
    };
    machines
        .until("the member is listed and serves at its new address", done)
        .await;
    let mut now = machines.started_members(index);
    let mut before = before.to_vec();
    now.sort();
    before.sort();
    assert_eq!(now, before, "the same three voters");
}

#[tokio::test]
async fn member_moves_to_a_new_address_despite_agent_kills() {
    let mut machines = three_voters().await;
    let before = machines.started_members(0);
    machines.machines[1].change_address(alternate_address(1));
    for other in [0, 2] {
        machines.machines[other].add_peer_address(alternate_address(1));
    }
    // The machine's agent is killed repeatedly.
    let mut kills = 10;
    let killed = async |this: &mut Machines| {
        kills -= 1;
        this.kill_agent(1);
        kills == 0
    };
    machines
        .until("the agent was killed ten times", killed)
        .await;
    until_moved(&mut machines, 1, &before).await;
}

/// The connections that the moved member opens itself are enough for a quorum, which then records
/// its new address.
#[tokio::test]
async fn member_restarted_at_a_new_address_updates_its_peer_url_while_another_member_is_down() {
    let mut machines = three_voters().await;
    let before = machines.started_members(0);
    machines.power_off(2).await;
    machines.machines[2].change_address(alternate_address(2));
    // With one of the three members down, the quorum needs the moved member.
    machines.power_off(0).await;
    machines.powered_off[2] = false;
    let _ = std::fs::remove_file(machines.machines[2].manifest());
    machines.agents[2] = spawn_agent(&machines.machines[2]);
    machines.machines[1].add_peer_address(alternate_address(2));
    let moved = async |this: &mut Machines| this.peer_urls(2) == desired_peer_urls(this);
    machines
        .until("the member is listed at its new address", moved)
        .await;
    machines.power_on(0);
    until_moved(&mut machines, 2, &before).await;
}
