//! Draws the dashboard. Drawing is pure: the same state and time always produce the same frame.

mod detail;
mod machines;

use std::time::Instant;

use machine_plan::formats::api_states::RolloutPhase;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};

use super::state::{Dashboard, DetailTab, HOST_VIEWS};
use crate::output::pluralize;
use crate::reports::rollout::{freshest_rollout_status, summary_line};

/// The minimum terminal size, in columns and rows, at which the dashboard is readable.
const MIN_TERMINAL_SIZE: (u16, u16) = (40, 10);

/// The text styles that the dashboard uses for healthy, pending and failed states.
#[derive(Clone, Copy, Debug)]
pub(super) struct Theme {
    /// Whether to use colors. Without them, states differ only by bold and dim text.
    pub(super) color: bool,
}

impl Theme {
    fn good(self) -> Style {
        self.colored(Color::Green, Modifier::empty())
    }

    fn pending(self) -> Style {
        self.colored(Color::Yellow, Modifier::empty())
    }

    fn bad(self) -> Style {
        self.colored(Color::Red, Modifier::BOLD)
    }

    fn dim(self) -> Style {
        Style::new().add_modifier(Modifier::DIM)
    }

    fn bold(self) -> Style {
        Style::new().add_modifier(Modifier::BOLD)
    }

    fn colored(self, color: Color, weight: Modifier) -> Style {
        let style = Style::new().add_modifier(weight);
        if self.color { style.fg(color) } else { style }
    }
}

/// Draws the whole dashboard: the title, machine table, tab bar, detail pane and key help.
pub(super) fn draw(frame: &mut Frame<'_>, dashboard: &Dashboard, theme: Theme, now: Instant) {
    let area = frame.area();
    if area.width < MIN_TERMINAL_SIZE.0 || area.height < MIN_TERMINAL_SIZE.1 {
        let text = format!(
            "terminal too small: need {}x{}; q quits",
            MIN_TERMINAL_SIZE.0, MIN_TERMINAL_SIZE.1
        );
        frame.render_widget(Line::from(text), area);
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
    frame.render_widget(heading(dashboard, theme), title);
    machines::draw(frame, machines, dashboard, theme, now);
    frame.render_widget(tab_bar(dashboard, theme), tabs);
    detail::draw(frame, detail, dashboard, theme);
    frame.render_widget(key_help(dashboard, keys, theme), keys);
}

fn heading(dashboard: &Dashboard, theme: Theme) -> Line<'static> {
    let machines = &dashboard.machines;
    let unreachable = machines.iter().filter(|m| m.unreachable.is_some()).count();
    let reachable = machines.iter().filter(|m| m.unreachable.is_none());
    let conditions = reachable.filter_map(|m| m.status.as_ref());
    let conditions: usize = conditions.map(|status| status.conditions.len()).sum();
    let mut line = Line::from(vec![
        Span::styled(dashboard.context.clone(), theme.bold()),
        Span::raw(format!("  {}", pluralize(machines.len(), "machine"))),
    ]);
    if unreachable > 0 {
        line.push_span(Span::styled(
            format!("  {unreachable} unreachable"),
            theme.bad(),
        ));
    }
    if conditions > 0 {
        let text = format!("  {}", pluralize(conditions, "condition"));
        line.push_span(Span::styled(text, theme.bad()));
    }
    let reachable = machines.iter().filter(|m| m.unreachable.is_none());
    if let Some(rollout) = freshest_rollout_status(reachable.filter_map(|m| m.status.as_ref())) {
        let style = if rollout.state == RolloutPhase::Stopped {
            theme.bad()
        } else {
            theme.pending()
        };
        line.push_span(Span::styled(format!("  {}", summary_line(rollout)), style));
    }
    line
}

fn tab_bar(dashboard: &Dashboard, theme: Theme) -> Line<'static> {
    let name = dashboard
        .selected_machine()
        .map(|machine| machine.name.clone());
    let mut line = Line::from(Span::styled(name.unwrap_or_default(), theme.bold()));
    for (number, (view, name)) in DetailTab::TABS_WITH_LABELS.iter().enumerate() {
        let style = if *view == dashboard.view {
            Style::new().add_modifier(Modifier::REVERSED)
        } else {
            Style::new()
        };
        line.push_span(Span::raw("  "));
        line.push_span(Span::styled(format!(" {} {name} ", number + 1), style));
    }
    if dashboard.view == DetailTab::Logs {
        line.push_span(Span::raw(format!(
            "  unit: {}",
            dashboard.selected_log_unit()
        )));
    }
    if dashboard.view == DetailTab::Host {
        line.push_span(Span::raw(format!(
            "  {}",
            HOST_VIEWS[dashboard.host_view].0
        )));
    }
    line
}

fn key_help(dashboard: &Dashboard, area: Rect, theme: Theme) -> Line<'static> {
    let mut keys = vec!["q quit", "↑↓ machine", "tab view", "PgUp PgDn scroll"];
    if dashboard.view == DetailTab::Logs {
        keys.insert(3, "←→ unit");
    }
    if dashboard.view == DetailTab::Host {
        keys.insert(3, "←→ topic");
    }
    if dashboard.scrolls_from_end() && dashboard.scroll_offset > 0 {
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
    Line::styled(text, theme.dim())
}

#[cfg(test)]
mod tests;
