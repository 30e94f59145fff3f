//! Draws the upper half of the dashboard: a table with one row per machine.

use machine_plan::api_states::StageVerdict;
use std::time::Instant;

use machined_proto::v1::StatusResponse;
use ratatui::Frame;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::{Modifier, Style};
use ratatui::widgets::{Cell, Row, Table, TableState};

use super::Look;
use crate::dashboard::state::{Dashboard, Machine};
use crate::output::yes;
use crate::{time, wait};

/// The maximum width of the machine name column.
const NAME: usize = 24;

pub(super) fn draw(
    frame: &mut Frame<'_>,
    area: Rect,
    dashboard: &Dashboard,
    look: Look,
    now: Instant,
) {
    let names = dashboard.machines.iter().map(|m| m.name.chars().count());
    let name = names.max().unwrap_or(0).clamp(4, NAME);
    let widths = [
        Constraint::Length(u16::try_from(name).unwrap_or(4)),
        Constraint::Length(12),
        Constraint::Length(4),
        Constraint::Length(9),
        Constraint::Length(5),
        Constraint::Min(0),
    ];
    let header = Row::new(["NODE", "ROLE", "GEN", "IN EFFECT", "READY", "NOTE"]);
    let rows = dashboard.machines.iter().map(|m| row(m, look, now));
    let table = Table::new(rows, widths)
        .header(header.style(look.quiet()))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let mut chosen = TableState::default().with_selected(Some(dashboard.chosen));
    frame.render_stateful_widget(table, area, &mut chosen);
}

fn row(machine: &Machine, look: Look, now: Instant) -> Row<'static> {
    let name = Cell::from(machine.name.clone());
    let Some(status) = &machine.status else {
        let (note, style) = match &machine.silent {
            Some((since, _)) => (silence(now, *since), look.bad()),
            None => ("asked".to_owned(), look.quiet()),
        };
        let empty = || Cell::from("-");
        return Row::new([name, empty(), empty(), empty(), empty(), note.into()]).style(style);
    };
    let (note, style) = match &machine.silent {
        Some((since, _)) => (silence(now, *since), look.bad()),
        None => note(status, look),
    };
    let told = |good: bool| {
        let style = if good { look.good() } else { look.waits() };
        Cell::from(yes(good)).style(style)
    };
    let row = Row::new([
        name,
        Cell::from(status.role.clone()),
        Cell::from(status.generation.to_string()),
        told(status.settled),
        if wait::is_node(status) {
            told(status.node_ready)
        } else {
            Cell::from("-")
        },
        Cell::from(note).style(style),
    ]);
    // Dim the row of an unreachable machine, because its status is stale.
    match machine.silent {
        Some(_) => row.style(look.quiet()),
        None => row,
    }
}

fn silence(now: Instant, since: Instant) -> String {
    let length = time::span(now.saturating_duration_since(since));
    format!("unreachable for {length}")
}

/// Summarizes a machine's most serious problem for the NOTE column.
fn note(status: &StatusResponse, look: Look) -> (String, Style) {
    if let Some(condition) = status.conditions.first() {
        let more = match status.conditions.len() {
            1 => String::new(),
            count => format!(" (+{})", count - 1),
        };
        let what = format!("{} {}", condition.name, condition.object);
        return (format!("{}{more}", what.trim_end()), look.bad());
    }
    let open = |verdict: StageVerdict| status.stages.iter().find(|stage| stage.verdict == verdict);
    let first = [
        StageVerdict::Failed,
        StageVerdict::Blocked,
        StageVerdict::Acting,
    ]
    .into_iter()
    .find_map(open);
    if let Some(stage) = first {
        let style = if stage.verdict == StageVerdict::Failed {
            look.bad()
        } else {
            look.waits()
        };
        return (format!("{}: {}", stage.name, stage.verdict), style);
    }
    match status.revert_at_ms {
        0 => (String::new(), Style::new()),
        at => (
            format!("config reverts at {}", time::shown(at)),
            look.waits(),
        ),
    }
}
