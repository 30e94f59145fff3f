//! Tests rollouts that upgrade Kubernetes and etcd minor versions. The simulated cluster checks
//! every upgrade request against the version skew policy.

use super::machine::Simulated;
use super::*;
use crate::minors::{Has, Part};

fn raising(kubernetes: Option<u16>, etcd: Option<u16>) -> Order {
    let release = Some(Has {
        kubernetes: vec![35, 36, 37],
        etcd: vec![6, 7],
    });
    Order {
        goal: Goal {
            kubernetes,
            etcd,
            release,
        },
        ..order(at_most(8))
    }
}

fn is_raised(one: &Simulated) -> bool {
    Part::ALL.into_iter().all(|part| {
        one.minor(part)
            .is_none_or(|minor| minor == if part == Part::Etcd { 7 } else { 37 })
    })
}

#[test]
fn two_minors_are_crossed_within_the_skew_policy_and_a_worker_that_was_off_follows() {
    for seed in 0..6 {
        let mut machines = if seed % 2 == 0 {
            cluster(0, 3, 40)
        } else {
            cluster(3, 2, 40)
        };
        machines[0].cut_power(u64::MAX);
        let mut world = World::ordered(machines, raising(Some(37), Some(7)), seed);
        world.kills = 50;
        assert_eq!(
            world.record.route().0.join(", "),
            "version 1.2.0, etcd 3.7, kube-apiserver v1.36, controllers v1.36, kube-apiserver v1.37, controllers v1.37, kubelet v1.37"
        );
        world.until_it_is(Phase::Waiting);
        let behind: Vec<_> = world
            .machines
            .iter()
            .filter(|one| !is_raised(one))
            .map(|one| &one.name)
            .collect();
        assert_eq!(behind, ["w1"]);
        world.machine("w1").life = Life::Off { until: 0 };
        world.until_it_is(Phase::Done);
        assert!(world.machines.iter().all(is_raised));
        assert!(
            world
                .machines
                .iter()
                .all(|one| one.restarts == 1 + u32::from(one.role.has_node()))
        );
        assert_eq!(world.most_away, 8);
    }
}

#[test]
fn a_site_that_loses_its_power_at_any_step_goes_on() {
    for moment in (0..2400).step_by(35) {
        let mut world = World::ordered(cluster(0, 3, 2), raising(Some(37), Some(7)), 0);
        world.pass(moment);
        for one in &mut world.machines {
            one.cut_power(moment + 200 + one.pace);
        }
        world.until(|world| matches!(world.record.phase, Phase::Done | Phase::Stopped));
        assert!(
            world.machines.iter().all(is_raised),
            "at {moment}: {}",
            world.record.message
        );
    }
}

#[test]
fn an_api_server_that_goes_back_stops_it_before_the_next() {
    let mut world = World::ordered(cluster(0, 3, 1), raising(Some(37), Some(7)), 0);
    world.machine("cp2").sick = Some(Sickness::ApiServer);
    world.until_it_is(Phase::Stopped);
    world.pass(600);
    assert_eq!(
        world.record.message,
        "cp2: the minor version upgrade was rolled back to v1.35: the API server is not listening"
    );
    assert_eq!(
        ["cp1", "cp2", "cp3"].map(|name| world.machine(name).minor(Part::ApiServer).unwrap()),
        [36, 35, 35]
    );
    world.machine("cp2").sick = None;
    world.steer(RETRY).unwrap();
    world.until_it_is(Phase::Done);
    assert!(world.machines.iter().all(is_raised));
}

#[test]
fn a_release_alone_raises_nothing_and_says_what_it_could() {
    let mut world = World::ordered(cluster(0, 3, 1), raising(None, None), 0);
    world.until_it_is(Phase::Done);
    assert_eq!(world.machine("cp1").minor(Part::Etcd), Some(6));
    assert!(
        world
            .record
            .next_step()
            .ends_with("start --etcd 3.7 --kubernetes v1.37")
    );
    assert_eq!(world.record.format, 1, "older agents must be able to lead this rollout");
}

#[test]
fn a_minor_that_is_not_there_or_behind_is_refused() {
    let machines = cluster(0, 3, 1);
    let without_release = Order {
        version: old(),
        digest: String::new(),
        goal: Goal {
            kubernetes: Some(36),
            ..Goal::default()
        },
        ..raising(None, None)
    };
    for (order, words) in [
        (
            raising(Some(39), None),
            "the release includes Kubernetes v1.35, v1.36, v1.37, but not v1.38",
        ),
        (
            raising(Some(3), None),
            "--kubernetes v1.3: the cluster already runs v1.35, and minor versions cannot be downgraded",
        ),
        (raising(None, Some(5)), "--etcd 3.5: the cluster already runs 3.6"),
        (without_release, "cp1, cp2, cp3: the installed OS includes"),
    ] {
        let refused = begin(&machines, order, None).unwrap_err();
        assert!(
            refused.len() == 1 && refused[0].starts_with(words),
            "{refused:?}"
        );
    }
}

#[test]
fn only_version_flags_from_the_record_are_offered_as_a_command() {
    let mut rollout = Rollout::read(include_str!("format-1.json")).unwrap();
    rollout.phase = Phase::Done;
    rollout.offers = "--etcd 3.7 --kubernetes v1.37".to_owned();
    assert!(rollout.next_step().ends_with(&rollout.offers));
    rollout.offers += "; cat secrets.yaml";
    assert_eq!(rollout.next_step(), "");
}

#[test]
fn a_record_of_format_2_is_read_for_ever() {
    let text = include_str!("format-1.json").replacen("{", r#"{"steps": [{"part": "etcd", "minor": 7}, {"part": "api-server", "minor": 36},
        {"part": "controllers", "minor": 36}, {"part": "kubelet", "minor": 36}], "opened": 2, "offers": "","#, 1);
    let text = text.replacen(r#""retried""#, r#""step": 2, "retried""#, 1);
    let mut record: serde_json::Value = serde_json::from_str(&text).unwrap();
    record["format"] = 2.into();
    let read = Rollout::read(&record.to_string()).unwrap();
    assert_eq!((read.route().0.len(), read.route().1), (5, 2));
    assert_eq!(
        read.raise_of(&read.machines[0]).unwrap().to_string(),
        "kube-apiserver v1.36"
    );
}

#[test]
fn two_members_of_etcd_are_refused_at_once() {
    let refused = begin(&cluster(0, 2, 1), raising(None, None), None).unwrap_err();
    assert_eq!(
        refused,
        ["etcd has only two members, cp1 and cp2, and loses quorum if either restarts: add a third member"]
    );
}
