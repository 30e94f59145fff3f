//! Tests changing an etcd member's address, with and without a quorum that can record the change.

use std::collections::BTreeSet;

use super::machines::{Machines, agent, elsewhere};

async fn three() -> Machines {
    let mut machines = Machines::new();
    machines.machines[0].ledger.order_bootstrap("test").unwrap();
    machines.until_three_voters().await;
    let remembered = async |this: &mut Machines| {
        let mut kept = this.machines.iter().map(|m| m.ledger.membership().unwrap());
        kept.all(|kept| kept.is_some_and(|kept| kept.voter))
    };
    machines.until("all machines have stored that they are voters", remembered).await;
    machines.etcdctl(0, &["put", "kept", "what was written before"]);
    machines
}

fn wanted(machines: &Machines) -> BTreeSet<String> {
    let urls = machines.machines.iter();
    urls.map(|m| m.desired().etcd.peer_url).collect()
}

/// Waits until the member is listed and serves at its new address, and checks that it kept its ID.
async fn until_moved(machines: &mut Machines, index: usize, before: &[(String, String, bool)]) {
    let done = async |this: &mut Machines| {
        let read = this.etcdctl(index, &["get", "kept", "--print-value-only"]);
        this.urls(index) == wanted(this) && read.trim() == "what was written before"
    };
    machines
        .until("the member is listed and serves at its new address", done)
        .await;
    let mut now = machines.listed(index);
    let mut before = before.to_vec();
    now.sort();
    before.sort();
    assert_eq!(now, before, "the same three voters");
}

#[tokio::test]
async fn a_member_is_listed_at_its_new_address_before_it_listens_there() {
    let mut machines = three().await;
    let before = machines.listed(0);
    machines.machines[1].moves_to(elsewhere(1));
    for other in [0, 2] {
        machines.machines[other].hears_of(elsewhere(1));
    }
    // The machine's agent is killed repeatedly.
    let mut kills = 10;
    let killed = async |this: &mut Machines| {
        kills -= 1;
        this.kill_agent(1);
        kills == 0
    };
    machines.until("the agent was killed ten times", killed).await;
    until_moved(&mut machines, 1, &before).await;
}

/// The connections that the moved member opens itself are enough for a quorum, which then records
/// its new address.
#[tokio::test]
async fn a_member_that_nobody_finds_any_more_dials_the_others() {
    let mut machines = three().await;
    let before = machines.listed(0);
    machines.lose(2).await;
    machines.machines[2].moves_to(elsewhere(2));
    // With one of the three members down, the quorum needs the moved member.
    machines.lose(0).await;
    machines.lost[2] = false;
    let _ = std::fs::remove_file(machines.machines[2].manifest());
    machines.agents[2] = agent(&machines.machines[2]);
    machines.machines[1].hears_of(elsewhere(2));
    let moved = async |this: &mut Machines| this.urls(2) == wanted(this);
    machines.until("the member is listed at its new address", moved).await;
    machines.find(0);
    until_moved(&mut machines, 2, &before).await;
}
