//! Tests the host stage's handling of virtual network interfaces.

use super::super::plan_single_stage;
use super::super::tests::{desired_with, fresh, settle};
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::ObservedState;
use crate::reconcile::stage::Stage;
use crate::reconcile::verdict::Verdict;

#[test]
fn bond_is_deleted_before_its_netdev_file_is_changed_or_removed() {
    let network = |mode: &str| {
        let nics = "[{name: eth1}, {name: eth2}]";
        let bond =
            format!("{{name: bond0, dhcp: true, bond: {{mode: {mode}, interfaces: {nics}}}}}");
        desired_with(&format!("  network:\n    interfaces: [{bond}]\n"))
    };
    let (bonded, other, none) = (
        network("802.3ad"),
        network("active-backup"),
        desired_with(""),
    );
    let mut observed = fresh(&bonded);
    observed.orders.bootstrap_ordered = true;
    let planned = |desired: &DesiredState, observed: &ObservedState| {
        let Some(Verdict::Act { actions }) = plan_single_stage(Stage::Host, desired, observed, 0)
        else {
            return Vec::new();
        };
        actions.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let remove_bond = "remove interface bond0".to_owned();
    assert!(
        !planned(&bonded, &observed).contains(&remove_bond),
        "a bond that was never created must not be removed"
    );
    assert!(settle(&bonded, &mut observed, 0).is_settled());
    let device = "/etc/systemd/network/10-machined-bond0.netdev";
    for (next, file) in [
        (&other, format!("write {device}")),
        (&none, format!("remove {device}")),
    ] {
        let planned = planned(next, &observed);
        let at = |wanted: &String| planned.iter().position(|action| action == wanted);
        assert!(
            at(&remove_bond).is_some() && at(&remove_bond) < at(&file),
            "{planned:?}"
        );
    }
}
