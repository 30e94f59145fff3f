//! Draws the dashboard. Drawing is pure: the same state and time always produce the same frame.

mod detail;
mod machines;

use machine_plan::rollout::Phase;
use std::time::Instant;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};

use super::state::{Dashboard, View};
use crate::commands::{latest_rollout, rollout_line};

/// The minimum terminal size, in columns and rows, at which the dashboard is readable.
const SMALLEST: (u16, u16) = (40, 10);

/// The text styles that the dashboard uses for healthy, pending and failed states.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look {
    /// Whether to use colors. Without them, states differ only by bold and dim text.
    pub(super) colour: bool,
}

impl Look {
    fn good(self) -> Style {
        self.coloured(Color::Green, Modifier::empty())
    }

    fn waits(self) -> Style {
        self.coloured(Color::Yellow, Modifier::empty())
    }

    fn bad(self) -> Style {
        self.coloured(Color::Red, Modifier::BOLD)
    }

    fn quiet(self) -> Style {
        Style::new().add_modifier(Modifier::DIM)
    }

    fn strong(self) -> Style {
        Style::new().add_modifier(Modifier::BOLD)
    }

    fn coloured(self, colour: Color, weight: Modifier) -> Style {
        let style = Style::new().add_modifier(weight);
        if self.colour { style.fg(colour) } else { style }
    }
}

/// Draws the whole dashboard: the title, machine table, tab bar, detail pane and key help.
pub(super) fn draw(frame: &mut Frame<'_>, dashboard: &Dashboard, look: Look, now: Instant) {
    let area = frame.area();
    if area.width < SMALLEST.0 || area.height < SMALLEST.1 {
        let told = format!("terminal too small: need {}x{}; q quits", SMALLEST.0, SMALLEST.1);
        frame.render_widget(Line::from(told), area);
        return;
    }
    // The machine table takes as many rows as it needs, up to half of the screen.
    let needed = u16::try_from(dashboard.machines.len()).unwrap_or(u16::MAX);
    let rows = needed.saturating_add(1).min(area.height / 2);
    let parts = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(rows),
        Constraint::Length(1),
        Constraint::Min(1),
        Constraint::Length(1),
    ]);
    let [title, machines, tabs, detail, keys] = parts.areas(area);
    frame.render_widget(heading(dashboard, look), title);
    machines::draw(frame, machines, dashboard, look, now);
    frame.render_widget(views(dashboard, look), tabs);
    detail::draw(frame, detail, dashboard, look);
    frame.render_widget(help(dashboard, keys, look), keys);
}

fn heading(dashboard: &Dashboard, look: Look) -> Line<'static> {
    let machines = &dashboard.machines;
    let silent = machines.iter().filter(|m| m.silent.is_some()).count();
    let heard = machines.iter().filter(|m| m.silent.is_none());
    let wrong = heard.filter_map(|m| m.status.as_ref());
    let wrong: usize = wrong.map(|status| status.conditions.len()).sum();
    let mut line = Line::from(vec![
        Span::styled(dashboard.context.clone(), look.strong()),
        Span::raw(format!("  {}", counted(machines.len(), "machine"))),
    ]);
    if silent > 0 {
        line.push_span(Span::styled(format!("  {silent} unreachable"), look.bad()));
    }
    if wrong > 0 {
        let told = format!("  {}", counted(wrong, "condition"));
        line.push_span(Span::styled(told, look.bad()));
    }
    let heard = machines.iter().filter(|m| m.silent.is_none());
    if let Some(rollout) = latest_rollout(heard.filter_map(|m| m.status.as_ref())) {
        let style = if rollout.state == Phase::Stopped {
            look.bad()
        } else {
            look.waits()
        };
        line.push_span(Span::styled(format!("  {}", rollout_line(rollout)), style));
    }
    line
}

fn counted(count: usize, what: &str) -> String {
    let end = if count == 1 { "" } else { "s" };
    format!("{count} {what}{end}")
}

fn views(dashboard: &Dashboard, look: Look) -> Line<'static> {
    let name = dashboard.machine().map(|machine| machine.name.clone());
    let mut line = Line::from(Span::styled(name.unwrap_or_default(), look.strong()));
    for (number, (view, name)) in View::ALL.iter().enumerate() {
        let style = if *view == dashboard.view {
            Style::new().add_modifier(Modifier::REVERSED)
        } else {
            Style::new()
        };
        line.push_span(Span::raw("  "));
        line.push_span(Span::styled(format!(" {} {name} ", number + 1), style));
    }
    if dashboard.view == View::Logs {
        line.push_span(Span::raw(format!("  unit: {}", dashboard.unit())));
    }
    line
}

fn help(dashboard: &Dashboard, area: Rect, look: Look) -> Line<'static> {
    let mut keys = vec!["q quit", "↑↓ machine", "tab view", "PgUp PgDn scroll"];
    if dashboard.view == View::Logs {
        keys.insert(3, "←→ unit");
    }
    if dashboard.shows_newest() && dashboard.scrolled > 0 {
        keys.push("End newest");
    }
    // Omit the key hints that do not fit, rather than cutting one off.
    let mut text = String::new();
    for key in keys {
        let longer = format!("{text}{key}   ");
        if longer.trim_end().chars().count() > usize::from(area.width) {
            break;
        }
        text = longer;
    }
    Line::styled(text, look.quiet())
}

#[cfg(test)]
mod tests;
