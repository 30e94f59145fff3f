//! Tests the host stage's handling of virtual network interfaces.

use super::super::tests::{desired_with, fresh, settle};
use super::super::{Stage, verdict};
use crate::desired::Desired;
use crate::observed::Observed;
use crate::verdict::Verdict;

#[test]
fn an_interface_that_was_made_goes_before_the_file_that_makes_it() {
    let network = |mode: &str| {
        let cards = "[{name: eth1}, {name: eth2}]";
        let bond =
            format!("{{name: bond0, dhcp: true, bond: {{mode: {mode}, interfaces: {cards}}}}}");
        desired_with(&format!("  network:\n    interfaces: [{bond}]\n"))
    };
    let (bonded, other, none) = (
        network("802.3ad"),
        network("active-backup"),
        desired_with(""),
    );
    let mut observed = fresh(&bonded);
    observed.orders.bootstrap_ordered = true;
    let planned = |desired: &Desired, observed: &Observed| {
        let Some(Verdict::Act { actions }) = verdict(Stage::Host, desired, observed, 0) else {
            return Vec::new();
        };
        actions.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let gone = "remove interface bond0".to_owned();
    assert!(
        !planned(&bonded, &observed).contains(&gone),
        "a bond that was never created must not be removed"
    );
    assert!(settle(&bonded, &mut observed, 0).settled());
    let device = "/etc/systemd/network/10-machined-bond0.netdev";
    for (next, file) in [
        (&other, format!("write {device}")),
        (&none, format!("remove {device}")),
    ] {
        let planned = planned(next, &observed);
        let at = |one: &String| planned.iter().position(|action| action == one);
        assert!(at(&gone).is_some() && at(&gone) < at(&file), "{planned:?}");
    }
}
