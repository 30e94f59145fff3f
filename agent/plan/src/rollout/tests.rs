//! Tests the rollout planner against a simulated cluster.

mod machine;
mod minors;
mod world;

use super::*;
use machine::{Life, Sickness, new, old};
use world::{World, begin, cluster, order};

const GO_ON: Steer = Steer::Resume { retry: false };
const RETRY: Steer = Steer::Resume { retry: true };

fn at_most(count: u8) -> Options {
    Options {
        max_unavailable: Bound::Count(count),
        ..Options::default()
    }
}

fn small(options: Options) -> World {
    World::new(cluster(0, 3, 4), options, 0)
}

#[test]
fn two_hundred_machines_go_by_one_order_and_never_more_than_the_bound_are_away() {
    for seed in 0..4 {
        let mut machines = if seed % 2 == 0 {
            cluster(0, 3, 197)
        } else {
            cluster(3, 2, 195)
        };
        let kinds = [
            Sickness::FallsBack,
            Sickness::StaysDark,
            Sickness::NeverReady,
            Sickness::Budget,
            Sickness::Config,
        ];
        let sick: Vec<_> = (0..10).map(|n| seed * 3 + n * 18).collect();
        for (index, kind) in sick.iter().zip(kinds.iter().cycle()) {
            machines[*index].sick = Some(*kind);
        }
        let off = [1, 100, 194];
        off.iter()
            .for_each(|index| machines[*index].cut_power(u64::MAX));
        let mut world = World::new(machines, at_most(8), seed as u64);
        world.kills = 50;
        let mut stops = 0;
        while world.record.phase != Phase::Waiting {
            world.until(|world| !matches!(world.record.phase, Phase::Running | Phase::Held));
            if world.record.phase == Phase::Stopped {
                let ordered = world.ordered.len();
                world.pass(600);
                assert_eq!(world.ordered.len(), ordered, "a stopped rollout must not start upgrades");
                world.steer(GO_ON).unwrap();
                stops += 1;
            }
        }
        assert!((1..=10).contains(&stops), "{stops}");
        assert_eq!(world.most_away, 8, "the rollout must reach max unavailable");
        assert!(
            world.record.message.starts_with("waiting for these workers to be reachable and healthy before upgrading them: w2, w101, w195"),
            "{}",
            world.record.message
        );

        world.pass(3600);
        off.iter()
            .for_each(|index| world.machines[*index].life = Life::Off { until: 0 });
        world.until_it_is(Phase::Done);
        for (index, one) in world.machines.iter().enumerate() {
            let expected = if sick.contains(&index) {
                "skipped"
            } else {
                "done"
            };
            assert_eq!(
                world.state(&one.name),
                expected,
                "{} with seed {seed}",
                one.name
            );
            assert!(
                sick.contains(&index) || (one.report.running == new() && one.restarts == 1),
                "{one:?}"
            );
        }
        let text = serde_json::to_string(&world.record).unwrap();
        assert_eq!(Rollout::read(&text).as_ref(), Ok(&world.record));
    }
}

#[test]
fn whatever_happens_to_leaders_and_machines_it_ends_with_each_restarted_once() {
    for seed in 0..200 {
        let shape = [
            (0, 1, 0),
            (0, 1, 5),
            (0, 3, 9),
            (3, 2, 6),
            (1, 1, 2),
            (0, 5, 3),
        ][seed % 6];
        let gates = vec!["volumes .status.robustness=healthy".parse().unwrap()];
        let options = Options {
            gates,
            pause_seconds: [0, 30][seed / 6 % 2],
            ..at_most(3)
        };
        let mut world = World::new(cluster(shape.0, shape.1, shape.2), options, seed as u64);
        world.kills = 10;
        while world.record.phase != Phase::Done {
            let now = world.now;
            assert!(now < 10 * 86_400, "seed {seed} hangs: {:#?}", world.record);
            match world.draw(600) {
                0 | 1 => {
                    let until = now + world.draw(900);
                    world.any().cut_power(until);
                }
                2 => world.steer(Steer::Pause).unwrap(),
                3 => world.gates = Err("volumes/a: .status.robustness is \"degraded\"".to_owned()),
                4 => world.any().report.generation += 1,
                5 => world.any().call_off(now, "ann requested the cancellation"),
                6..20 => world.gates = Ok(()),
                20..30 => world.steer(RETRY).unwrap(),
                _ => {}
            }
            world.tick();
        }
        for one in &world.machines {
            assert_eq!(
                (one.report.running, one.restarts),
                (new(), 1),
                "seed {seed}: {one:?}"
            );
        }
    }
}

#[test]
fn a_site_loses_its_power_at_any_moment_and_nobody_falls_back() {
    let mut whole = small(at_most(2));
    whole.until_it_is(Phase::Done);
    for moment in (0..whole.now).step_by(15) {
        for late in ["cp1", "cp3", "w1", "w4"] {
            let mut world = small(at_most(2));
            world.pass(moment);
            let back = world.now + 2 * 3600;
            for one in &mut world.machines {
                one.cut_power(if one.name == late {
                    back + 3600
                } else {
                    back + one.pace
                });
            }
            world.until(|world| world.now >= back + 3500);
            let failed = world
                .record
                .machines
                .iter()
                .filter(|one| one.state == State::Failed);
            assert!(
                failed.clone().all(|one| one.name == late),
                "time without a leader must not count toward a machine's timeout: {:#?}",
                world.record
            );
            world.pass(600);
            if world.record.phase == Phase::Stopped {
                assert!(
                    world
                        .record
                        .message
                        .starts_with(&format!("{late}: timed out after 30m: the machine is not responding")),
                    "{}",
                    world.record.message
                );
                world.steer(RETRY).unwrap();
            }
            world.until_it_is(Phase::Done);
            assert_eq!(world.record.fell_back, []);
            assert!(
                world.machines.iter().all(|one| one.report.running == new()),
                "at {moment} with {late}"
            );
        }
    }
}

#[test]
fn machines_of_role_etcd_go_first_and_workers_last() {
    let mut world = World::new(cluster(3, 2, 10), Options::default(), 0);
    assert_eq!(world.record.next().unwrap().name, "e1");
    world.until_it_is(Phase::Done);
    assert_eq!(
        world.names().join(" "),
        "e1 e2 e3 cp1 cp2 w1 w2 w3 w4 w5 w6 w7 w8 w9 w10"
    );
    assert!(!world.record.is_open());
}

#[test]
fn a_version_that_falls_back_is_begun_nowhere_else_until_a_person_says_so() {
    let mut world = small(Options::default());
    world.machine("cp1").sick = Some(Sickness::FallsBack);
    world.until_it_is(Phase::Stopped);
    assert_eq!(
        world.record.message,
        "cp1: the machine rolled back to version 1.1.0: kubelet.service is not running"
    );
    world.pass(86_400);
    assert_eq!(world.names(), ["cp1"]);
    assert!(
        world
            .steer(GO_ON)
            .unwrap_err()
            .contains("cannot skip a failed control plane or etcd machine (cp1)")
    );

    // The rollback is detected from the rollout record alone, from the machine's report alone, and
    // from both.
    let aborted = world.record.clone().steered(Steer::Abort, "ann").unwrap();
    for (machines, before) in [
        (&cluster(0, 3, 4), Some(&aborted)),
        (&world.machines, None),
        (&world.machines, Some(&aborted)),
    ] {
        let refused = begin(machines, order(Options::default()), before).unwrap_err();
        assert_eq!(
            refused,
            [
                "cp1: an earlier upgrade to version 1.2.0 was rolled back: kubelet.service is not running; pass --retry to try it again"
            ]
        );
        begin(
            machines,
            Order {
                retry: true,
                ..order(Options::default())
            },
            before,
        )
        .unwrap();
    }

    world.steer(RETRY).unwrap();
    world.until_it_is(Phase::Stopped);
    assert_eq!(world.names(), ["cp1", "cp1"]);
    world.machine("cp1").sick = None;
    world.steer(RETRY).unwrap();
    world.until_it_is(Phase::Done);
}

#[test]
fn machines_that_are_being_drained_stay_up_when_another_falls_back() {
    let mut world = small(at_most(2));
    world.machine("w1").sick = Some(Sickness::FallsBack);
    world.machine("w2").pace = 2700;
    world.until_it_is(Phase::Stopped);
    assert_eq!(world.state("w2"), "upgrading");
    world.pass(3600);
    assert_eq!(
        (world.machine("w2").restarts, world.state("w2")),
        (0, "prepared")
    );
}

#[test]
fn what_stops_it_is_named() {
    for (sick, told, restarted) in [
        (
            Sickness::Config,
            "w2: version 1.2.0 does not accept this machine's config",
            0,
        ),
        (
            Sickness::Budget,
            "w2: the machine's upgrade was cancelled: the disruption budget web needs 2 healthy pods",
            4,
        ),
        (
            Sickness::StaysDark,
            "w2: timed out after 30m: the machine is not responding: no route to host",
            5,
        ),
        (
            Sickness::NeverReady,
            "w2: timed out after 30m: the node is not Ready",
            5,
        ),
    ] {
        let mut world = small(Options::default());
        world.machine("w2").sick = Some(sick);
        world.until_it_is(Phase::Stopped);
        assert_eq!(world.record.message, told);
        assert_eq!(
            world.machines.iter().map(|one| one.restarts).sum::<u32>(),
            restarted,
            "{told}"
        );
        world.steer(GO_ON).unwrap();
        world.until_it_is(Phase::Done);
        assert_eq!(world.record.message, "skipped machines: w2");
    }
}

#[test]
fn a_canary_goes_alone_and_is_watched() {
    let mut world = small(Options {
        canary_seconds: 3600,
        pause_seconds: 600,
        ..at_most(3)
    });
    world.until_it_is(Phase::Done);
    let gaps: Vec<_> = world
        .ordered
        .windows(2)
        .map(|pair| (pair[1].1 - pair[0].1) / 600)
        .collect();
    assert_eq!(gaps, [6, 1, 1, 6, 0, 0]);
}

#[test]
fn a_machine_that_gets_sick_later_keeps_its_place() {
    let mut world = small(Options {
        pause_seconds: 600,
        ..Options::default()
    });
    world.until(|world| world.state("w2") == "proving");
    world.machine("w1").life = Life::Up { from: u64::MAX };
    world.until_it_is(Phase::Stopped);
    assert_eq!(world.record.message, "w1: timed out after 30m: the node is not Ready");
    assert_eq!(world.names().last(), Some(&"w2"));
    world.machine("w1").life = Life::Up { from: 0 };
    world.pass(600);
    assert_eq!(
        (world.state("w1"), world.record.phase),
        ("done", Phase::Stopped)
    );
}

#[test]
fn gates_hours_and_a_missing_control_plane_hold_it_for_as_long_as_they_last() {
    let (gates, hours) = (
        vec!["volumes .a=b".parse().unwrap()],
        vec!["Wed 22:00-06:00".parse().unwrap()],
    );
    let mut world = small(Options {
        gates,
        hours,
        ..Options::default()
    });
    let stands =
        |world: &World| format!("{}: {}", world.record.phase.as_str(), world.record.message);
    world.gates = Err("volumes/a: .a is \"c\"".to_owned());
    world.pass(86_400);
    assert_eq!(
        stands(&world),
        "outside-hours: waiting for a maintenance window: Wed 22:00-06:00 UTC"
    );
    assert!(
        world
            .record
            .machines
            .iter()
            .all(|one| one.state.word() == "prepared")
    );
    world.pass(2 * 86_400);
    assert_eq!(stands(&world), "held: volumes/a: .a is \"c\"");
    world.machine("cp3").cut_power(3 * 86_400 + 3600);
    world.gates = Ok(());
    world.pass(3000);
    assert_eq!(
        stands(&world),
        "held: cp3: the machine is not responding: no route to host"
    );
    assert_eq!(world.names(), [""; 0]);
    world.until_it_is(Phase::Done);
}

#[test]
fn maintenance_window_warns_about_an_unconfirmed_clock() {
    let seen = Seen {
        clock_unconfirmed: true,
        ..Seen::default()
    };
    for (hours, warns) in [(vec!["Wed".parse().unwrap()], true), (vec![], false)] {
        let world = small(Options {
            hours,
            ..Options::default()
        });
        let message = step(&world.record, &seen).rollout.message;
        assert_eq!(message.contains("no time server"), warns, "{message}");
    }
}

#[test]
fn a_pause_lets_machines_finish_and_an_abort_calls_their_drains_off() {
    let mut world = small(Options::default());
    world.until(|world| world.ordered.len() == 2);
    world.steer(Steer::Pause).unwrap();
    world.pass(3 * 86_400);
    assert_eq!((world.state("cp2"), world.ordered.len()), ("done", 2));
    assert!(world.record.stands().unwrap().contains("is paused"));
    world.machine("w1").sick = Some(Sickness::Budget);
    world.steer(GO_ON).unwrap();
    world.until(|world| {
        world
            .record
            .message
            .starts_with("w1: drain, 1 pod left; the disruption budget web")
    });
    world.steer(Steer::Abort).unwrap();
    assert!(
        world
            .record
            .stands()
            .unwrap()
            .contains("still waiting for these machines to finish upgrading: w1")
    );
    world.pass(20);
    assert_eq!(
        (world.record.stands(), world.record.is_open()),
        (None, false)
    );
    assert_eq!(
        (world.machine("w1").report.running, world.state("w1")),
        (old(), "prepared")
    );
    assert!(world.steer(GO_ON).unwrap_err().contains("is already aborted"));
}

#[test]
fn machines_that_join_go_too_unless_they_are_newer_and_those_that_leave_are_not_waited_for() {
    let mut world = small(Options::default());
    world.machine("w4").cut_power(u64::MAX);
    world.until_it_is(Phase::Waiting);
    world.machines.extend(cluster(0, 0, 6).split_off(4));
    world.machine("w6").report.running = "1.3.0".parse().unwrap();
    world.machine("cp2").report.running = "1.3.0".parse().unwrap();
    world.machines.retain(|one| one.name != "w4");
    world.until_it_is(Phase::Done);
    assert_eq!(
        (world.state("w5"), world.record.message.as_str()),
        ("done", "skipped machines: cp2, w6")
    );
}

#[test]
fn a_downgrade_takes_machines_with_a_later_version() {
    let mut machines = cluster(0, 3, 2);
    machines[0].report.running = "1.3.0".parse().unwrap();
    let mut world = World::new(
        machines,
        Options {
            downgrade: true,
            ..Options::default()
        },
        0,
    );
    world.until_it_is(Phase::Done);
    assert_eq!(
        (world.machine("w1").report.running, world.state("w1")),
        (new(), "done")
    );
}

#[test]
fn all_that_speaks_against_an_order_is_said_at_once() {
    let mut machines = cluster(0, 3, 200);
    for one in &mut machines[..200] {
        one.report.running = "1.3.0".parse().unwrap();
    }
    machines[202].cut_power(1);
    let except = vec!["w1".to_owned(), "cp2".to_owned()];
    let refused = begin(
        &machines,
        Order {
            except,
            ..order(Options::default())
        },
        Some(&small(Options::default()).record),
    );
    assert_eq!(
        refused.unwrap_err(),
        [
            "the rollout of 1.2.0 is running: wait for it to finish, or end it with machinectl rollout abort",
            "--except accepts only workers of this cluster, and \"cp2\" is not one of them",
            "cp3: the machine is not responding, and no upgrade can start while a control plane or etcd machine is down: no route to host",
            "w2, w3, w4, w5 and 195 more: the machine runs version 1.3.0, which is newer than 1.2.0: pass --downgrade to downgrade it",
        ]
    );
}

#[test]
fn the_largest_record_fits_into_a_config_map_and_one_look_asks_few() {
    let mut record = begin(&cluster(0, 3, 997), order(Options::default()), None).unwrap();
    assert!(record.to_ask(0).len() <= 64);
    let asked: std::collections::BTreeSet<_> = (0..64)
        .flat_map(|look| record.to_ask(look))
        .map(|one| &one.name)
        .collect();
    assert_eq!(asked.len(), 1000, "every machine must be queried in some pass");
    for one in &mut record.machines {
        one.name = "n".repeat(253);
        one.say(&"ä\n".repeat(5000));
    }
    assert!(serde_json::to_string(&record).unwrap().len() < 1 << 20);
    assert!(
        begin(&cluster(0, 3, 998), order(Options::default()), None).unwrap_err()[0]
            .contains("supports at most 1000")
    );
}

#[test]
fn a_record_of_format_1_is_read_for_ever() {
    let read = Rollout::read(include_str!("tests/format-1.json")).unwrap();
    let words: Vec<_> = read.machines.iter().map(|one| one.state.word()).collect();
    assert_eq!(words, State::WORDS);
    assert_eq!(
        (read.options.max_unavailable, read.fell_back.len()),
        (Bound::Percent(10), 1)
    );
    assert!(
        Rollout::read(r#"{"format":3}"#)
            .unwrap_err()
            .contains("newer release")
    );
    assert!(
        Rollout::read(r#"{"format":1}"#)
            .unwrap_err()
            .contains("corrupt")
    );
}
