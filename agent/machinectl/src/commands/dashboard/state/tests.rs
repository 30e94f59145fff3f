use std::time::Duration;

use super::*;

fn dashboard() -> Dashboard {
    Dashboard::new("demo", ["cp1", "cp2", "w1"].map(str::to_owned))
}

fn status(role: &str) -> FeedUpdate {
    FeedUpdate::Status(0, Box::new(status_with_role(role)))
}

fn status_with_role(role: &str) -> StatusResponse {
    StatusResponse {
        role: role.into(),
        ..StatusResponse::default()
    }
}

fn log_line(text: &str) -> FeedUpdate {
    FeedUpdate::Line(LogLine {
        message: text.into(),
        priority: 6,
        ..LogLine::default()
    })
}

#[test]
fn unreachable_machine_keeps_its_last_status_and_recovers() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    dashboard.apply_update(status("controlplane"), now);
    dashboard.apply_update(FeedUpdate::Unreachable(0, "no answer".into()), now);
    dashboard.apply_update(
        FeedUpdate::Unreachable(0, "refused".into()),
        now + Duration::from_secs(9),
    );
    let machine = &dashboard.machines[0];
    assert_eq!(machine.unreachable, Some((now, "refused".to_owned())));
    assert!(machine.status.is_some());
    dashboard.apply_update(status("controlplane"), now);
    assert_eq!(dashboard.machines[0].unreachable, None);
}

#[test]
fn only_data_for_the_visible_tab_is_requested() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    assert_eq!(dashboard.subscription_for_current_tab(), None);
    dashboard.apply_action(NavigationAction::SelectTab(DetailTab::Events));
    assert_eq!(
        dashboard.subscription_for_current_tab(),
        Some(TabSubscription::Events(0))
    );
    dashboard.apply_action(NavigationAction::MoveMachine(5));
    assert_eq!(
        dashboard.subscription_for_current_tab(),
        Some(TabSubscription::Events(2)),
        "the selection stops at the last machine"
    );
    dashboard.apply_action(NavigationAction::NextTab);
    dashboard.apply_action(NavigationAction::MoveUnit(1));
    assert_eq!(
        dashboard.subscription_for_current_tab(),
        Some(TabSubscription::Log(2, "kubelet"))
    );
    dashboard.apply_action(NavigationAction::NextTab);
    assert_eq!(
        dashboard.subscription_for_current_tab(),
        None,
        "no machine is known to run etcd"
    );
    dashboard.apply_update(status("controlplane"), now);
    dashboard.apply_update(
        FeedUpdate::Status(2, Box::new(status_with_role("worker"))),
        now,
    );
    assert_eq!(
        dashboard.subscription_for_current_tab(),
        Some(TabSubscription::Etcd(0)),
        "a worker runs no etcd, so a control plane is queried"
    );
    dashboard.apply_update(FeedUpdate::Unreachable(0, "off".into()), now);
    assert_eq!(dashboard.subscription_for_current_tab(), None);
    dashboard.apply_action(NavigationAction::NextTab);
    assert_eq!(dashboard.view, DetailTab::Host);
    dashboard.apply_action(NavigationAction::NextTab);
    assert_eq!(dashboard.view, DetailTab::Stages);
    dashboard.apply_action(NavigationAction::PreviousTab);
    assert_eq!(dashboard.view, DetailTab::Host);
}

#[test]
fn log_buffer_is_capped_keeps_scroll_position_and_resets_per_machine() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    dashboard.apply_action(NavigationAction::SelectTab(DetailTab::Logs));
    for number in 0..MAX_SCROLLBACK_LINES + 5 {
        dashboard.apply_update(log_line(&number.to_string()), now);
    }
    assert_eq!(
        (dashboard.lines.len(), &*dashboard.lines[0].text),
        (MAX_SCROLLBACK_LINES, "5")
    );
    dashboard.apply_action(NavigationAction::Scroll(-10));
    dashboard.apply_update(log_line("a\u{1b}[2Jb"), now);
    assert_eq!(dashboard.scroll_offset, 11);
    assert_eq!(dashboard.lines.back().unwrap().text, "a [2Jb");
    dashboard.apply_action(NavigationAction::End);
    assert_eq!(dashboard.scroll_offset, 0);
    dashboard.apply_action(NavigationAction::MoveMachine(1));
    assert!(dashboard.lines.is_empty());
}

#[test]
fn log_is_loading_until_its_stream_starts_and_again_after_switching_unit() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    dashboard.apply_action(NavigationAction::SelectTab(DetailTab::Logs));
    assert!(!dashboard.stream_started);
    dashboard.apply_update(FeedUpdate::StreamStarted, now);
    assert!(dashboard.stream_started);
    dashboard.apply_action(NavigationAction::MoveUnit(1));
    assert!(
        !dashboard.stream_started,
        "the other unit's log is still loading"
    );
}

#[test]
fn host_tab_ignores_a_late_response_for_another_machine() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    dashboard.apply_action(NavigationAction::SelectTab(DetailTab::Host));
    dashboard.apply_action(NavigationAction::MoveUnit(1));
    dashboard.apply_action(NavigationAction::MoveMachine(1));
    for (machine, text) in [(1, "cp2's disks"), (0, "cp1's disks")] {
        dashboard.apply_update(
            FeedUpdate::Host(TabSubscription::Host(machine, 1), text.into()),
            now,
        );
    }
    assert_eq!(dashboard.host_text.as_deref(), Some("cp2's disks"));
}
