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
use crate::dashboard::state::{News, Wish};
use crate::files::{Access, write};

const COLOURS: Look = Look { colour: true };

fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests")
        .join(name)
}

fn answers(name: &str) -> Vec<Value> {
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

fn moment(value: &Value, name: &str) -> i64 {
    let time = text(value, name).parse::<jiff::Timestamp>();
    time.map_or(0, jiff::Timestamp::as_millisecond)
}

fn list<T>(value: &Value, read: impl Fn(&Value) -> T) -> Vec<T> {
    value.as_array().into_iter().flatten().map(read).collect()
}

fn status(said: &Value) -> StatusResponse {
    StatusResponse {
        hostname: text(said, "hostname"),
        role: text(said, "role"),
        generation: said["generation"].as_u64().unwrap(),
        settled: said["settled"].as_bool().unwrap(),
        node_ready: said["nodeReady"].as_bool().unwrap(),
        stages: list(&said["stages"], |stage| Stage {
            name: text(stage, "name"),
            verdict: text(stage, "verdict"),
            message: text(stage, "message"),
            cause: text(stage, "cause"),
            next_step: text(stage, "nextStep"),
        }),
        conditions: list(&said["conditions"], |condition| Condition {
            name: text(condition, "name"),
            object: text(condition, "object"),
            message: text(condition, "message"),
            next_step: text(condition, "nextStep"),
            since_ms: moment(condition, "since"),
            log: texts(&condition["log"]),
        }),
        ..StatusResponse::default()
    }
}

fn etcd(said: &Value) -> EtcdStatusResponse {
    EtcdStatusResponse {
        members: list(&said["members"], |member| EtcdMemberStatus {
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
            next_step: "start the machine, or run: machinectl etcd remove cp3".into(),
        }],
        ..EtcdStatusResponse::default()
    }
}

/// Returns a dashboard of three control planes. The snapshots show the last as unreachable for 75
/// seconds.
fn dashboard(began: Instant) -> Dashboard {
    let answers = answers("status.json").remove(0);
    let machines = answers.as_array().unwrap();
    let names = machines.iter().map(|machine| text(machine, "node"));
    let mut dashboard = Dashboard::new("demo", names);
    for (at, machine) in machines.iter().enumerate() {
        let status = Box::new(status(&machine["result"]));
        dashboard.hear(News::Status(at, status), began);
    }
    let silent = "cp3 at 192.0.2.13:50000 did not respond within 10s".to_owned();
    dashboard.hear(News::Silent(2, silent), began);
    dashboard
}

/// Asserts that the rendered dashboard matches the stored snapshot `name`.
fn shows(name: &str, dashboard: &Dashboard, size: (u16, u16), began: Instant) {
    let mut terminal = Terminal::new(TestBackend::new(size.0, size.1)).unwrap();
    let now = began + Duration::from_secs(75);
    let drawn = terminal.draw(|frame| draw(frame, dashboard, COLOURS, now));
    let cells = drawn.unwrap().buffer.content.chunks(usize::from(size.0));
    let lines = cells.map(|row| row.iter().map(|cell| cell.symbol()).collect::<String>());
    let picture: String = lines.map(|line| format!("{}\n", line.trim_end())).collect();
    let path = folder("pictures").join(format!("{name}.txt"));
    if std::env::var_os("UPDATE").is_some() {
        write(&path, picture.as_bytes(), Access::Everyone).unwrap();
    }
    let kept = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(picture, kept, "{}", path.display());
}

#[test]
fn machines_and_what_the_chosen_one_says() {
    let began = Instant::now();
    let mut dashboard = dashboard(began);
    shows("stages", &dashboard, (80, 24), began);
    shows("stages-wide", &dashboard, (132, 30), began);
    shows("stages-small", &dashboard, (40, 10), began);
    shows("too-small", &dashboard, (39, 9), began);
    dashboard.wish(Wish::Machine(1));
    dashboard.wish(Wish::View(View::Events));
    shows("events-asked", &dashboard, (80, 24), began);
    for event in answers("events.json") {
        let event = Event {
            time_ms: moment(&event, "time"),
            kind: text(&event, "kind"),
            object: text(&event, "object"),
            message: text(&event, "message"),
            ..Event::default()
        };
        dashboard.hear(News::Event(event), began);
    }
    shows("events", &dashboard, (80, 24), began);
    dashboard.wish(Wish::Scroll(-10));
    shows("events-before", &dashboard, (80, 24), began);
    dashboard.wish(Wish::View(View::Logs));
    dashboard.hear(
        News::Broken(
            "cp2: logs is not permitted: this call requires the operator role; the role of ann is reader".into(),
        ),
        began,
    );
    shows("logs-refused", &dashboard, (80, 24), began);
    let line = |message: &str, priority| LogLine {
        message: message.into(),
        priority,
        ..LogLine::default()
    };
    dashboard.hear(
        News::Line(line("machined: cp2 is serving the machine API", 6)),
        began,
    );
    dashboard.hear(News::Line(line(&"long ".repeat(30), 3)), began);
    shows("logs", &dashboard, (80, 24), began);
    dashboard.wish(Wish::View(View::Etcd));
    let members = etcd(&answers("etcd.json")[0]);
    dashboard.hear(News::Etcd(Box::new(members)), began);
    shows("etcd", &dashboard, (80, 24), began);
}

#[test]
fn a_rollout_is_shown_as_the_control_plane_has_it_that_read_it_last() {
    let began = Instant::now();
    let mut dashboard = dashboard(began);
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
    shows("rollout", &dashboard, (132, 10), began);
}

#[test]
fn without_colours_weight_alone_tells() {
    let began = Instant::now();
    let dashboard = dashboard(began);
    let colours = |look| {
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        let drawn = terminal.draw(|frame| draw(frame, &dashboard, look, began));
        let cells = drawn.unwrap().buffer.content.iter();
        cells.filter(|cell| cell.fg != Color::Reset).count()
    };
    assert_eq!(colours(Look { colour: false }), 0);
    assert!(colours(COLOURS) > 0);
}
