//! Draws the upper half of the dashboard: a table with one row per machine.

use std::time::Instant;

use machine_plan::formats::api_states::StageVerdict;
use machined_proto::v1::StatusResponse;
use ratatui::Frame;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::{Modifier, Style};
use ratatui::widgets::{Cell, Row, Table, TableState};

use super::Theme;
use crate::commands::dashboard::state::{Dashboard, DashboardMachine};
use crate::output::yes_or_no;
use crate::{time, wait};

/// The maximum width of the machine name column.
const MAX_NAME_WIDTH: usize = 24;

pub(super) fn draw(
    frame: &mut Frame<'_>,
    area: Rect,
    dashboard: &Dashboard,
    theme: Theme,
    now: Instant,
) {
    let names = dashboard.machines.iter().map(|m| m.name.chars().count());
    let name = names.max().unwrap_or(0).clamp(4, MAX_NAME_WIDTH);
    let widths = [
        Constraint::Length(u16::try_from(name).unwrap_or(4)),
        Constraint::Length(12),
        Constraint::Length(4),
        Constraint::Length(9),
        Constraint::Length(5),
        Constraint::Min(0),
    ];
    let header = Row::new(["NODE", "ROLE", "GEN", "APPLIED", "READY", "NOTE"]);
    let rows = dashboard.machines.iter().map(|m| row(m, theme, now));
    let table = Table::new(rows, widths)
        .header(header.style(theme.dim()))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let mut table_state = TableState::default().with_selected(Some(dashboard.selected));
    frame.render_stateful_widget(table, area, &mut table_state);
}

fn row(machine: &DashboardMachine, theme: Theme, now: Instant) -> Row<'static> {
    let name = Cell::from(machine.name.clone());
    let Some(status) = &machine.status else {
        let (note, style) = match &machine.unreachable {
            Some((since, _)) => (unreachable_note(now, *since), theme.bad()),
            None => ("connecting".to_owned(), theme.dim()),
        };
        let empty = || Cell::from("-");
        return Row::new([name, empty(), empty(), empty(), empty(), note.into()]).style(style);
    };
    let (note, style) = match &machine.unreachable {
        Some((since, _)) => (unreachable_note(now, *since), theme.bad()),
        None => status_note(status, theme),
    };
    let yes_no_cell = |good: bool| {
        let style = if good { theme.good() } else { theme.pending() };
        Cell::from(yes_or_no(good)).style(style)
    };
    let row = Row::new([
        name,
        Cell::from(status.role.clone()),
        Cell::from(status.generation.to_string()),
        yes_no_cell(status.settled),
        if wait::is_kubernetes_node(status) {
            yes_no_cell(status.node_ready)
        } else {
            Cell::from("-")
        },
        Cell::from(note).style(style),
    ]);
    // Dim the row of an unreachable machine, because its status is stale.
    match machine.unreachable {
        Some(_) => row.style(theme.dim()),
        None => row,
    }
}

fn unreachable_note(now: Instant, since: Instant) -> String {
    let length = time::format_duration(now.saturating_duration_since(since));
    format!("unreachable for {length}")
}

/// Summarizes a machine's most serious problem for the NOTE column.
fn status_note(status: &StatusResponse, theme: Theme) -> (String, Style) {
    if let Some(condition) = status.conditions.first() {
        let more = match status.conditions.len() {
            1 => String::new(),
            count => format!(" (+{})", count - 1),
        };
        let what = format!("{} {}", condition.name, condition.object);
        return (format!("{}{more}", what.trim_end()), theme.bad());
    }
    let stage_with =
        |verdict: StageVerdict| status.stages.iter().find(|stage| stage.verdict == verdict);
    let first = [
        StageVerdict::Failed,
        StageVerdict::Blocked,
        StageVerdict::Acting,
    ]
    .into_iter()
    .find_map(stage_with);
    if let Some(stage) = first {
        let style = if stage.verdict == StageVerdict::Failed {
            theme.bad()
        } else {
            theme.pending()
        };
        return (format!("{}: {}", stage.name, stage.verdict), style);
    }
    match status.revert_at_ms {
        0 => (String::new(), Style::new()),
        at => (
            format!("config reverts at {}", time::format_timestamp(at)),
            theme.pending(),
        ),
    }
}
