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
const LIMIT: Duration = Duration::from_secs(90);

macro_rules! scenarios {
    ($($name:ident),+ $(,)?) => {
        mod scripted {
            $(#[tokio::test]
            async fn $name() {
                let bench = super::Bench::scripted().await;
                crate::testing::within(super::LIMIT, "the scenario", super::scenarios::$name(bench)).await;
            })+
        }
        mod real {
            $(#[tokio::test]
            async fn $name() {
                let bench = super::Bench::real().await;
                crate::testing::within(super::LIMIT, "the scenario", super::scenarios::$name(bench)).await;
            })+
        }
    };
}

scenarios!(
    a_job_is_followed_to_its_end,
    a_job_that_fails_names_unit_and_result,
    who_is_started_again_by_itself_is_told_from_who_is_not,
    a_unit_that_did_a_part_is_done_and_says_so,
    a_unit_whose_need_fails_is_a_dependency_failure,
    a_job_that_systemd_gives_up_on_is_a_timeout,
    a_job_that_never_ends_has_a_deadline,
    a_unit_that_is_not_there_is_absent_and_cannot_be_started,
    a_manager_that_goes_away_ends_the_wait,
    jobs_and_failures_without_a_job_are_changes,
    the_end_of_the_connection_ends_the_changes,
    changed_unit_files_count_after_one_reload,
    a_unit_is_stopped_and_one_that_does_not_run_is_stopped,
);

mod queue {
    mod real {
        use super::super::bench::{Behaviour, Bench};

        #[tokio::test]
        async fn a_unit_whose_job_still_waits_has_not_ended() {
            let bench = Bench::real().await;
            bench.write(&[
                ("stuck.service", Behaviour::NeverStarts),
                ("later.service", Behaviour::Needs("stuck.service")),
            ]);
            let systemd = &bench.systemd;
            assert!(systemd.has_ended("later.service").await);
            systemd.begin("later.service").await.unwrap();
            let later = systemd.unit("later.service").await;
            assert_eq!(later.seen().unwrap().active_state, "inactive");
            for unit in ["later.service", "stuck.service"] {
                assert!(!systemd.has_ended(unit).await, "{unit}");
            }
            systemd.stop("stuck.service").await.unwrap();
            assert!(systemd.has_ended("stuck.service").await);
        }

        #[tokio::test]
        async fn starting_a_service_does_not_cancel_a_shutdown() {
            let bench = Bench::real().await;
            bench.write(&[
                ("stuck.service", Behaviour::NeverStarts),
                ("kubelet.service", Behaviour::Works),
            ]);
            bench.put(
                "down.target",
                "[Unit]\nConflicts=kubelet.service\nRequires=stuck.service\nAfter=stuck.service\n",
            );
            let systemd = &bench.systemd;
            let restart_kubelet = async {
                while systemd.has_ended("down.target").await {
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
async fn a_job_that_ends_before_the_call_returns_is_seen() {
    let bench = Bench::scripted().await;
    bench.write(&[("quick.service", bench::Behaviour::Works)]);
    bench.script().end_jobs_before_replying();
    let restart = bench.systemd.restart("quick.service");
    crate::testing::within(LIMIT, "the job", restart)
        .await
        .unwrap();
}

#[tokio::test]
async fn one_reload_serves_many_units() {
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

#[test]
fn object_paths_are_read_as_systemd_writes_them() {
    for name in ["kubelet.service", "a-b_c@d.mount", "1.service", "ü.scope"] {
        assert_eq!(
            super::unit_name(&double::label(name)).as_deref(),
            Some(name)
        );
    }
    for broken in ["a_", "a_2", "a_zz", "_ff"] {
        assert_eq!(super::unit_name(broken), None, "{broken}");
    }
}

#[tokio::test]
async fn a_system_that_goes_down_is_known_by_its_state() {
    let bench = Bench::scripted().await;
    assert!(!bench.systemd.stops_all().await);
    bench.script().go_down();
    assert!(bench.systemd.stops_all().await);
}
