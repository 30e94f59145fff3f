use std::time::Duration;

use super::*;

fn dashboard() -> Dashboard {
    Dashboard::new("demo", ["cp1", "cp2", "w1"].map(str::to_owned))
}

fn status(role: &str) -> News {
    News::Status(0, Box::new(role_of(role)))
}

fn role_of(role: &str) -> StatusResponse {
    StatusResponse {
        role: role.into(),
        ..StatusResponse::default()
    }
}

fn said(text: &str) -> News {
    News::Line(LogLine {
        message: text.into(),
        priority: 6,
        ..LogLine::default()
    })
}

#[test]
fn a_machine_that_goes_silent_keeps_what_it_said_and_comes_back() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    dashboard.hear(status("controlplane"), now);
    dashboard.hear(News::Silent(0, "no answer".into()), now);
    dashboard.hear(
        News::Silent(0, "refused".into()),
        now + Duration::from_secs(9),
    );
    let machine = &dashboard.machines[0];
    assert_eq!(machine.silent, Some((now, "refused".to_owned())));
    assert!(machine.status.is_some());
    dashboard.hear(status("controlplane"), now);
    assert_eq!(dashboard.machines[0].silent, None);
}

#[test]
fn only_what_is_shown_is_asked_for() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    assert_eq!(dashboard.watch(), None);
    dashboard.wish(Wish::View(View::Events));
    assert_eq!(dashboard.watch(), Some(Watch::Events(0)));
    dashboard.wish(Wish::Machine(5));
    assert_eq!(dashboard.watch(), Some(Watch::Events(2)), "the selection stops at the last machine");
    dashboard.wish(Wish::NextView);
    dashboard.wish(Wish::Unit(1));
    assert_eq!(dashboard.watch(), Some(Watch::Log(2, "kubelet")));
    dashboard.wish(Wish::NextView);
    assert_eq!(dashboard.watch(), None, "no machine is known to run etcd");
    dashboard.hear(status("controlplane"), now);
    dashboard.hear(News::Status(2, Box::new(role_of("worker"))), now);
    assert_eq!(dashboard.watch(), Some(Watch::Etcd(0)), "a worker runs no etcd, so a control plane is queried");
    dashboard.hear(News::Silent(0, "off".into()), now);
    assert_eq!(dashboard.watch(), None);
    dashboard.wish(Wish::NextView);
    assert_eq!(dashboard.view, View::Stages);
    dashboard.wish(Wish::ViewBefore);
    assert_eq!(dashboard.view, View::Etcd);
}

#[test]
fn lines_are_bounded_stay_where_they_are_read_and_go_with_their_machine() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    dashboard.wish(Wish::View(View::Logs));
    for number in 0..KEPT + 5 {
        dashboard.hear(said(&number.to_string()), now);
    }
    assert_eq!(
        (dashboard.lines.len(), &*dashboard.lines[0].text),
        (KEPT, "5")
    );
    dashboard.wish(Wish::Scroll(-10));
    dashboard.hear(said("a\u{1b}[2Jb"), now);
    assert_eq!(dashboard.scrolled, 11);
    assert_eq!(dashboard.lines.back().unwrap().text, "a [2Jb");
    dashboard.wish(Wish::End);
    assert_eq!(dashboard.scrolled, 0);
    dashboard.wish(Wish::Machine(1));
    assert!(dashboard.lines.is_empty());
}

#[test]
fn a_log_without_lines_is_told_from_one_that_is_asked_for() {
    let (mut dashboard, now) = (dashboard(), Instant::now());
    dashboard.wish(Wish::View(View::Logs));
    assert!(!dashboard.begun);
    dashboard.hear(News::Begins, now);
    assert!(dashboard.begun);
    dashboard.wish(Wish::Unit(1));
    assert!(!dashboard.begun, "the other unit's log is still loading");
}
