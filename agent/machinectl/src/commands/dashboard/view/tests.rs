//! Snapshot tests of the dashboard. The inputs in `tests/answers` are real machines' responses, as
//! printed by `-o json`. `UPDATE=1` regenerates the snapshots in `tests/pictures`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use machined_proto::v1::{
    Condition, EtcdFinding, EtcdMember, EtcdMemberStatus, EtcdStatusResponse, Event, LogLine,
    Rollout, Stage, StatusResponse,
};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use serde_json::Value;

use super::*;
use crate::commands::dashboard::state::{FeedUpdate, NavigationAction};
use crate::files::{FilePermissions, write_atomically};

const WITH_COLOR: Theme = Theme { color: true };

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests")
        .join(name)
}

fn recorded_responses(name: &str) -> Vec<Value> {
    let path = folder("answers").join(name);
    let text = std::fs::read_to_string(&path).unwrap();
    let read = serde_json::Deserializer::from_str(&text).into_iter();
    read.map(Result::unwrap).collect()
}

fn text(value: &Value, name: &str) -> String {
    value[name].as_str().unwrap_or_default().to_owned()
}

fn texts(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten();
    items
        .map(|item| item.as_str().unwrap().to_owned())
        .collect()
}

fn timestamp_ms(value: &Value, name: &str) -> i64 {
    let time = text(value, name).parse::<jiff::Timestamp>();
    time.map_or(0, jiff::Timestamp::as_millisecond)
}

fn list<T>(value: &Value, read: impl Fn(&Value) -> T) -> Vec<T> {
    value.as_array().into_iter().flatten().map(read).collect()
}

fn status(response: &Value) -> StatusResponse {
    StatusResponse {
        hostname: text(response, "hostname"),
        role: text(response, "role"),
        generation: response["generation"].as_u64().unwrap(),
        settled: response["settled"].as_bool().unwrap(),
        node_ready: response["nodeReady"].as_bool().unwrap(),
        stages: list(&response["stages"], |stage| Stage {
            name: text(stage, "name"),
            verdict: text(stage, "verdict"),
            message: text(stage, "message"),
            cause: text(stage, "cause"),
            next_step: text(stage, "nextStep"),
        }),
        conditions: list(&response["conditions"], |condition| Condition {
            name: text(condition, "name"),
            object: text(condition, "object"),
            message: text(condition, "message"),
            next_step: text(condition, "nextStep"),
            since_ms: timestamp_ms(condition, "since"),
            log: texts(&condition["log"]),
        }),
        ..StatusResponse::default()
    }
}

fn etcd(response: &Value) -> EtcdStatusResponse {
    EtcdStatusResponse {
        members: list(&response["members"], |member| EtcdMemberStatus {
            member: Some(EtcdMember {
                name: text(member, "name"),
                learner: member["learner"].as_bool().unwrap(),
                leader: member["leader"].as_bool().unwrap(),
                silent: text(member, "silent"),
                ..EtcdMember::default()
            }),
            version: text(member, "version"),
            db_bytes: member["dbBytes"].as_u64().unwrap(),
            alarms: texts(&member["alarms"]),
            errors: texts(&member["errors"]),
            ..EtcdMemberStatus::default()
        }),
        findings: vec![EtcdFinding {
            cause: "cp3 is not responding".into(),
            next_step: "start the machine, or run: machinectl etcd remove-member cp3".into(),
        }],
        ..EtcdStatusResponse::default()
    }
}

/// Returns a dashboard of three control planes. The snapshots show the last as unreachable for 75
/// seconds.
fn dashboard(started: Instant) -> Dashboard {
    let answers = recorded_responses("status.json").remove(0);
    let machines = answers.as_array().unwrap();
    let names = machines.iter().map(|machine| text(machine, "node"));
    let mut dashboard = Dashboard::new("demo", names);
    for (at, machine) in machines.iter().enumerate() {
        let status = Box::new(status(&machine["result"]));
        dashboard.apply_update(FeedUpdate::Status(at, status), started);
    }
    let reason = "cp3 at 192.0.2.13:50000 did not respond within 10s".to_owned();
    dashboard.apply_update(FeedUpdate::Unreachable(2, reason), started);
    dashboard
}

/// Asserts that the rendered dashboard matches the stored snapshot `name`.
fn assert_snapshot(name: &str, dashboard: &Dashboard, size: (u16, u16), started: Instant) {
    let mut terminal = Terminal::new(TestBackend::new(size.0, size.1)).unwrap();
    let now = started + Duration::from_secs(75);
    let drawn = terminal.draw(|frame| draw(frame, dashboard, WITH_COLOR, now));
    let cells = drawn.unwrap().buffer.content.chunks(usize::from(size.0));
    let lines = cells.map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>());
    let picture: String = lines.map(|line| format!("{}\n", line.trim_end())).collect();
    let path = folder("pictures").join(format!("{name}.txt"));
    if std::env::var_os("UPDATE").is_some() {
        write_atomically(&path, picture.as_bytes(), FilePermissions::Everyone).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(picture, expected, "{}", path.display());
}

#[test]
fn every_dashboard_tab_matches_its_snapshot() {
    let started = Instant::now();
    let mut dashboard = dashboard(started);
    assert_snapshot("stages", &dashboard, (80, 24), started);
    assert_snapshot("stages-wide", &dashboard, (132, 30), started);
    assert_snapshot("stages-small", &dashboard, (40, 10), started);
    assert_snapshot("too-small", &dashboard, (39, 9), started);
    dashboard.apply_action(NavigationAction::MoveMachine(1));
    dashboard.apply_action(NavigationAction::SelectTab(DetailTab::Events));
    assert_snapshot("events-asked", &dashboard, (80, 24), started);
    for event in recorded_responses("events.json") {
        let event = Event {
            time_ms: timestamp_ms(&event, "time"),
            kind: text(&event, "kind"),
            object: text(&event, "object"),
            message: text(&event, "message"),
            ..Event::default()
        };
        dashboard.apply_update(FeedUpdate::Event(event), started);
    }
    assert_snapshot("events", &dashboard, (80, 24), started);
    dashboard.apply_action(NavigationAction::Scroll(-10));
    assert_snapshot("events-before", &dashboard, (80, 24), started);
    dashboard.apply_action(NavigationAction::SelectTab(DetailTab::Logs));
    dashboard.apply_update(
        FeedUpdate::StreamFailed(
            "cp2: logs is not permitted: this call requires the operator role; the role of ann is \
             reader"
                .into(),
        ),
        started,
    );
    assert_snapshot("logs-refused", &dashboard, (80, 24), started);
    let line = |message: &str, priority| LogLine {
        message: message.into(),
        priority,
        ..LogLine::default()
    };
    dashboard.apply_update(
        FeedUpdate::Line(line("machined: cp2 is serving the machine API", 6)),
        started,
    );
    dashboard.apply_update(FeedUpdate::Line(line(&"long ".repeat(30), 3)), started);
    assert_snapshot("logs", &dashboard, (80, 24), started);
    dashboard.apply_action(NavigationAction::SelectTab(DetailTab::Etcd));
    let members = etcd(&recorded_responses("etcd.json")[0]);
    dashboard.apply_update(FeedUpdate::Etcd(Box::new(members)), started);
    assert_snapshot("etcd", &dashboard, (80, 24), started);
}

#[test]
fn rollout_is_shown_from_the_control_plane_with_the_newest_status() {
    let started = Instant::now();
    let mut dashboard = dashboard(started);
    for (at, done, state, message) in [
        (0, 1, "running", ""),
        (1, 2, "held", "cp3: the machine is not responding"),
    ] {
        let status = dashboard.machines[at].status.as_mut().unwrap();
        status.rollout = Some(Rollout {
            version: "1.2.0".into(),
            state: state.into(),
            message: message.into(),
            next: "cp3".into(),
            looked_ms: done.into(),
            done,
            total: 3,
            ..Rollout::default()
        });
    }
    assert_snapshot("rollout", &dashboard, (132, 10), started);
}

#[test]
fn no_cell_is_colored_when_color_is_disabled() {
    let started = Instant::now();
    let dashboard = dashboard(started);
    let colored_cells = |style| {
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        let drawn = terminal.draw(|frame| draw(frame, &dashboard, style, started));
        let cells = drawn.unwrap().buffer.content.iter();
        cells.filter(|cell| cell.fg != Color::Reset).count()
    };
    assert_eq!(colored_cells(Theme { color: false }), 0);
    assert!(colored_cells(WITH_COLOR) > 0);
}
