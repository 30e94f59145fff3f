//! Tests the systemd adapter against two managers: a scripted mock, and a real systemd that runs as
//! a private user manager. Both must pass the same scenarios, so the mock cannot drift from
//! systemd's behavior.
#![allow(
    clippy::disallowed_methods,
    reason = "test files do not need to survive a power cut"
)]

pub(crate) mod bench;
mod double;
mod private;
mod scenarios;

use std::time::Duration;

use bench::Bench;

/// The time limit for a whole scenario on a busy test host.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(90);

macro_rules! scenarios {
    ($($name:ident),+ $(,)?) => {
        mod scripted {
            $(#[tokio::test]
            async fn $name() {
                let bench = super::Bench::scripted().await;
                crate::testing::within(super::SCENARIO_TIMEOUT, "the scenario", super::scenarios::$name(bench)).await;
            })+
        }
        mod real {
            $(#[tokio::test]
            async fn $name() {
                let bench = super::Bench::real().await;
                crate::testing::within(super::SCENARIO_TIMEOUT, "the scenario", super::scenarios::$name(bench)).await;
            })+
        }
    };
}

scenarios!(
    start_restart_and_reload_wait_for_the_job_to_finish,
    failed_job_error_names_the_unit_and_result,
    detects_whether_a_failed_unit_restarts_automatically,
    partially_successful_unit_succeeds_and_reports_its_exit_status,
    failed_requirement_is_reported_as_a_dependency_failure,
    systemd_job_timeout_is_reported,
    waiting_for_a_stuck_job_times_out,
    missing_unit_is_absent_and_cannot_be_started,
    waiting_for_a_job_fails_when_systemd_disconnects,
    change_stream_reports_finished_jobs_and_crashed_units,
    change_stream_ends_when_systemd_disconnects,
    changed_unit_files_take_effect_after_one_daemon_reload,
    stopping_a_unit_is_idempotent,
);

mod queue {
    mod real {
        use super::super::bench::{Behaviour, Bench};

        #[tokio::test]
        async fn unit_with_a_queued_job_does_not_count_as_finished() {
            let bench = Bench::real().await;
            bench.write(&[
                ("stuck.service", Behaviour::NeverStarts),
                ("later.service", Behaviour::Needs("stuck.service")),
            ]);
            let systemd = &bench.systemd;
            assert!(systemd.has_oneshot_finished("later.service").await);
            systemd
                .start_without_waiting("later.service")
                .await
                .unwrap();
            let later = systemd.unit_state("later.service").await;
            assert_eq!(later.seen().unwrap().active_state, "inactive");
            for unit in ["later.service", "stuck.service"] {
                assert!(!systemd.has_oneshot_finished(unit).await, "{unit}");
            }
            systemd.stop("stuck.service").await.unwrap();
            assert!(systemd.has_oneshot_finished("stuck.service").await);
        }

        #[tokio::test]
        async fn starting_a_service_does_not_cancel_a_shutdown() {
            let bench = Bench::real().await;
            bench.write(&[
                ("stuck.service", Behaviour::NeverStarts),
                ("kubelet.service", Behaviour::Works),
            ]);
            bench.write_unit_file(
                "down.target",
                "[Unit]\nConflicts=kubelet.service\nRequires=stuck.service\nAfter=stuck.service\n",
            );
            let systemd = &bench.systemd;
            let restart_kubelet = async {
                while systemd.has_oneshot_finished("down.target").await {
                    tokio::task::yield_now().await;
                }
                systemd.start("kubelet.service").await
            };
            tokio::select! {
                ended = systemd.start_irreversibly("down.target") => panic!("the shutdown ended: {ended:?}"),
                started = restart_kubelet => assert!(started.unwrap_err().to_string().contains("destructive")),
            }
        }
    }
}

// Only the mock can force this ordering, but a real systemd on a busy machine can produce it too.
#[tokio::test]
async fn job_that_finishes_before_the_dbus_reply_is_not_missed() {
    let bench = Bench::scripted().await;
    bench.write(&[("quick.service", bench::Behaviour::Works)]);
    bench.script().end_jobs_before_replying();
    let restart = bench.systemd.restart("quick.service");
    crate::testing::within(SCENARIO_TIMEOUT, "the job", restart)
        .await
        .unwrap();
}

#[tokio::test]
async fn explicit_daemon_reload_runs_once_and_starting_a_unit_triggers_no_reload() {
    let bench = Bench::scripted().await;
    bench.write(&[
        ("one.service", bench::Behaviour::Works),
        ("two.service", bench::Behaviour::Works),
        ("three.service", bench::Behaviour::Fails),
    ]);
    bench.systemd.reload_manager().await.unwrap();
    assert_eq!(bench.script().reloads(), 1);
    bench.systemd.start("two.service").await.unwrap();
    assert_eq!(bench.script().reloads(), 1, "jobs need no reload");
}

#[tokio::test]
async fn properties_of_a_stopped_unit_are_not_read() {
    let bench = Bench::scripted().await;
    bench.write(&[("one.service", bench::Behaviour::Works)]);
    let stopped = bench.systemd.unit_state("one.service").await;
    assert_eq!(stopped.seen().unwrap().result, "success");
    assert_eq!(bench.script().service_property_reads(), 0);
    bench.systemd.start("one.service").await.unwrap();
    bench.systemd.unit_state("one.service").await;
    assert_eq!(bench.script().service_property_reads(), 1);
}

#[test]
fn unit_names_are_decoded_from_escaped_dbus_object_paths() {
    for name in ["kubelet.service", "a-b_c@d.mount", "1.service", "ü.scope"] {
        assert_eq!(
            super::unescape_unit_name(&double::label(name)).as_deref(),
            Some(name)
        );
    }
    for broken in ["a_", "a_2", "a_zz", "_ff"] {
        assert_eq!(super::unescape_unit_name(broken), None, "{broken}");
    }
}

#[tokio::test]
async fn shutdown_is_detected_from_the_system_state() {
    let bench = Bench::scripted().await;
    assert!(!bench.systemd.is_shutting_down().await);
    bench.script().begin_shutdown();
    assert!(bench.systemd.is_shutting_down().await);
}
