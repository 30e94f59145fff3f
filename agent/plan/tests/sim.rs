//! A deterministic simulation of several machines and their etcd cluster, driven by the real
//! planner. Each seed generates a schedule of random events. After the last event all faults end,
//! and the machines must converge to one cluster within a bounded number of rounds.
//!
//! A third of the schedules use machines of role `etcd`. These run etcd as a systemd unit, have no
//! API server, and find each other through the member list in their config.
//!
//! # What is modeled
//!
//! - etcd membership: learners, logs that catch up, members whose name is known only after they
//!   start, the strict reconfiguration check, and the conditions under which a member refuses to
//!   start. Members find each other at their listed peer URLs. As with etcd's streams and posts,
//!   messages get through if either member can find the other.
//! - The kubelet, the etcd unit (on every second machine) and the API server, as processes that
//!   take time to start and can be killed. Machines discover other members through the cluster
//!   endpoint.
//! - Observations that are stale when acted on, that combine an old member list with newer disk
//!   state, or in which no member responded.
//! - Agents that are killed before an action, after it, or while its request is in flight.
//! - Power cuts, network partitions, slow disks and clock jumps.
//! - Loss of the etcd data, the ledger or both.
//! - A machine that is replaced with a new name, a new address or both, or is set up with another
//!   machine's name by mistake.
//! - etcd operations: bootstrap, removal of dead members, forced removal of live members, leave and
//!   discard.
//! - Reboot, shutdown, upgrade, rollback and reset, as records that are executed step by step and
//!   may be forced or cancelled.
//! - A reinstall that keeps data, a config change, an address change with or without keeping the
//!   old address, and an operator who follows the next step in `status`.
//!
//! # What must never happen
//!
//! - A second cluster starts.
//! - An action planned from accurate observations loses quorum, or risks it by adding a member.
//! - Our actions make two machines unavailable at once.
//! - A member starts again without its data, or is removed while its data exists.
//! - A second learner is requested.
//! - A machine forgets that it is a voter, or records that too early.
//! - The peer URL of a learner or of another machine's member is changed.
//! - A voter's data is wiped without force.
//! - A boot stays prepared for an operation that no longer exists.
//! - A reinstall is left incomplete.
//!
//! # What must hold at the end
//!
//! - No operation or bootstrap is pending, and the maintenance lock is free.
//! - Every machine is a voter, has recorded that, is listed at its current address, runs the last
//!   accepted config and serves the API.
//! - There are no other members.
//!
//! # What is not modeled
//!
//! The planner alone cannot handle these cases; see `docs/decisions/0009-etcd-membership.md`:
//!
//! - A bootstrap is requested on two machines before either has started etcd.
//! - A discard or leave is requested while another machine has such an operation pending.
//! - A member with data is removed by force during such an operation, or while another member's
//!   data is lost.
//! - A reboot or a manifest change happens while no member responds.
//!
//! These cases are also left out:
//!
//! - The cluster loses its majority permanently.
//! - A disk is lost while another voter is changing its address.
//! - An address changes while a voter's data is lost, or before the previous address change is
//!   complete.
//! - The etcd directory is emptied under a running learner, or under a running etcd whose machine
//!   has lost its ledger.
//! - A ledger is lost while the request to remove that machine's member is in flight.
//! - The first member loses only its data after others have joined, while its bootstrap is pending
//!   and before it has seen itself in the member list.
//! - The first member is removed by force before it has recorded its member ID.
//! - Two machines change their addresses at once, or a learner that has lost only its ledger
//!   changes its address.
//! - All other members are removed by force before a member learns of its promotion.
//!
//! # Running
//!
//! `SIM_SEED=n` runs one schedule and, if it fails, prints it shrunk to as few steps as possible.
//! `SIM_COUNT=n` runs `n` schedules, starting at seed `SIM_FIRST` or at a seed derived from the
//! clock.

#[path = "sim/agent.rs"]
mod agent;
#[path = "sim/etcd.rs"]
mod etcd;
#[path = "sim/faults.rs"]
mod faults;
#[path = "sim/invariants.rs"]
mod invariants;
#[path = "sim/machine.rs"]
mod machine;
#[path = "sim/operations.rs"]
mod operations;
#[path = "sim/operator.rs"]
mod operator;
#[path = "sim/schedule.rs"]
mod schedule;
#[path = "sim/shrink.rs"]
mod shrink;
#[path = "sim/world.rs"]
mod world;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use schedule::Schedule;
use world::{Outcome, World};

/// The number of schedules that run by default.
const SCHEDULES: u64 = 3_000;

/// The number of seeds that a thread claims at a time.
const CHUNK: u64 = 100;

fn env_number(name: &str) -> Option<u64> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the choice of schedules is not a planner input"
    )]
    let value = std::env::var(name).ok()?;
    let number = value.parse();
    Some(number.unwrap_or_else(|_| panic!("{name}={value}: expected a number")))
}

fn now() -> Instant {
    #[expect(
        clippy::disallowed_methods,
        reason = "the duration of the test run is not a planner input"
    )]
    Instant::now()
}

fn epoch() -> Duration {
    #[expect(
        clippy::disallowed_methods,
        reason = "the choice of schedules is not a planner input"
    )]
    let now = std::time::SystemTime::now();
    now.duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default()
}

/// Shrinks the failing schedule and describes the violation, with a trace.
fn report(seed: u64) -> String {
    let found = Schedule::from_seed(seed);
    let rule = |s: &Schedule| World::run(s, false).violation.map(|b| b.rule);
    let broken = rule(&found);
    let minimal = shrink::shrink(&found, |s| rule(s) == broken);
    let Outcome {
        violation, trace, ..
    } = World::run(&minimal, true);
    let violation = violation.expect("the shrunk schedule still fails");
    let trace: String = trace.iter().map(|line| format!("{line}\n")).collect();
    format!(
        "seed {seed}: {}: {}\n{minimal}trace:\n{trace}to reproduce: SIM_SEED={seed} cargo nextest \
         run -p machine-plan --test sim --no-capture\n",
        violation.rule, violation.details
    )
}

#[test]
fn machines_converge_to_one_etcd_cluster_after_random_faults() {
    if let Some(seed) = env_number("SIM_SEED") {
        let Outcome { violation, .. } = World::run(&Schedule::from_seed(seed), false);
        assert!(violation.is_none(), "{}", report(seed));
        return;
    }
    let wanted = env_number("SIM_COUNT");
    let drawn = || wanted.map_or(0, |_| epoch().as_secs() << 20);
    let first = env_number("SIM_FIRST").unwrap_or_else(drawn);
    let end = first + wanted.unwrap_or(SCHEDULES);
    println!("SIM_FIRST={first} SIM_COUNT={}", end - first);
    let started = now();
    let next = AtomicU64::new(first);
    let stop = AtomicBool::new(false);
    let max_rounds = AtomicU64::new(0);
    let work = || {
        while !stop.load(Ordering::Relaxed) {
            let chunk = next.fetch_add(CHUNK, Ordering::Relaxed);
            if chunk >= end {
                break;
            }
            for seed in chunk..end.min(chunk + CHUNK) {
                let Outcome {
                    violation, rounds, ..
                } = World::run(&Schedule::from_seed(seed), false);
                max_rounds.fetch_max(u64::try_from(rounds).unwrap_or_default(), Ordering::Relaxed);
                if violation.is_some() {
                    stop.store(true, Ordering::Relaxed);
                    return Some(seed);
                }
            }
        }
        None
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let found: Vec<u64> = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let ended = running
            .into_iter()
            .map(|thread| thread.join().expect("a simulation thread panicked"));
        ended.flatten().collect()
    });
    let (run, seconds) = (
        next.into_inner().min(end) - first,
        started.elapsed().as_secs_f64(),
    );
    let pace = run as f64 / seconds * 60.0;
    println!(
        "{run} schedules in {seconds:.1} s, {pace:.0} per minute; at most {} rounds to converge",
        max_rounds.into_inner()
    );
    if let Some(seed) = found.iter().min() {
        panic!("{}", report(*seed));
    }
}
