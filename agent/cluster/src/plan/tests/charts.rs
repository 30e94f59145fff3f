use super::*;
use crate::chart_record::ChartRecord;

fn record(released: bool) -> ChartRecord {
    ChartRecord {
        name: "cilium".to_owned(),
        serial: 1,
        released,
        payload: machine_pki::Secret::new(String::new()),
    }
}

#[test]
fn chart_may_leave_the_file_only_after_every_control_plane_has_released_it() {
    let mut world = World::running("c1 c2");
    world.change("c1 c2");
    world.configured("c1").charts = vec![record(true)];
    world.configured("c2").charts = vec![record(false)];
    world.goal.charts = names("cilium");
    assert_eq!(world.blockers(), []);
    world.goal.charts.clear();
    assert_eq!(world.blockers(), [BlockerKind::ChartDropped]);
    world.configured("c2").charts.clear();
    assert_eq!(world.blockers(), []);
    world.configured("c1").is_healthy = false;
    assert_eq!(world.blockers(), [BlockerKind::ChartDropped]);
}

#[test]
fn values_are_not_generated_while_an_unselected_control_plane_is_unreachable() {
    let mut world = World::running("c1 c2 c3");
    world.goal.selected = Some(names("c2"));
    world.goal.charts = names("cilium");
    world.change("c2");
    world.power_off("c1");
    for (stored, blockers) in [(Vec::new(), 1), (vec![record(false)], 0)] {
        world.configured("c3").charts = stored;
        let mut plan = world.plan();
        plan.check_generated_values(&world.survey, &record(false));
        assert_eq!(plan.blockers.len(), blockers);
    }
}
