//! Scenarios that must pass on both the mock manager and a real systemd.

use std::time::Duration;

use futures_util::StreamExt;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::ObservedUnit;

use super::bench::{Behaviour, Bench};

async fn unit_state(bench: &Bench, unit: &str) -> ObservedUnit {
    match bench.systemd.unit_state(unit).await {
        Probe::Seen(seen) => seen,
        other => panic!("{unit}: {other:?}"),
    }
}

pub(super) async fn start_restart_and_reload_wait_for_the_job_to_finish(bench: Bench) {
    bench.write(&[("steady.service", Behaviour::Works)]);
    assert_eq!(
        unit_state(&bench, "steady.service").await.active_state,
        "inactive"
    );
    let steady = ObservedUnit {
        active_state: "active".to_owned(),
        sub_state: "running".to_owned(),
        result: "success".to_owned(),
        exit_status: 0,
        restarts: 0,
        inputs: None,
    };
    bench.systemd.start("steady.service").await.unwrap();
    assert_eq!(unit_state(&bench, "steady.service").await, steady);
    // Starting a unit that is already running also succeeds.
    bench.systemd.start("steady.service").await.unwrap();
    bench.systemd.restart("steady.service").await.unwrap();
    assert_eq!(unit_state(&bench, "steady.service").await, steady);
    bench
        .systemd
        .reload_or_start_unit("steady.service")
        .await
        .unwrap();
    assert_eq!(unit_state(&bench, "steady.service").await, steady);
}

pub(super) async fn detects_whether_a_failed_unit_restarts_automatically(bench: Bench) {
    bench.write(&[
        ("again.service", Behaviour::FailsAndRestarts),
        ("broken.service", Behaviour::Fails),
    ]);
    for (unit, again) in [("again.service", true), ("broken.service", false)] {
        bench.systemd.restart(unit).await.unwrap_err();
        assert_eq!(
            bench.systemd.is_restart_pending(unit).await,
            again,
            "{unit}"
        );
    }
}

pub(super) async fn failed_job_error_names_the_unit_and_result(bench: Bench) {
    bench.write(&[("broken.service", Behaviour::Fails)]);
    let why = bench.systemd.restart("broken.service").await.unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot restart broken.service: the systemd job finished with result failed"
    );
    let broken = unit_state(&bench, "broken.service").await;
    assert_eq!(broken.active_state, "failed");
    assert_eq!(broken.result, "exit-code");
    // `start` first resets the failed state, and then fails again.
    let why = bench.systemd.start("broken.service").await.unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot start broken.service: the systemd job finished with result failed"
    );
}

pub(super) async fn partially_successful_unit_succeeds_and_reports_its_exit_status(bench: Bench) {
    bench.write(&[("part.service", Behaviour::PartiallySucceeds)]);
    bench.systemd.restart("part.service").await.unwrap();
    let part = unit_state(&bench, "part.service").await;
    assert_eq!((part.sub_state.as_str(), part.exit_status), ("exited", 1));
    assert_eq!(part.result, "success");
}

pub(super) async fn failed_requirement_is_reported_as_a_dependency_failure(bench: Bench) {
    bench.write(&[
        ("broken.service", Behaviour::Fails),
        ("needy.service", Behaviour::Needs("broken.service")),
    ]);
    let why = bench.systemd.start("needy.service").await.unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot start needy.service: the systemd job finished with result dependency"
    );
    assert_eq!(
        unit_state(&bench, "needy.service").await.active_state,
        "inactive"
    );
}

pub(super) async fn systemd_job_timeout_is_reported(bench: Bench) {
    bench.write(&[("slow.service", Behaviour::TimesOut)]);
    let why = bench.systemd.start("slow.service").await.unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot start slow.service: the systemd job finished with result timeout"
    );
}

pub(super) async fn waiting_for_a_stuck_job_times_out(mut bench: Bench) {
    bench.write(&[
        ("stuck.service", Behaviour::NeverStarts),
        ("steady.service", Behaviour::Works),
    ]);
    bench.set_job_timeout(Duration::from_secs(1));
    let why = bench.systemd.start("stuck.service").await.unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot start stuck.service: the systemd job did not finish within 1 s"
    );
    assert_eq!(
        unit_state(&bench, "stuck.service").await.active_state,
        "activating"
    );
    // The stuck job does not block other jobs.
    bench.set_job_timeout(super::SCENARIO_TIMEOUT);
    bench.systemd.start("steady.service").await.unwrap();
}

pub(super) async fn missing_unit_is_absent_and_cannot_be_started(bench: Bench) {
    assert_eq!(
        bench.systemd.unit_state("ghost.service").await,
        Probe::Absent
    );
    let why = bench.systemd.start("ghost.service").await.unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot start ghost.service: \
         org.freedesktop.systemd1.NoSuchUnit: Unit ghost.service not found."
    );
}

pub(super) async fn waiting_for_a_job_fails_when_systemd_disconnects(mut bench: Bench) {
    bench.write(&[
        ("stuck.service", Behaviour::NeverStarts),
        ("steady.service", Behaviour::Works),
    ]);
    let systemd = bench.systemd.clone();
    let mut start = std::pin::pin!(systemd.start("stuck.service"));
    // Once the unit is activating, its job is certain to be queued.
    let activating = async {
        while unit_state(&bench, "stuck.service").await.active_state != "activating" {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        done = &mut start => panic!("{done:?}"),
        () = activating => {}
    }
    bench.kill_manager().await;
    let why = start.await.unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot start stuck.service: the D-Bus connection closed before the systemd job finished"
    );
    let later = bench.systemd.unit_state("stuck.service").await;
    assert!(matches!(later, Probe::Unreadable(_)), "{later:?}");
    bench.systemd.start("stuck.service").await.unwrap_err();
    bench.systemd.reload_manager().await.unwrap_err();
}

pub(super) async fn change_stream_reports_finished_jobs_and_crashed_units(bench: Bench) {
    bench.write(&[("steady.service", Behaviour::Works)]);
    let mut changes = std::pin::pin!(
        bench
            .systemd
            .watch_finished_or_failed_units()
            .await
            .unwrap()
    );
    bench.systemd.start("steady.service").await.unwrap();
    assert_eq!(changes.next().await.as_deref(), Some("steady.service"));
    bench.crash("steady.service").await;
    assert_eq!(changes.next().await.as_deref(), Some("steady.service"));
    assert_eq!(
        unit_state(&bench, "steady.service").await.active_state,
        "failed"
    );
}

pub(super) async fn change_stream_ends_when_systemd_disconnects(mut bench: Bench) {
    let systemd = bench.systemd.clone();
    let mut changes = std::pin::pin!(systemd.watch_finished_or_failed_units().await.unwrap());
    bench.kill_manager().await;
    assert_eq!(changes.next().await, None);
}

pub(super) async fn changed_unit_files_take_effect_after_one_daemon_reload(bench: Bench) {
    let units = ["one.service", "two.service", "three.service"];
    bench.write(&units.map(|unit| (unit, Behaviour::Works)));
    for unit in units {
        bench.systemd.start(unit).await.unwrap();
    }
    bench.write(&units.map(|unit| (unit, Behaviour::Fails)));
    // Until the reload, a running unit restarts with its old definition.
    bench.systemd.restart("one.service").await.unwrap();
    bench.systemd.reload_manager().await.unwrap();
    for unit in units {
        bench.systemd.restart(unit).await.unwrap_err();
    }
}

pub(super) async fn stopping_a_unit_is_idempotent(bench: Bench) {
    bench.write(&[("steady.service", Behaviour::Works)]);
    bench.systemd.start("steady.service").await.unwrap();
    for _ in 0..2 {
        bench.systemd.stop("steady.service").await.unwrap();
        let seen = unit_state(&bench, "steady.service").await;
        assert_eq!(
            (seen.active_state.as_str(), seen.sub_state.as_str()),
            ("inactive", "dead")
        );
    }
}
